package e2e

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"outbox-relay/internal/test/testenv"
)

func TestSpareChecksPermissionsWithoutPublishing(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	spares := map[string]struct {
		publish server.SubjectPermission
		isReady bool
	}{
		"unrestricted":   {isReady: true},
		"unchecked":      {server.SubjectPermission{Allow: []string{"events.>", "$JS.API.>"}}, true},
		"without_parked": {server.SubjectPermission{Deny: []string{"events.order.rejected"}}, true},
		"without_one":    {server.SubjectPermission{Deny: []string{"events.order.created"}}, false},
		"traced":         {server.SubjectPermission{Deny: []string{"events.>", "$SYS.>"}}, false},
	}
	b := setupOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: func(o *server.Options) {
		o.NoAuthUser = "unrestricted"
		o.Users = []*server.User{testenv.RelayUser(t)}
		for name, spare := range spares {
			o.Users = append(o.Users, &server.User{Username: name, Password: "x", Permissions: &server.Permissions{Publish: &spare.publish}})
		}
	}})
	b.streaming()
	b.requireStatus("failed", b.reject(1))
	b.requireStatus("published", b.insert(1))
	heard := b.subscribeTo("events.>")
	for name, spare := range spares {
		address := fmt.Sprint("127.0.0.1:", testenv.FreePort(t))
		r := b.start("NATS_USER="+name, "NATS_PASSWORD=x", "HTTP_ADDR="+address)
		if spare.isReady {
			b.requireReady(address, http.StatusOK, "standby")
		} else {
			b.requireReady(address, http.StatusServiceUnavailable, "NATS denies publishing on some or all of events.*.*")
		}
		r.Kill()
	}
	if subjects := heard(); len(subjects) > 0 {
		t.Errorf("the spares have published on %q", subjects)
	}
}

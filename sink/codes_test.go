package sink

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv/machine"
)

// lasting lists the error codes that waiting can't fix, from one to another of each pair. That they come at
// all is a fault of the configuration, or of the relay: it has no consumers, templates, batches or schedules.
var lasting = [][2]jetstream.ErrorCode{
	{10003, 10003}, {10005, 10005}, {10010, 10022}, {10024, 10034}, {10036, 10040}, {10042, 10047}, {10050, 10050}, {10052, 10057},
	{10059, 10062}, {10064, 10070}, {10072, 10074}, {10076, 10076}, {10078, 10095}, {10097, 10117}, {10119, 10157}, {10159, 10162},
	{10165, 10166}, {10168, 10193}, {10195, 10201}, {10203, 10225}, {10227, 10228},
}

// Each error code of the server is judged: may it pass, or not? A new one is put into one of the two lists.
func TestCodes(t *testing.T) {
	dir, err := machine.RunGo(t.Context(), "", nil, "list", "-m", "-f", "{{.Dir}}", "github.com/nats-io/nats-server/v2")
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(dir, "server", "errors.json"))
	if err != nil {
		t.Fatal(err)
	}
	var codes []struct {
		ErrorCode             jetstream.ErrorCode `json:"error_code"`
		Constant, Description string
	}
	if err := json.Unmarshal(text, &codes); err != nil {
		t.Fatal(err)
	}
	known := map[jetstream.ErrorCode]bool{}
	for _, c := range codes {
		known[c.ErrorCode] = true
		passes := slices.Contains(passing, c.ErrorCode)
		ends := slices.ContainsFunc(lasting, func(r [2]jetstream.ErrorCode) bool { return r[0] <= c.ErrorCode && c.ErrorCode <= r[1] })
		if passes == ends {
			t.Errorf("%s (%d, %s): in the list of what passes: %t, of what does not: %t", c.Constant, c.ErrorCode, c.Description, passes, ends)
		}
	}
	for _, code := range passing {
		if !known[code] {
			t.Errorf("the server has no error %d", code)
		}
	}
}

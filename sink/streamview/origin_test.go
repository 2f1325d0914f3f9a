package streamview

import (
	"testing"

	"github.com/nats-io/nats.go"
)

func TestOriginExcludesOtherOutboxes(t *testing.T) {
	shop := Origin{ID: "ab", Source: "/{database}/relay", Database: "shop"}
	for name, c := range map[string]struct {
		origin     Origin
		id, source string
		want       bool
	}{
		"own event":                      {shop, "ab", "/shop/relay", true},
		"other cluster":                  {shop, "cd", "/shop/relay", false},
		"other database from one image":  {shop, "ab", "/billing/relay", false},
		"earlier OUTBOX_SOURCE":          {shop, "ab", "urn:shop", true},
		"minimal headers":                {Origin{ID: "ab", Source: "{database}", Database: "shop"}, "ab", "", true},
		"OUTBOX_SOURCE without database": {Origin{ID: "ab", Source: "/fixed", Database: "shop"}, "ab", "/fixed/earlier", true},
		"all outboxes":                   {Origin{}, "cd", "/billing/relay", true},
	} {
		m := &Message{Header: nats.Header{"Outbox-Origin-Id": {c.id}, "ce-source": {c.source}}}
		if got := new(Stream).OfOrigin(c.origin).IsSought(m); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

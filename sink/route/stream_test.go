package route

import (
	"errors"
	"strings"
	"testing"
)

func TestCheckOfInterest(t *testing.T) {
	renames := Transform{Source: "shop.>", Destination: "kept.>"}
	const (
		noConsumer = "no consumer for the subject"
		unknown    = "no consumer's filter is known to match"
	)
	for name, c := range map[string]struct {
		stream  Stream
		subject string
		want    string
	}{
		"no consumer":                   {Stream{}, "shop.order", noConsumer},
		"a filter that matches":         {Stream{Filters: []string{"shop.*"}}, "shop.order", ""},
		"another filter":                {Stream{Filters: []string{"shop.bill"}}, "shop.order", noConsumer},
		"transformed":                   {Stream{Transform: renames, Filters: []string{"kept.order"}}, "shop.order", ""},
		"a filter before the transform": {Stream{Transform: renames, Filters: []string{"shop.>"}}, "shop.order", noConsumer},
		"mapped, no filter":             {Stream{Filters: []string{">"}}, "events.order", ""},
		"mapped, all subjects":          {Stream{Filters: []string{"shop.>"}}, "events.order", ""},
		"mapped, some subjects":         {Stream{Filters: []string{"shop.*"}}, "events.order", unknown},
		"mapped and transformed":        {Stream{Transform: renames, Filters: []string{"shop.>"}}, "events.order", unknown},
		"unread consumers":              {Stream{FiltersErr: errors.New("denied")}, "shop.order", "can't be read (denied)"},
		"one read that matches":         {Stream{FiltersErr: errors.New("denied"), Filters: []string{">"}}, "shop.order", ""},
		"no acks":                       {Stream{NoAck: true, Filters: []string{">"}}, "shop.order", "no_ack"},
	} {
		c.stream.Subjects = []string{"shop.>"}
		c.stream.NeedsInterest = true
		err := c.stream.Check(c.subject)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}

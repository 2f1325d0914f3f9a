package route

import (
	"cmp"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
)

func TestApplyAgreesWithTheServer(t *testing.T) {
	for _, transform := range []Transform{
		{"", "eu.>"}, {"events.>", "shop.>"}, {"other.>", "shop.>"}, {"events.*.*", "x.$2.$1"}, {"events.*.>", "{{ Wildcard(1) }}.x.>"},
		{"events.*.*", "x.{{partition(7, 2, 1)}}.{{wildcard(1)}}.{{wildcard(2)}}"}, {"events.*.*", "x.{{partition(1000)}}"},
	} {
		theirs, err := server.NewSubjectTransform(transform.Source, transform.Destination)
		if err != nil {
			t.Fatal(err)
		}
		for _, subject := range []string{"events.order.paid", "events.bill.sent", "events.a.b.c"} {
			want, _ := theirs.Match(subject)
			if got := transform.Apply(subject); got != cmp.Or(want, subject) {
				t.Errorf("%v makes %s of %s, want %q", transform, got, subject, want)
			}
		}
	}
	if got := (Transform{"x.*", "y.{{split(1,-)}}.z"}).Apply("x.a-b"); got != "y.>" {
		t.Errorf("an unknown function gives %s", got)
	}
}

func TestApplyToPattern(t *testing.T) {
	for _, c := range []struct{ source, destination, pattern, want string }{
		{"", "", "a.*", "a.*"},
		{"b.*", "c.$1", "a.*", "a.*"},
		{"a.*.*", "a.{{partition(4,2)}}.{{wildcard(1)}}.$2", "a.*.*", "a.*.*.*"},
		{"a.b.*", "c.$1", "a.*.*", "c.* a.*.*"},
		{"a.*", "c.$1", "a.>", "c.* a.>"},
		{"", "c.>", "a.>", "c.>"},
		{"a.*", "c.{{split(1,-)}}.d", "a.*", "c.>"},
	} {
		if got := strings.Join((Transform{c.source, c.destination}).ApplyToPattern(c.pattern), " "); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

package checks

import (
	"slices"
	"testing"

	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/relay"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
)

// The runner takes an unknown name for a check that doesn't apply, so it wouldn't notice a misspelt one.
func TestNeedsExistAndHaveNoCycle(t *testing.T) {
	var visit func(c *Check, path []string)
	visit = func(c *Check, path []string) {
		if slices.Contains(path, c.String()) {
			t.Fatalf("%s needs itself: %v", c, path)
		}
		for _, name := range slices.Concat(c.needs, c.causes) {
			needed := slices.DeleteFunc(slices.Clone(All), func(other *Check) bool { return other.String() != name })
			if len(needed) == 0 {
				t.Fatalf("%s needs %s, which isn't declared", c, name)
			}
			for _, other := range needed {
				visit(other, append(slices.Clip(path), c.String()))
			}
		}
	}
	for _, c := range All {
		visit(c, nil)
	}
}

func TestEachNameAppliesOnce(t *testing.T) {
	for _, stream := range []string{"EVENTS", route.AnyStream} {
		config := relay.Config{Sink: func(replication.System) sink.Config { return sink.Config{Stream: sink.StreamConfig{Name: stream}} }}
		isDeclared := map[string]bool{}
		for _, c := range All {
			if c.applies != nil && !c.applies(facts.Settings{Relay: config}) {
				continue
			}
			if isDeclared[c.String()] {
				t.Errorf("%s is declared twice for stream %s", c, stream)
			}
			isDeclared[c.String()] = true
		}
	}
}

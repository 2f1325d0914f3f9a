package workload

import (
	"strings"
	"testing"
)

func TestCheck(t *testing.T) {
	a := &Application{clients: []*client{
		{commits: []commit{{payloads: []string{"a1", "a2"}, sent: 1, answered: 3}, {payloads: []string{"c"}, sent: 5, answered: 6}}},
		{commits: []commit{{payloads: []string{"b"}, sent: 2, answered: 4}}},
	}}
	for stream, isRight := range map[string]bool{
		"a1 a2 b c":   true,
		"b a1 a2 c":   true,
		"a1 a2 c b":   false,
		"a1 b a2 c":   false,
		"a2 a1 b c":   false,
		"a1 a2 b":     false,
		"b a1":        false,
		"a1 a2 b c c": false,
		"a1 a2 b x c": false,
	} {
		if err := a.Check(strings.Fields(stream)); (err == nil) != isRight {
			t.Errorf("%s: the verdict is %v", stream, err)
		}
	}
}

package route

import (
	"strings"
	"testing"
	"time"
)

func TestAdviceNamesTheAgeLimit(t *testing.T) {
	for age, want := range map[time.Duration]string{720 * time.Hour: "30 days old", 49 * time.Hour: "49h0m0s old", time.Minute: "1m0s old"} {
		if got := (Limits{Stream: "EVENTS", MaxAge: age}).AdviseFreeing(); !strings.Contains(got, want+". ") {
			t.Errorf("the advice for %s is %q, want it to have %q", age, got, want)
		}
	}
}

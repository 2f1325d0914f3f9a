package recording

import (
	"testing"
	"time"
)

// Under a steady flow of events, the first checkpoint writes come at once, and the later ones just under a second apart.
func TestPacingOfSteadyFlow(t *testing.T) {
	var p pacing
	began := time.Unix(1, 0)
	now := began
	rounds := 0
	for ; now.Sub(began) < time.Minute; rounds++ {
		next := latest(now, p.nextRound(fewOutcomes))
		if pause := next.Sub(now); pause >= time.Second || rounds < spareRounds && pause > gatherPause {
			t.Fatalf("round %d comes after %s", rounds, pause)
		}
		p.begin(fewOutcomes, next)
		now = next
		p.last = next
	}
	if rounds > 75 {
		t.Errorf("%d rounds in a minute", rounds)
	}
	if pause := p.nextRound(awaitedWork).Sub(now); pause > awaitedPause {
		t.Errorf("somebody waits for %s", pause)
	}
	if pause := p.nextRound(dueWork).Sub(now); pause > gatherPause {
		t.Errorf("many outcomes wait for %s", pause)
	}
}

func TestFollowedRowsAreMarkedSoon(t *testing.T) {
	p := pacing{marksSoon: true, last: time.Unix(1, 0)}
	for round := range 1000 {
		next := p.nextRound(fewOutcomes)
		if pause := next.Sub(p.last); pause != 50*time.Millisecond {
			t.Fatalf("round %d comes after %s", round, pause)
		}
		p.begin(fewOutcomes, next)
		p.last = next
	}
	if busy := p.nextSpare().Sub(p.last); busy <= 0 || busy > restPause {
		t.Errorf("the flow counts as steady for %s after its end", busy)
	}
}

package ops

import (
	"context"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/checks"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/problem"
)

// A spare's page shows the problems of the relay that holds the slot. They never reach the spare's board: if its probes failed,
// too, a rollout that brings the cure would stall.

const (
	// maxHolderRest bounds the pause after a slow reading, so that the page follows an outage.
	maxHolderRest = 10 * time.Second
	// holderValidity is how long a reading may be shown, and how long it may take.
	holderValidity = 25 * time.Second
	// holderPatience is how long a request waits for a reading.
	holderPatience = 2 * time.Second
)

// holderReading has the problems that status finds in Postgres.
type holderReading struct {
	at       time.Time
	problems []problem.Problem
}

// readHolder doesn't ask NATS: the holder records the trouble that it has there, and the spare's variables may differ.
func (a Admin) readHolder(ctx context.Context) (holderReading, time.Duration) {
	if a.Postgres == nil { // Serving doesn't require an Admin
		return holderReading{at: time.Now()}, maxHolderRest
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, holderValidity)
	defer cancel()
	a.HTTP = ""
	var found []problem.Problem
	err := a.inspect(ctx, surveySettings(), func(f *facts.Set) error {
		f.Settings.MaxPages = surveyPages
		found = checks.Run(ctx, f, checks.ForSpare).ListProblems()
		return nil
	})
	if err != nil {
		found = append(found, problem.FromFault(problem.NotChecked, &fault.Error{What: "the relay that holds the slot was not checked: " + err.Error()}))
	}
	return holderReading{at: time.Now(), problems: found}, min(restAfter(began, minSurveyPause), maxHolderRest)
}

// listHolderProblems returns nil if it gets no recent reading in time. It asks for the next one.
func (s *Server) listHolderProblems(ctx context.Context, hidesValues bool) []Problem {
	ctx, cancel := context.WithTimeout(ctx, holderPatience)
	defer cancel()
	var reading holderReading
	err := wait.Until(ctx, 50*time.Millisecond, func() (bool, error) {
		reading = s.holder.peek()
		return time.Since(reading.at) <= holderValidity, nil
	})
	if err != nil {
		return nil
	}
	if hidesValues {
		reading.problems = problem.HideValues(reading.problems)
	}
	return addEnvFiles(toProblems(reading.problems))
}

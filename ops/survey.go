package ops

import (
	"context"
	"sync"
	"time"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/streamview"
	"outbox-relay/outbox"
	"outbox-relay/relay"
)

// Limits of a survey, which a relay makes for as long as it runs.
const (
	firstSurveyAfter = 10 * time.Second
	surveyInterval   = 30 * time.Second
	// A survey that was asked for comes sooner, but not before minSurveyPause.
	minSurveyPause = 3 * time.Second
	surveyPages    = 1000 // that the search for passed rows may read
)

// Survey runs the finders of status next to a relay until ctx ends, and puts their results on its board. So its log,
// its metrics and its page also show the problems that the relay doesn't meet by itself. A survey has its own short
// connections, and never makes the relay unready. Survey also records why events wait: see blockage.go.
func (a Admin) Survey(ctx context.Context, r *relay.Relay) {
	var sharing sync.WaitGroup
	defer sharing.Wait()
	sharing.Go(func() { a.shareBlockage(ctx, r) })
	s := surveyor{admin: a, relay: r}
	when := schedule{wanted: r.Board().SurveyWanted(), first: firstSurveyAfter, then: surveyInterval}
	when.run(ctx, func(ctx context.Context) time.Duration {
		began := time.Now()
		s.survey(ctx)
		return restAfter(began, minSurveyPause)
	})
}

// surveyor has the state that lasts from one survey to the next.
type surveyor struct {
	admin     Admin
	relay     *relay.Relay
	consumers ConsumersStatus // as they were last listed
	listed    time.Time
}

// surveySettings lets no write of an observation wait for a standby.
func surveySettings() map[string]string {
	settings := outbox.CensusSettings()
	settings["application_name"], settings["synchronous_commit"] = "outbox-relay survey", "local"
	return settings
}

// survey makes one survey if the relay is streaming. A standby leaves it to the relay that holds the slot, and a
// backfill gives the table enough to do.
func (s *surveyor) survey(ctx context.Context) {
	before := s.relay.Status()
	if before.State != relay.Streaming {
		return
	}
	isBlocked := before.Trouble.Why != "" || s.relay.Board().Has(problem.EventWaits)
	isSurveyed := func(f finder) bool { return !f.firstHand }
	var found []problem.Problem
	err := s.admin.inspect(ctx, surveySettings(), func(in *inspection) error {
		in.maxPages, in.blocked = surveyPages, isBlocked
		if err := in.tryCount(ctx, in.admin.listFailures); err != nil {
			return err
		}
		if before.NATS {
			in.status.Consumers = s.listConsumers(ctx, in)
		}
		found = in.run(ctx, isSurveyed)
		return nil
	})
	if ctx.Err() != nil || s.relay.Status().State != before.State {
		return
	}
	board := s.relay.Board()
	if err != nil {
		board.Replace(problem.NotChecked, []problem.Problem{problem.FromFault(problem.NotChecked, &fault.Error{What: "the survey failed: " + err.Error()})})
		return
	}
	byKind, unchecked := map[*problem.Kind][]problem.Problem{}, map[string]bool{problem.RowsPassed.Name: isBlocked}
	for _, p := range found {
		byKind[p.Kind] = append(byKind[p.Kind], p)
		unchecked[p.Subject] = unchecked[p.Subject] || p.Kind == problem.NotChecked
	}
	for _, f := range finders {
		if isSurveyed(f) && !unchecked[f.kind.Name] { // otherwise the last result stays
			board.Replace(f.kind, byKind[f.kind])
		}
	}
	board.Replace(problem.NotChecked, byKind[problem.NotChecked])
}

// listConsumers also records where they were seen. It doesn't ask again soon after a denial, since the server logs each one.
func (s *surveyor) listConsumers(ctx context.Context, in *inspection) *ConsumersStatus {
	if !s.consumers.denied || time.Since(s.listed) >= deniedPause {
		sightings := in.newSightings()
		if s.consumers, s.listed = s.admin.readConsumers(ctx, sightings), time.Now(); s.consumers.Error == nil {
			_ = in.facts.NoteSightings(ctx, sightings.Present) // the recorder reports a checkpoint that can't be written
		}
	}
	return &s.consumers
}

func (in *inspection) newSightings() *streamview.Sightings {
	return &streamview.Sightings{Earlier: in.facts.Sightings, Present: map[string]time.Time{}}
}

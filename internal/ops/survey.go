package ops

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/checks"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay"
	"outbox-relay/sink"
	"outbox-relay/sink/streamview"
)

// Limits of a survey, which a relay makes for as long as it runs.
const (
	firstSurveyAfter = 10 * time.Second
	surveyInterval   = 30 * time.Second
	// A survey that was asked for comes sooner, but not before minSurveyPause.
	minSurveyPause = 3 * time.Second
	// surveyLimit ends a survey whose connection a proxy has lost.
	surveyLimit = 10 * time.Minute
	surveyPages = 1000 // that the search for passed rows may read
)

// Survey runs the cheap checks of status next to a relay until ctx ends, and puts their results on its board. So its log,
// its metrics and its page also show the problems that the relay doesn't meet by itself. A survey has its own short
// connections, and never makes the relay unready. Survey also records why events wait: see blockage.go.
func (a Admin) Survey(ctx context.Context, r *relay.Relay) {
	var sharing sync.WaitGroup
	defer sharing.Wait()
	sharing.Go(func() { a.shareBlockage(ctx, r) })
	sharing.Go(func() { a.shareFailedStart(ctx, r) })
	s := surveyor{admin: a, relay: r}
	var pacer loadPacer
	when := schedule{wanted: r.Board().SurveyWanted(), first: firstSurveyAfter, then: surveyInterval}
	when.run(ctx, func(ctx context.Context) time.Duration {
		ctx, cancel := context.WithTimeout(ctx, surveyLimit)
		defer cancel()
		began := time.Now()
		return pacer.chooseRest(began, s.survey(ctx))
	})
}

// surveyor has the state that lasts from one survey to the next.
type surveyor struct {
	admin     Admin
	relay     *relay.Relay
	routes    deniedFact[facts.Routes]
	consumers deniedFact[facts.Consumers]
	account   deniedFact[jetstream.AccountInfo]
}

// surveySettings lets no write of an observation wait for a standby.
func surveySettings() map[string]string {
	settings := outbox.CensusSettings()
	settings["application_name"] = "outbox-relay survey"
	settings["synchronous_commit"] = "local"
	return settings
}

// survey makes one survey if the relay is streaming. A standby leaves it to the relay that holds the slot, and a
// backfill gives the table enough to do. It returns how long its queries took.
func (s *surveyor) survey(ctx context.Context) (queryTime time.Duration) {
	before := s.relay.Status()
	if before.State != relay.Streaming {
		return 0
	}
	board := s.relay.Board()
	wasHolding := holdsEvents(board)
	var results checks.Results
	err := s.admin.inspect(ctx, surveySettings(), func(f *facts.Set) error {
		f.Settings.MaxPages = surveyPages
		firstHand := slices.DeleteFunc(board.List(), func(p problem.Problem) bool { return checks.Finds(p.Kind) })
		f.Report = facts.Known(facts.Report{State: before.State, Problems: firstHand}, nil)
		f.Routes = s.routes.rest(f.Routes, deniedRoutesPause)
		f.Consumers = s.consumers.rest(f.Consumers, deniedPause)
		f.Account = s.account.rest(f.Account, deniedPause)
		results = checks.Run(ctx, f, func(c *checks.Check) bool { return checks.ForSurvey(c) && (before.NATS || !c.ReadsNATS()) })
		if before.NATS {
			recordObservations(ctx, f)
		}
		queryTime = f.QueryTime
		return nil
	})
	switch {
	case ctx.Err() != nil, s.relay.Status().State != before.State:
	case holdsEvents(board) != wasHolding: // a check may have met the symptom of a cause that it didn't know yet
		board.AskForSurvey()
	case err != nil:
		board.Replace(problem.NotChecked, []problem.Problem{problem.FromFault(problem.NotChecked, &fault.Error{What: "the survey failed: " + err.Error()})})
	default:
		results.UpdateBoard(board)
	}
	return queryTime
}

func holdsEvents(board *problem.Board) bool {
	return slices.ContainsFunc(board.List(), func(p problem.Problem) bool { return p.Kind.HoldsEvents() })
}

// recordObservations keeps the subjects of our streams, and where their consumers were seen. It ignores errors: the checks report
// those of NATS, and the recorder reports a checkpoint that can't be written.
func recordObservations(ctx context.Context, f *facts.Set) {
	record, err := f.Record(ctx)
	if err != nil {
		return
	}
	routes, err := f.Routes(ctx)
	if err != nil {
		return
	}
	_ = record.NoteSubjects(ctx, routes.SubjectsWithOrphans())
	if consumers, err := f.Consumers(ctx); err == nil {
		_ = record.NoteSightings(ctx, consumers.Sightings)
		_ = record.ForgetConsumersAhead(ctx, consumers.Replaced)
	}
}

// deniedFact remembers that NATS has denied a fact, since the server logs each denial.
type deniedFact[T any] struct {
	denial error
	at     time.Time
}

// rest returns a fact that repeats the last denial for so long, instead of asking again.
func (d *deniedFact[T]) rest(read facts.Fact[T], pause time.Duration) facts.Fact[T] {
	return facts.Once(func(ctx context.Context) (value T, err error) {
		if time.Since(d.at) < pause {
			return value, d.denial
		}
		value, err = read(ctx)
		if errors.Is(err, streamview.ErrDenied) || errors.As(err, new(*sink.DeniedError)) {
			*d = deniedFact[T]{denial: err, at: time.Now()}
		}
		return value, err
	})
}

package inbox

// This file carries out the steps of the SQL function inbox_plan. sql/plan.sql describes them.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/inbox/internal/core"
)

const (
	// maxSteps is more than any check needs, unless somebody else keeps changing the durable consumer.
	maxSteps = 20
	// stepTimeout limits the transaction of a step, which can have two requests to NATS.
	stepTimeout = 2*requestTimeout + time.Second
	// reportPause follows a step "report" that has failed, since each such step can delay a turn.
	reportPause = time.Minute
)

// errNotReady rolls back the attempt without the lock.
var errNotReady = errors.New("not ready")

// haltError says why no event may be handled until an operator decides.
type haltError struct{ error }

// contestError says that a process of another database may be pulling. Its text is empty until that is worth a log record.
type contestError struct{ error }

// planRequest is the argument of inbox_plan.
type planRequest struct {
	Consumer    string          `json:"consumer"`
	Stream      string          `json:"stream"`
	Durable     string          `json:"durable"`
	Process     string          `json:"process"`
	Subjects    []string        `json:"subjects"`
	From        time.Time       `json:"from,omitzero"`
	Limits      durableLimits   `json:"limits"`
	IsStart     bool            `json:"is_start"`
	Drop        []string        `json:"drop"`
	Held        int             `json:"held"`
	SkipsReport bool            `json:"skips_report"`
	Info        json.RawMessage `json:"info"`
	StreamInfo  json.RawMessage `json:"stream_info,omitempty"`
}

type durableLimits struct {
	AckWait       time.Duration `json:"ack_wait"`
	MaxAckPending int           `json:"max_ack_pending"`
}

// planStep is the result of inbox_plan.
type planStep struct {
	Step   string `json:"step"`
	Reason string `json:"reason"`
	Notice string `json:"notice"`
	Remedy string `json:"remedy"`
	API    string `json:"api"`
	Body   string `json:"body"`

	DurableID  string   `json:"durable_id"`
	Instance   string   `json:"instance"`
	Subjects   []string `json:"subjects"`
	Unwanted   []string `json:"unwanted"`
	HasRetries bool     `json:"has_retries"`
	NewestMark string   `json:"newest_mark"`
}

// link is what the last successful check has found. Each transaction has the database verify it.
type link struct {
	durableID string
	instance  string
	subjects  []string
	leaseKey  string
}

func (p *process) check(ctx context.Context, check core.Check) {
	request := &planRequest{
		Consumer: p.Name,
		Stream:   p.Stream,
		Durable:  p.durableName(),
		Process:  p.id,
		Subjects: p.listSubjects(),
		From:     p.From,
		Limits:   durableLimits{AckWait: p.timeout() + time.Second, MaxAckPending: p.window()},
		IsStart:  check.IsStart,
		Drop:     check.Drop,
		Held:     check.Held,
	}
	durableID := p.link.durableID
	p.begin(func() func() {
		var info jetstream.ConsumerInfo
		ready, err := p.followPlan(ctx, request)
		if err == nil {
			err = json.Unmarshal(request.Info, &info)
		}
		if err == nil {
			return func() { p.reportCheck(check, ready, &info) }
		}
		if _, isFromNATS := errors.AsType[natsError](err); isFromNATS && durableID != "" {
			_ = p.db.call(ctx, newCall(nil, "inbox_announce", durableID, p.id, request.Subjects)) // the next check tries again
		}
		return func() { p.reportFailedCheck(ctx, err) }
	})
}

// followPlan returns the step "ready". The request then has the info that this step was based on.
func (p *process) followPlan(ctx context.Context, request *planRequest) (step planStep, err error) {
	if err := p.checkSQL(ctx, p.db); err != nil {
		return step, err
	}
	if request.Info, err = p.api.readDurable(ctx); err != nil {
		return step, err
	}
	err = p.db.runOwnTransaction(ctx, p.timeout(), func(ctx context.Context, tx caller) (err error) {
		if step, err = p.readStep(ctx, tx, request); err == nil && step.Step != "ready" {
			return errNotReady
		}
		return err
	})
	if !errors.Is(err, errNotReady) {
		return step, err
	}
	for range maxSteps {
		err := p.db.runOwnTransaction(ctx, stepTimeout, func(ctx context.Context, tx caller) (err error) {
			step, err = p.takeLockedStep(ctx, tx, request)
			return err
		})
		if err != nil || step.Step == "ready" {
			return step, err
		}
		if step.Step == "stop" {
			return step, haltError{errors.New(step.Reason)}
		}
		if step.Step == "wait" {
			return step, contestError{errors.New(step.Reason)}
		}
		if step.Notice != "" {
			p.log.Warn(step.Notice)
		}
	}
	return step, natsError{errors.New("the durable consumer's config doesn't stay as the library writes it: check what else changes it")}
}

func (p *process) readStep(ctx context.Context, tx caller, request *planRequest) (step planStep, err error) {
	request.SkipsReport = time.Now().Before(p.nextReportAt)
	argument, err := json.Marshal(request)
	if err != nil {
		return step, err
	}
	var result string
	if err := tx.call(ctx, newCall(&result, "inbox_plan", string(argument))); err != nil {
		return step, err
	}
	return step, json.Unmarshal([]byte(result), &step)
}

func (p *process) takeLockedStep(ctx context.Context, tx caller, request *planRequest) (step planStep, err error) {
	if err := tx.call(ctx, newCall(nil, "inbox_lock_durable", request.Stream, request.Durable)); err != nil {
		return step, err
	}
	if request.Info, err = p.api.readDurable(ctx); err != nil {
		return step, err
	}
	if step, err = p.readStep(ctx, tx, request); err != nil {
		return step, err
	}
	switch step.Step {
	case "request":
		_, err = p.api.request(ctx, step.API, []byte(step.Body))
		if errors.Is(err, nats.ErrPermissionViolation) && step.Remedy != "" {
			err = haltError{fmt.Errorf("%w: %s", err, step.Remedy)}
		}
	case "report":
		if _, err := p.api.request(ctx, step.API, []byte(step.Body)); err != nil {
			p.nextReportAt = time.Now().Add(reportPause)
			p.log.Warn("can't write the number of dead letters to the durable consumer's metadata", "error", err)
		}
	case "read_stream":
		request.StreamInfo, err = p.readStream(ctx)
	case "missing":
		err = natsError{jetstream.ErrConsumerNotFound}
	case "fail":
		err = fatalError{errors.New(step.Reason)}
	}
	return step, err
}

// readStream returns the stream's info. If NATS denies that, it returns an object with the error, since the plan can do without.
func (p *process) readStream(ctx context.Context) (json.RawMessage, error) {
	info, err := p.api.request(ctx, "STREAM.INFO."+p.Stream, nil)
	if errors.Is(err, nats.ErrPermissionViolation) {
		return json.Marshal(map[string]string{"error": err.Error()})
	}
	return info, err
}

func (p *process) reportCheck(check core.Check, ready planStep, info *jetstream.ConsumerInfo) {
	// The creation time distinguishes durable consumers that have the same name in different NATS accounts, and share a database.
	leaseKey := fmt.Sprintf("%s/%s/%d", info.Stream, info.Name, info.Created.Unix())
	p.link = link{durableID: ready.DurableID, instance: ready.Instance, subjects: ready.Subjects, leaseKey: leaseKey}
	if check.IsStart {
		p.log.Info("consuming")
	}
	if ready.Notice != "" {
		p.logRarely(slog.LevelWarn, ready.Notice)
	}
	if info.Paused {
		p.logRarely(slog.LevelWarn, "the durable consumer is paused")
	}
	if p.Concurrency > 1 && info.Config.MaxAckPending < p.window() {
		p.logRarely(slog.LevelWarn, "the durable consumer's max_ack_pending is below this process's window, which limits the concurrency: restart this process to reset it",
			"max_ack_pending", info.Config.MaxAckPending)
	}
	byBytes := max(int(maxPullBytes/max(p.api.nc.MaxPayload(), 1)), 1)
	p.core.Checked(core.View{
		State:      toState(info),
		Link:       ready.DurableID + " " + ready.Instance,
		Subjects:   ready.Subjects,
		Unwanted:   ready.Unwanted,
		HasRetries: ready.HasRetries,
		NewestMark: ready.NewestMark,
		Window:     info.Config.MaxAckPending,
		MaxPull:    min(maxPullMessages, byBytes, cmp.Or(info.Config.MaxRequestBatch, maxPullMessages)),
		MaxExpiry:  info.Config.MaxRequestExpires,
	})
}

func (p *process) reportFailedCheck(ctx context.Context, err error) {
	p.checkErr = err
	_, isFatal := errors.AsType[fatalError](err)
	_, isHalt := errors.AsType[haltError](err)
	_, isContest := errors.AsType[contestError](err)
	_, isFromNATS := errors.AsType[natsError](err)
	switch {
	case ctx.Err() != nil:
	case isFatal, isUninstalled(err):
		p.fail(err)
	case p.api.nc.IsClosed(): // for example, after NATS has refused the credentials
		p.fail(cmp.Or(p.api.nc.LastError(), nats.ErrConnectionClosed))
	case isHalt:
		p.logRarely(slog.LevelError, "stopped until an operator decides", "error", err)
		p.core.CheckFailed(core.Halted)
	case isContest:
		if err.Error() != "" {
			p.logRarely(slog.LevelWarn, err.Error())
		}
		p.core.CheckFailed(core.Halted)
	case errors.Is(err, jetstream.ErrConsumerNotFound), errors.Is(err, jetstream.ErrStreamNotFound):
		p.core.CheckFailed(core.Missing)
	case errors.Is(err, errNoLeader):
		p.logRarely(slog.LevelWarn, "waiting for NATS", "error", err)
		p.core.CheckFailed(core.Electing)
	case isFromNATS:
		p.logRarely(slog.LevelWarn, "waiting for NATS", "error", err)
		p.core.CheckFailed(core.NATSFailed)
	default:
		p.logRarely(slog.LevelWarn, "waiting for Postgres", "error", err)
		p.core.CheckFailed(core.PostgresFailed)
	}
}

package main

// The relay with its defaults, next to the poller and the floor, on tables that have been in use.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/tools/bench/measure"
)

const (
	relayProgram           = "the relay"
	floorProgram           = "the floor"
	bareFloorProgram       = "the floor with only an id header"
	fastIngestFloorProgram = "the floor with a fast-ingest batch"
)

// contender is a program, and the table that it publishes.
type contender struct {
	program string
	ownID   string // as in Workload
}

func (c contender) String() string {
	if c.ownID == "" {
		return c.program
	}
	return c.program + ", own table with " + c.ownID
}

var contenders = []contender{
	{pollerMode, ""}, {relayProgram, ""}, {floorProgram, ""}, {bareFloorProgram, ""}, {relayProgram, "uuid"}, {floorProgram, "uuid"},
}

var floorColumns = []string{"a backlog, marked", "events/s", "ratio to the poller", "ratio to the built-in table", "ratio to the floor",
	"Postgres, CPU us per event", "NATS", "the process"}

func (s *servers) compareFloors(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	runs := make([]drained, len(contenders))
	for i := range measure.Turns(len(contenders), round) {
		err := s.withContender(ctx, contenders[i], p.backlog, 1, func(pub publisher) (err error) {
			if err = (measure.Backlog{Events: p.backlog, PerTransaction: base.PerTransaction}).Write(ctx, pub.db); err == nil {
				runs[i], err = pub.measureDraining(ctx, p.backlog)
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", contenders[i], err)
		}
	}
	rate := func(c contender) float64 {
		return float64(p.backlog) / runs[slices.Index(contenders, c)].fromFirst.Seconds()
	}
	for i, c := range contenders {
		sheet.Add(c.String(), rate(c), rate(c)/rate(contender{pollerMode, ""}), rate(c)/rate(contender{c.program, ""}), rate(c)/rate(contender{floorProgram, c.ownID}),
			measure.Each(runs[i].postgres, p.backlog), measure.Each(runs[i].nats, p.backlog), measure.Each(runs[i].process, p.backlog))
	}
	return nil
}

// withContender is withPublisher for a contender that will have a backlog of so many events. Its table has ten times as many published rows.
func (s *servers) withContender(ctx context.Context, c contender, events, replicas int, use func(publisher) error) (err error) {
	if c.program == pollerMode {
		return s.withPublisher(ctx, pollerMode, 10*events, replicas, use)
	}
	b, err := s.startBroker(ctx, replicas, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	w := base
	w.AfterPublish = "mark"
	w.OwnID = c.ownID
	w.History = 10 * events
	w.Events = events
	w.Replicas = replicas
	d, err := s.newDatabase(ctx, w)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Drop(ctx)) }()
	var p publisher
	if c.program == relayProgram {
		p, err = s.newRelayPublisher(ctx, d, b, w.settings())
	} else {
		f := floor{IDType: cmp.Or(c.ownID, "text"), Events: events, Headers: c.program != bareFloorProgram, FastIngest: c.program == fastIngestFloorProgram}
		p, err = newFloorPublisher(ctx, d, b, f)
	}
	if err != nil {
		return err
	}
	return use(p)
}

// rowFloorMode selects the floor that reads each row, where other modes select the poller or a value of OUTBOX_FOLLOW.
const rowFloorMode = "floor that reads rows"

func newRowFloor(events int) floor {
	return floor{IDType: "bigint", Events: events, Headers: true, ReadsRows: true}
}

// withRowFloor is withFollower for that floor. Its backlog must have as many events as the table has published rows.
func (s *servers) withRowFloor(ctx context.Context, f follower, use func(publisher) error) error {
	return s.withFollowedTable(ctx, f, func(d *measure.Database, b *broker) error {
		p, err := newFloorPublisher(ctx, d, b, newRowFloor(f.published))
		if err != nil {
			return err
		}
		return use(p)
	})
}

// newFloorPublisher makes the floor's slot and stream. It sets the slot's name and the URLs in f.
// On a cluster, the floor connects to the stream's leader.
func newFloorPublisher(ctx context.Context, d *measure.Database, b *broker, f floor) (p publisher, err error) {
	config := jetstream.StreamConfig{Name: stream, Subjects: []string{"events.>"}, Replicas: len(b.nodes), AllowBatchPublish: f.FastIngest}
	if _, err := b.js.CreateStream(ctx, config); err != nil {
		return p, err
	}
	f.PostgresURL = d.URL
	f.Slot = d.Slot("floor")
	if f.NATSURL, err = b.findLeaderURL(ctx); err != nil {
		return p, err
	}
	p = publisher{db: d, broker: b, recorded: `select last_value >= $1 from marked`, start: f.start}
	return p, errors.Join(postgres.Each(ctx, d.SQL, `create sequence marked`), d.CreateSlot(ctx, "floor"))
}

// start runs the floor in a process of its own, as the relay and the poller have one.
func (f floor) start() (*relay, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	settings, err := json.Marshal(f)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(program, "floor", string(settings))
	cmd.Env = append(os.Environ(), "SSL_CERT_FILE="+f.Certificate)
	return startLogged(cmd)
}

// runFloor is what that process does.
func runFloor(ctx context.Context, settings string) error {
	var f floor
	if err := json.Unmarshal([]byte(settings), &f); err != nil {
		return err
	}
	return f.run(ctx)
}

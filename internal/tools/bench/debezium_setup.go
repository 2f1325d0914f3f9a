package main

// Debezium Server and the relay as publishers of the same table, which neither of them writes to.

import (
	"context"
	"errors"
	"log"
	"os"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/debezium"
	"outbox-relay/internal/tools/bench/measure"
)

// debeziumTuning has the settings that differ from Debezium's defaults.
type debeziumTuning struct {
	properties []string
	jvmOptions []string
}

// tunedDebezium has the fastest settings that we know. They keep the order of events.
var tunedDebezium = debeziumTuning{
	properties: []string{
		"debezium.source.poll.interval.ms=1",
		"debezium.source.record.processing.threads=2",
		"debezium.source.offset.flush.interval.ms=1000",
		"debezium.source.extended.headers.enabled=false",
		"debezium.source.statistics.metrics.enabled=false",
		"debezium.format.value=simplestring",
		"debezium.format.key=simplestring",
		"debezium.format.header.schemas.enable=false",
	},
	jvmOptions: []string{"-XX:+UseParallelGC", "-Xms1g", "-Xmx1g", "-XX:+UseCompactObjectHeaders", "-XX:+UseTransparentHugePages"},
}

// routedRelaySettings make the relay read the router's table, and leave its rows unchanged.
var routedRelaySettings = []string{
	"OUTBOX_TABLE_LAYOUT=as-is", "OUTBOX_AFTER_PUBLISH=keep", "OUTBOX_COLUMN_PAYLOAD=payload",
	"OUTBOX_COLUMN_AGGREGATE_TYPE=aggregate_type", "OUTBOX_COLUMN_AGGREGATE_ID=aggregate_id", "OUTBOX_COLUMN_EVENT_TYPE=event_type",
}

// withRoutedTable calls use with an empty broker, and a database that has the router's table.
func (s *servers) withRoutedTable(ctx context.Context, use func(*measure.Database, *broker) error) (err error) {
	b, err := s.startBroker(ctx, 1, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	d, err := s.outboxes.NewRoutedDatabase(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Drop(ctx)) }()
	return use(d, b)
}

// withRoutedRelay calls use with a relay of the router's table that isn't running yet.
func (s *servers) withRoutedRelay(ctx context.Context, use func(publisher) error) error {
	return s.withRoutedTable(ctx, func(d *measure.Database, b *broker) error {
		if err := s.migrateOwnTable(ctx, d, routedRelaySettings); err != nil {
			return err
		}
		p, err := s.newRelayPublisher(ctx, d, b, routedRelaySettings)
		if err != nil {
			return err
		}
		return use(p)
	})
}

// withDebezium calls use with a Debezium Server that isn't running yet. The statements in prepare run before it has a slot.
// Its slot has the name that the relay's would have, so that the same queries measure both.
func (s *servers) withDebezium(ctx context.Context, tuning debeziumTuning, use func(publisher) error, prepare ...string) error {
	installation, err := debezium.Install(ctx, log.Printf)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(s.dir, "debezium-")
	if err != nil {
		return err
	}
	return s.withRoutedTable(ctx, func(d *measure.Database, b *broker) error {
		_, err := b.js.CreateStream(ctx, jetstream.StreamConfig{Name: stream, Subjects: []string{debezium.Subjects}})
		err = errors.Join(err,
			postgres.Each(ctx, d.SQL, prepare...),
			postgres.Each(ctx, d.SQL, `create publication `+measure.Publication+` for table events`),
			d.CreateSlot(ctx, "relay"))
		if err != nil {
			return err
		}
		connector := debezium.Connector{
			Dir: dir, PostgresURL: d.URL, NATSURL: b.url(), Table: "public.events", Slot: d.Slot("relay"), Publication: measure.Publication,
			Properties: append([]string{
				"debezium.transforms.outbox.route.by.field=aggregate_type",
				"debezium.transforms.outbox.table.field.event.key=aggregate_id",
			}, tuning.properties...),
			JVMOptions: tuning.jvmOptions,
		}
		return use(publisher{db: d, broker: b, start: func() (*relay, error) { return startDebezium(installation, connector) }})
	})
}

func startDebezium(installation debezium.Installation, connector debezium.Connector) (*relay, error) {
	cmd, err := installation.Command(connector)
	if err != nil {
		return nil, err
	}
	r, err := startLogged(cmd)
	r.stopCode = debezium.StopCode
	return r, err
}

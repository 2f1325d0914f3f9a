package main

// This file measures what an ORM's adapter costs, next to the library's own pool.

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/tools/bench/measure"
)

// slowRoundTrip is so long that the time for an event is that of its round trips.
const slowRoundTrip = 50 * time.Millisecond

var adapterColumns = []string{"inbox with an adapter", "round trips per event", "more than the pool", "single events/s", "batches of 100, events/s"}

// adapterVariant is a recorder with the variable ORM. Without one, it uses its language's pool.
type adapterVariant struct {
	name    string
	orm     string
	program recorder
}

func (s *servers) listAdapterVariants(ctx context.Context) ([]adapterVariant, error) {
	languages, err := s.buildRecorders(ctx)
	if err != nil {
		return nil, err
	}
	inGo := languages[0].current
	variants := []adapterVariant{{"Go, pgx", "", inGo}, {"Go, database/sql", "pgx", inGo}, {"Go, GORM", "gorm", inGo}}
	if len(languages) == 1 {
		return variants, nil
	}
	inTypeScript := languages[1].current
	project := filepath.Join(s.path("current"), "examples", "testdata", "orms")
	withORM := recorder{[]string{inTypeScript.command[0], filepath.Join(project, "dist", "recorder.js")}, inTypeScript.tablesSQL}
	variants = append(variants, adapterVariant{"TypeScript, pg", "", inTypeScript}, adapterVariant{"TypeScript, Prisma", "prisma", withORM},
		adapterVariant{"TypeScript, TypeORM", "typeorm", withORM}, adapterVariant{"TypeScript, Sequelize", "sequelize", withORM})
	return variants, runScript(ctx, project, `npm install --no-audit --no-fund --ignore-scripts --install-links; EXAMPLES=../..; . ./build.sh`)
}

func (s *servers) compareAdapters(ctx context.Context, p plan, _ int, sheet *measure.Sheet) error {
	variants, err := s.listAdapterVariants(ctx)
	if err != nil {
		return err
	}
	var tripsOfPool float64
	for _, variant := range variants {
		slow, slowErr := s.measureAdapter(ctx, p, variant, slowRoundTrip, 1)
		single, singleErr := s.measureAdapter(ctx, p, variant, 0, 1)
		batches, batchesErr := s.measureAdapter(ctx, p, variant, 0, 100)
		if err := errors.Join(slowErr, singleErr, batchesErr); err != nil {
			return fmt.Errorf("%s: %w", variant.name, err)
		}
		trips := (1/slow - 1/single) / slowRoundTrip.Seconds()
		if variant.orm == "" {
			tripsOfPool = trips
		}
		sheet.Add(variant.name, trips, trips-tripsOfPool, single, batches)
	}
	return nil
}

// measureAdapter returns the events per second.
func (s *servers) measureAdapter(ctx context.Context, p plan, variant adapterVariant, roundTrip time.Duration, batch int) (rate float64, err error) {
	run := inboxRun{program: variant.program, variables: []string{"ORM=" + variant.orm, fmt.Sprint("BATCH=", batch)}}
	err = s.withInbox(ctx, &run, roundTrip, func() error {
		if err := postgres.Each(ctx, run.db.SQL, `alter table effects add number bigserial`); err != nil { // an ORM needs a key
			return err
		}
		if err := run.publishBacklog(ctx, inboxBacklog, `i`, `repeat(md5(i::text), 5)`); err != nil {
			return err
		}
		rate, err = run.measureSteadyRate(ctx, inboxBacklog, p.pace)
		return err
	})
	return rate, err
}

// Recorder runs the inbox for tests and benchmarks. It inserts each event's payload into the table effects, and ignores a unique
// violation, as a careless handler might. recorder.ts does the same in TypeScript.
// With ORM, it uses an adapter: see orms.go. Only then, and with INSTALL, does it install the SQL.
//
// STREAM, SUBJECTS, DOMAIN, SCHEMA, TIMEOUT_MILLIS, BATCH, CONCURRENCY, WINDOW and GIVE_UP_MILLIS are optional.
// With WHOLE_BATCH, it inserts a batch with one statement. With
// QUIET, it prints no outcomes. With ALL_SUBJECTS, it has no filter. With FROM_NOW, it skips older events. KEY_HEADER names the header with
// the order key. It refuses events of the type malformed, and the types in insertEffect make it do other odd things.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/inbox"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	nc, err := nats.Connect(os.Getenv("NATS_URL"), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond))
	must(err)
	js, err := jetstream.New(nc)
	if domain := os.Getenv("DOMAIN"); domain != "" {
		js, err = jetstream.NewWithDomain(nc, domain)
	}
	must(err)
	consumer := inbox.Consumer{Name: "recorder", Stream: cmp.Or(os.Getenv("STREAM"), "EVENTS"), Subject: "events.order.placed",
		Schema: os.Getenv("SCHEMA"), Batch: readNumber("BATCH"), Timeout: time.Duration(readNumber("TIMEOUT_MILLIS")) * time.Millisecond,
		Concurrency: readNumber("CONCURRENCY"), Window: readNumber("WINDOW"), GiveUpAfter: time.Duration(readNumber("GIVE_UP_MILLIS")) * time.Millisecond}
	switch {
	case os.Getenv("ORM") != "":
		consumer.Handler = newORMHandler(ctx, os.Getenv("ORM"))
	case os.Getenv("WHOLE_BATCH") != "":
		consumer.DB = openPool(ctx)
		consumer.DoBatch = insertEffects
	default:
		consumer.DB = openPool(ctx)
		consumer.Do = insertEffect
	}
	if os.Getenv("ALL_SUBJECTS") != "" || os.Getenv("SUBJECTS") != "" {
		consumer.Subject = ""
		consumer.Subjects = strings.Fields(os.Getenv("SUBJECTS"))
	}
	if os.Getenv("FROM_NOW") != "" {
		consumer.From = time.Now()
	}
	if name := os.Getenv("KEY_HEADER"); name != "" {
		consumer.Key = func(e inbox.Event) string { return e.Header.Get(name) }
	}
	if os.Getenv("QUIET") == "" {
		consumer.OnOutcome = func(o inbox.Outcome) { log.Printf("outcome %s %s", o.Result, o.Event.ID) }
	}
	must(consumer.Run(ctx, js))
}

func openPool(ctx context.Context) *pgxpool.Pool {
	config, err := pgxpool.ParseConfig(os.Getenv("DATABASE_URL"))
	must(err)
	config.MaxConns += int32(readNumber("CONCURRENCY"))
	db, err := pgxpool.NewWithConfig(ctx, config)
	must(err)
	return db
}

func echo(e inbox.Event) {
	if e.Type == "echo" {
		log.Printf("echo %x %x %x", e.Subject, e.Header["Odd"], []byte(e.Data))
	}
}

func insertEffect(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
	echo(e)
	switch e.Type {
	case "malformed":
		return fmt.Errorf("check the type: %w", inbox.ErrMalformed)
	case "panic":
		panic("a bug")
	case "hang":
		time.Sleep(time.Hour)
	case "insert after a rollback":
		_, _ = tx.Exec(ctx, `rollback`)
	case "insert after a failed commit":
		_, _ = tx.Exec(ctx, `commit`)
	case "NUL in the statement":
		_, err := tx.Exec(ctx, "select '\x00'")
		return err
	case "too large for COPY":
		_, err := tx.CopyFrom(ctx, pgx.Identifier{"small"}, []string{"n"}, pgx.CopyFromRows([][]any{{1 << 40}}))
		return err
	case "too large for a batch":
		var batch pgx.Batch
		batch.Queue(`insert into small values ($1)`, 1<<40)
		return tx.SendBatch(ctx, &batch).Close()
	}
	_, err := tx.Exec(ctx, `insert into effects (payload) values ($1)`, e.Data)
	if pgErr, ok := errors.AsType[*pgconn.PgError](err); ok && pgErr.Code == "23505" {
		return nil
	}
	if err != nil {
		return err
	}
	switch e.Type {
	case "commit", "rollback":
		_, err = tx.Exec(ctx, e.Type)
	case "Commit":
		err = tx.Commit(ctx)
	}
	return err
}

func insertEffects(ctx context.Context, tx pgx.Tx, events []inbox.Event) error {
	payloads := make([]json.RawMessage, len(events))
	for i, e := range events {
		payloads[i] = e.Data
	}
	_, err := tx.Exec(ctx, `insert into effects (payload) select unnest($1::jsonb[])`, payloads)
	return err
}

func readNumber(variable string) int {
	number, err := strconv.Atoi(cmp.Or(os.Getenv(variable), "0"))
	must(err)
	return number
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

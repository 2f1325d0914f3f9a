package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
)

// message is one message of the stream, as the audit sees it.
type message struct {
	id, position, payload string
}

// audit holds the whole stream against what the shop committed, and the tables
// of shop and consumers against both.
func audit(ctx context.Context, out *printer, s *servers, shop *shop) error {
	out.title("The audit: every message of the stream against every commit of the shop")
	if err := s.awaitRecorded(ctx); err != nil {
		return err
	}
	committed, err := s.committed(ctx)
	if err != nil {
		return err
	}
	messages, err := s.messages(ctx)
	if err != nil {
		return err
	}
	b, err := s.books(ctx)
	if err != nil {
		return err
	}
	v := judge(messages, committed)
	out.step("committed", "%d events, %d receipts", v.committed, shop.ledger.len())
	out.step("in the stream", "%d messages: lost %d, duplicated %d, out of order %d, never committed %d, changed %d",
		len(messages), v.lost, v.twice, v.outOfOrder, v.phantom, v.changed)
	out.step("inventory", "packed %d orders in %d parcels, and took %d pieces off the shelf", b.packed, b.parcels, b.taken)
	out.step("email", "thanked customers for %d orders in %d emails", b.thanked, b.mails)

	if err := errors.Join(v.fault(), b.fault(), shop.ledger.fault(committed)); err != nil {
		return fmt.Errorf("the audit failed: %w", err)
	}
	if err := s.verify(out); err != nil {
		return err
	}
	out.title("All is well. Next, run the relay with your own Postgres: see docs/deploy.md")
	return nil
}

// verify runs the check that users have for their own outbox.
func (s *servers) verify(out *printer) error {
	out.title("The same check for your own outbox: outbox-relay verify")
	report, err := s.command("verify").Output()
	if err != nil {
		return fmt.Errorf("outbox-relay verify: %w\n%s", err, report)
	}
	for line := range strings.Lines(string(report)) {
		out.step("", "%s", strings.TrimSuffix(line, "\n"))
	}
	return nil
}

// awaitRecorded waits until the last outcome is recorded, which the relay does
// apart from publishing.
func (s *servers) awaitRecorded(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, time.Minute, errors.New("not every row was marked published within a minute"))
	defer cancel()
	return wait.Until(ctx, 20*time.Millisecond, func() (done bool, err error) {
		err = s.sql.QueryRow(ctx, `select not exists (select from events where status <> 'published')`).Scan(&done)
		return done, err
	})
}

// committed returns the payloads of all events, by id.
func (s *servers) committed(ctx context.Context) (map[string]string, error) {
	rows, err := s.sql.Query(ctx, `select id, payload::text from events`)
	if err != nil {
		return nil, err
	}
	payloads := map[string]string{}
	var id, payload string
	_, err = pgx.ForEachRow(rows, []any{&id, &payload}, func() error {
		payloads[id] = payload
		return nil
	})
	return payloads, err
}

// messages reads the stream from its first message to its last.
func (s *servers) messages(ctx context.Context) ([]message, error) {
	last, err := s.stored(ctx)
	if err != nil {
		return nil, err
	}
	reader, err := s.js.OrderedConsumer(ctx, stream, jetstream.OrderedConsumerConfig{})
	if err != nil {
		return nil, err
	}
	var messages []message
	for uint64(len(messages)) < last {
		m, err := reader.Next()
		if err != nil {
			return nil, fmt.Errorf("read the stream: %w", err)
		}
		messages = append(messages, message{m.Headers().Get("Nats-Msg-Id"), m.Headers().Get("Outbox-Position"), string(m.Data())})
	}
	return messages, nil
}

// verdict counts what is wrong with a stream.
type verdict struct {
	committed, lost, twice, outOfOrder, phantom, changed int
}

func (v verdict) fault() error {
	if v.lost+v.twice+v.outOfOrder+v.phantom+v.changed > 0 {
		return errors.New("the stream is not what was committed")
	}
	return nil
}

// judge holds messages against the payloads of the committed events, by id.
func judge(messages []message, committed map[string]string) verdict {
	v := verdict{committed: len(committed)}
	seen := map[string]bool{}
	var before []uint64
	for _, m := range messages {
		payload, known := committed[m.id]
		switch {
		case !known:
			v.phantom++
		case seen[m.id]:
			v.twice++
		case payload != m.payload:
			v.changed++
		}
		seen[m.id] = true
		at := position(m.position)
		if slices.Compare(before, at) >= 0 {
			v.outOfOrder++
		}
		before = at
	}
	for id := range committed {
		if !seen[id] {
			v.lost++
		}
	}
	return v
}

// position is what orders messages: of "<timeline>/<commit LSN>/<ordinal>" the LSN's halves and the
// ordinal.
func position(text string) []uint64 {
	var timeline, high, low, ordinal uint64
	_, _ = fmt.Sscanf(text, "%d/%X/%X/%d", &timeline, &high, &low, &ordinal) // what is missing stays 0
	return []uint64{high, low, ordinal}
}

// books is what Postgres says at the end.
type books struct {
	orders, published, unpublished int
	sold, reserved                 int // pieces: in orders, and off the stock
	packed, parcels, taken         int // orders, parcels, and pieces off the shelf
	thanked, mails                 int // orders, mails
}

func (s *servers) books(ctx context.Context) (b books, err error) {
	err = s.sql.QueryRow(ctx, `select
		(select count(*) from orders),
		(select count(*) from events where status = 'published'),
		(select count(*) from events where status <> 'published'),
		(select coalesce(sum(quantity), 0) from orders),
		(select sum($1 - available) from stock where product <> $2),
		(select count(distinct order_id) from parcels),
		(select count(*) from parcels),
		(select sum($1 - count) from shelf),
		(select count(distinct order_id) from mails),
		(select count(*) from mails)`, stock, rare).Scan(
		&b.orders, &b.published, &b.unpublished, &b.sold, &b.reserved, &b.packed, &b.parcels, &b.taken, &b.thanked, &b.mails)
	return b, err
}

// fault reports whether each order was published, and handled once by each consumer.
func (b books) fault() error {
	all := books{b.orders, b.orders, 0, b.sold, b.sold, b.orders, b.orders, b.sold, b.orders, b.orders}
	if b != all {
		return errors.New("the counts in the tables don't match")
	}
	return nil
}

// fault reports whether the shop's receipts are those of the committed events.
func (l *ledger) fault(committed map[string]string) error {
	given := map[string]bool{}
	for _, r := range l.receipts {
		given[r.Event] = true
		if _, ok := committed[r.Event]; !ok {
			return fmt.Errorf("the shop gave a receipt for order %d, whose event %s does not exist", r.Order, r.Event)
		}
	}
	if len(given) != len(committed) {
		return fmt.Errorf("only %d of %d events have a receipt", len(given), len(committed))
	}
	return nil
}

package costs

import (
	"context"
	"errors"
	"fmt"
	"io"

	"outbox-relay/internal/test/testenv/discard"
	"outbox-relay/internal/tools/bench/measure"
)

// paces are the readers that are compared, and reads what they read.
var (
	paces = []struct {
		name string
		pace discard.Pace
	}{{"like the relay", discard.Undisturbed}, {"always waits", discard.Waiting}, {"pauses of 0.4 ms", discard.Pausing}}

	reads = []struct {
		name    string
		share   int // of the events that are asked for: one in so many
		backlog measure.Backlog
	}{
		{"200 B, 100 per transaction", 1, measure.Backlog{PerTransaction: 100}},
		{"200 B, 1 per transaction", 1, measure.Backlog{PerTransaction: 1}},
		{"1 KiB, 100 per transaction", 2, measure.Backlog{PerTransaction: 100, Payload: 1 << 10}},
	}
)

// readers measures what the walsender costs by how its reader reads.
func readers(ctx context.Context, args []string, out io.Writer) error {
	flags := flags("readers")
	events := flags.Int("events", 100_000, "events in a backlog; half as many of 1 KiB")
	sheet := measure.Sheet{Columns: []string{"backlog\treader", "walsender, CPU us per event", "ratio to the relay", "rate, ratio to the relay"}}
	done, err := rounds(ctx, flags, args, out, nil, func(s *measure.Server, round int) error {
		for _, read := range reads {
			b := read.backlog
			b.Events = *events / read.share / b.PerTransaction * b.PerTransaction
			err := piledUp(ctx, s, ``, len(paces), b, func(d *measure.Database) error {
				return readAtEachPace(ctx, d, round, b.Events, read.name, &sheet)
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	fmt.Fprintf(out, "%d rounds; median (least-greatest)\n\n", done)
	return errors.Join(err, sheet.Write(out))
}

// readAtEachPace lets each reader have the same backlog.
func readAtEachPace(ctx context.Context, d *measure.Database, round, events int, backlog string, sheet *measure.Sheet) (err error) {
	figures := make([]discard.Figures, len(paces))
	for i := range measure.Turns(len(paces), round) {
		figures[i], err = discard.Read(ctx, discard.Reading{
			URL: d.URL, Slot: d.Slot(i), Publication: measure.Publication, Events: events, Pace: paces[i].pace,
		})
		if err != nil {
			return fmt.Errorf("%s: %w", paces[i].name, err)
		}
	}
	for i, f := range figures {
		sheet.Add(backlog+"\t"+paces[i].name, against(f, figures[0], events)...)
	}
	return nil
}

// against is a reading next to the relay's in the same round: the walsender's CPU time an event, in
// microseconds, its share of that of the relay's, and the share of its rate.
func against(f, relay discard.Figures, events int) []float64 {
	return []float64{measure.Each(f.Walsender, events), f.Walsender.Seconds() / relay.Walsender.Seconds(), relay.Took.Seconds() / f.Took.Seconds()}
}

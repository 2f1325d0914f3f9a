// Package inbox handles each event of a JetStream stream once, and in the stream's order, however often NATS delivers it and however
// many processes run.
//
// A [Consumer] records each event in Postgres, in the same transaction as the event's effect, and acknowledges the message after the
// commit. If the event comes again, the record shows that it was handled.
//
//	if err := inbox.Install(ctx, db, ""); err != nil {
//		return err
//	}
//	consumer := inbox.Consumer{Name: "email", Stream: "EVENTS", Subject: "events.order.placed", DB: db,
//		Do: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
//			_, err := tx.Exec(ctx, `insert into mails (payload) values ($1)`, e.Data)
//			return err
//		}}
//	return consumer.Run(ctx, js)
//
// With an ORM or database/sql, see [Adapter]. The package inboxtest tests a handler without NATS.
//
// # Errors
//
// If the handler returns an error, its transaction is rolled back, and the event is tried again. Later events wait. The delay between
// attempts doubles from 100 ms to a minute, and there is no limit to their number.
//
// Two kinds of error show that waiting won't help: one that wraps [ErrMalformed], and Postgres's report of invalid data, a violated
// constraint or an exceeded limit, five times in a row. The event then becomes a dead letter: a row in the table dead_letters. Set its
// column retry to true, and a running consumer tries it again.
//
// A dead letter holds its aggregate: later events with the same [Consumer.Key] are saved behind it, as followers. They are handled, in
// order, once it is retried or deleted.
//
// # Batches
//
// By default, each event has a transaction of its own. With [Consumer.Batch], events that are waiting share one, which is several
// times faster. No event waits for a batch to fill. If a batch fails, the consumer returns to single events, and so finds the one that
// has failed. The handler therefore runs again for events whose transaction was rolled back.
//
// A batch holds its locks longer, and can deadlock with an application that updates the same rows in another order.
package inbox

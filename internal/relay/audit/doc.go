// Package audit looks for two kinds of damage that a stream's last sequence doesn't show: acknowledged messages that are missing
// (recent.go, holes.go), and consumers whose position is beyond the stream's end (consumers.go, watch.go). New messages hide both, so events
// wait for an inspection, but only briefly (budget.go). The audit records its findings in the checkpoint, and changes nothing in NATS.
//
// # Inspections
//
// The sender has the stream inspected after each interruption (inspect.go of package sink). With OUTBOX_STREAM_MODE=own, a missing
// last message is a hole, unless retention explains it or a refill replaces it.
//
// To find a consumer beyond the stream's end, an inspection reads the consumers first and the stream second. It waits for elections,
// and for a new leader to catch up. watch.go explains when such a consumer misses nothing.
//
// Within its budget, an inspection records a finding before the relay publishes, so that a crash can't lose the finding. After that,
// recording and the search for a hole continue in the background. The next session resumes an unfinished search (recheck.go). If a
// request times out, the session continues. The request isn't repeated for 30 s, since an oversized reply may have disconnected a leaf
// node.
//
// Matching has no budget. That includes a start's read of the checkpoint's message, which decides whether events are sent again.
package audit

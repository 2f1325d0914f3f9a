// Package window decides how events get their places in a stream. A Window holds the events that were sent
// and have no outcome yet. It says which sequence each copy must follow, what the answers mean, and, when
// something has gone wrong, which events the stream has and what must be sent again.
//
// It does no I/O, takes no lock, starts no goroutine and reads no clock: each method is a function of the
// state and its arguments. Its owner makes one call at a time. After each call it takes out what is stored
// (see Stored), and checks whether the window is broken (see State).
//
// window.go sends, answer.go judges answers, and resync.go repairs a broken window, with match.go for what
// the stream has. find.go uses match.go at a start, when there is no window yet. queue.go and arena.go hold
// the events.
//
// # How an event gets its one place
//
// Each message carries the sequence that it must follow (Nats-Expected-Last-Sequence). So the server stores
// it at exactly the sequence that it was given here, or refuses it. Thousands are in flight at a time; if
// one is refused, so are all behind it. An event is stored when an answer of the stream names its sequence.
//
// Whatever else happens breaks the window. Nothing more is sent until all copies are answered, or have had
// their time. Then the messages behind the last known one are read from the stream and matched with the
// events (see Match), and the events that are not among them are sent again: the first one alone, since a
// stream that does not store it refuses everything behind it.
//
// Others may publish to the stream on subjects of their own. Then events are sent one at a time, because a
// message of theirs could otherwise take the place of an event, and the events behind it would overtake it.
// If the stream's subjects show that others are expected (see Stream.Shared), that holds from the first event on.
//
// What can go wrong then is a late copy: one that was sent before, was not answered, and lands after the
// stream was read. If the event has the same sequence as before, that does no harm, since the copy is the
// very message that belongs there. If the event has another sequence, the copy could take the place of
// another event, so copies get more time in that case (see Quiet).
//
// Copies of an earlier session are not in the window at all. But this session gives each event the same
// sequence as that one, as long as nothing shifts it: a foreign message, or an event that is left out.
// While such copies can land, a message that doesn't match the window ends the session (see ErrUnmatched),
// since only the slot shows what it is. A shift waits until none of them can land (see PassedOver).
//
// # A resync
//
// The owner first waits for the answers, or for a second of silence. A replica may answer its reads of the stream, but the leader
// confirms the last message of each answer.
//
// An unmatched message with this outbox's headers ends the session. What still doesn't match at the next start is foreign. The
// checkpoint remembers that until 32 events in a row are recorded, or for good if another such message follows a later event. Package
// recovery decides about a stream that ends below an acknowledged sequence.
//
// # Matching after a crash
//
// Suppose that the checkpoint says that event A is stored at sequence 40. The relay has sent B to E, and is killed. The stream now
// ends at 43:
//
//	sequence  the stream has      the slot delivers  the start concludes
//	40        A                   A, if unconfirmed  ignore A: the checkpoint covers it
//	41        gone (consumed)     B                  B is stored: the chain can't have stored C without it
//	42        C                   C                  C is stored: the message agrees with the event
//	43        gone                D                  D is stored: only this relay publishes, and D was next
//	                              E                  send E, expecting 43
//
// The exact rules are these:
//
//   - A message agrees with an event if id and payload are equal. So must be commit LSN, outbox and creation time, where both have
//     them.
//   - Gone sequences count as the next events only if no other publisher is known or expected, and if there are at most
//     unrecorded_bound of them. Otherwise the relay stops, and an operator decides. unrecorded_bound is in the checkpoint: a session
//     never has more unrecorded events, and a clean stop sets it to 0.
//   - An event that committed after this start can't have been sent before, so no gone sequence counts for it.
//   - A gone sequence after the last matched message doesn't count if somebody has deleted that message by hand. The event is then
//     sent, with a warning.
//
// # An example of late copies
//
// Suppose that the stream ends at 40. A relay sends event A, expecting 40, and B, expecting 41. It is killed while both are in a
// network buffer.
//
// Usually, the next session finds nothing after 40, and sends A and B with the same expectations. Whichever copy of A arrives first
// gets sequence 41. The other is not stored, since the stream no longer ends at 40. If the old copy has won, the session resyncs,
// finds A at 41, and counts it as stored.
//
// Now suppose that the next session omits A, because the application has cancelled its row (OUTBOX_FOLLOW=rows). It sends B, expecting
// 40, and B gets 41. Then the old copies arrive. That of A is refused. That of B expects 41, which is true, so only the duplicate
// window keeps B from being stored again at 42. That is why the session first waits, and reads the stream again. If A and B have
// landed, both count as stored.
package window

package e2e

// These tests are about holds that meet a cleanup, an older release, or a missing privilege.

import (
	"regexp"
	"slices"
	"testing"

	"outbox-relay/internal/test/testenv"
)

const lostFollowers = "deleted while they waited behind a parked event"

func (h *holdSetup) deleteRows(ids ...string) {
	h.Helper()
	h.exec(`delete from `+h.table+` where id::text = any ($1)`, ids)
}

func (h *holdSetup) acceptGaps() string {
	h.Helper()
	return h.expect(0, "Done.", "verify --accept-gaps --yes")
}

func TestDeletedFollowersAreReported(t *testing.T) {
	eachHoldSetup(t, func(h *holdSetup) {
		r := h.streaming()
		first := h.commit("a", badHeaders, 1)
		followers := h.commit("a", "null", 3)
		h.awaitParked(4)
		h.deleteRows(first[0], followers[0], followers[2])
		h.requireNext(followers[1:2])
		h.awaitRows(0, "outbox_relay_holds")
		h.requireProblem("stream_gap", lostFollowers, "ids "+followers[0]+", "+followers[2]+")")
		r.WaitLog(lostFollowers)

		h.expect(0, "", "wait")
		h.acceptGaps()
		h.requireNoProblem("stream_gap")
	})
}

// The relay hasn't seen these deletions when they are accepted: it is stopped, or the first event is still parked.
func TestErasedFollowersAreAcceptedInAdvance(t *testing.T) {
	eachHoldSetup(t, func(h *holdSetup) {
		h.streaming()
		first := h.commit("a", badHeaders, 1)
		followers := h.commit("a", "null", 2)
		h.awaitParked(3)
		h.deleteRows(followers[0])
		h.expect(0, "Lost: "+followers[0], "verify --accept-gaps --dry-run")
		requireWords(h, h.acceptGaps(), "Lost: "+followers[0], "To accept: events are lost")

		h.deleteRows(first...)
		h.requireNext(followers[1:])
		h.awaitRows(0, "outbox_relay_holds")
		h.requireNoProblem("stream_gap")
	})
}

// The relay deletes the published followers itself, or a cleanup does so at once. The second event was a follower before its own fault showed.
func TestPublishedFollowersAreNotReported(t *testing.T) {
	eachHoldSetup(t, func(h *holdSetup) {
		r := h.streaming()
		first := h.commit("a", badHeaders, 1)
		early := h.commit("a", "null", 2)
		second := h.commit("a", badHeaders, 1)
		late := h.commit("a", "null", 2)
		h.awaitParked(6)
		allowTrimming := h.raiseAt("delete on outbox_relay_holds", "old.id = '"+early[0]+"'", "disk_full")
		h.deleteRows(first...)
		h.requireNext(early)
		h.awaitParked(3)
		h.deleteRows(slices.Concat(early, second)...)
		allowTrimming("")
		h.requireNext(late)
		h.awaitRows(0, "outbox_relay_holds")
		h.requireNoProblem("stream_gap")
		requireNotLogged(h, r, lostFollowers)
	})
}

// A release without holds has parked the old events, so they have no entries.
func TestEventsFromBeforeTheHoldAreRetriedFirst(t *testing.T) {
	eachHoldSetup(t, func(h *holdSetup) {
		r := h.streaming()
		old := h.commit("a", badHeaders, 4)
		h.awaitParked(4)
		requireLeaves(h, r)
		h.exec(`delete from outbox_relay_holds`)
		h.streaming()
		first := h.commit("a", badHeaders, 1)
		follower := h.commit("a", "null", 1)
		h.awaitParked(6)

		for _, ids := range [][]string{{old[1]}, {old[3]}, slices.Concat(old, first, follower)} {
			h.retry(ids...)
			h.passOther()
			h.awaitParked(6)
		}
		h.exec(`update ` + h.table + ` set headers = null where aggregate_id = 'a'`)
		h.expect(0, "", "retry --all", h.asOwner())
		h.requireNext(old, first, follower)
		h.awaitRows(0, "outbox_relay_holds")
	})
}

func (h *holdSetup) listMessageFunctions() string {
	return h.text(`select string_agg(oid::regprocedure::text, ', ') from pg_proc where proname = 'pg_logical_emit_message'`)
}

// refuseRelease returns a follower that the running relay tries to release in vain.
func (h *holdSetup) refuseRelease() []string {
	h.Helper()
	h.exec(`revoke execute on function ` + h.listMessageFunctions() + ` from public`)
	first := h.commit("a", badHeaders, 1)
	follower := h.commit("a", "null", 1)
	h.awaitParked(2)
	h.deleteRows(first...)
	return follower
}

func TestRefusedReleaseHoldsOnlyItsAggregate(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	h := setupBuiltInHolds(t)
	r := h.streaming()
	follower := h.refuseRelease()
	r.WaitLog("Postgres refuses the relay's logical message")
	h.passOther()
	requireNotLogged(h, r, "session ended")

	report := unwrap(h.expect(1, "logical_messages", "doctor", "POSTGRES_URL="+testenv.AsRelay(h, h.env["OUTBOX_POSTGRES_URL"])))
	h.exec(regexp.MustCompile(`GRANT EXECUTE ON FUNCTION .*? TO "\w+"`).FindString(report))
	h.requireNext(follower)
	r.WaitLog("can release followers again")
}

func TestRefusedJobsFailAlone(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for job, revoked := range map[string]string{
		"followers": "select on outbox_relay_leftovers from " + testenv.RelayName,
		"audit":     "delete on outbox_relay_recent from " + testenv.RelayName,
	} {
		t.Run(job, func(t *testing.T) {
			t.Parallel()
			h := setupBuiltInHolds(t)
			r := h.streaming()
			h.commit("a", badHeaders, 1)
			h.passOther()
			h.awaitParked(1)
			h.exec(`update outbox_relay_recent set recorded_at = recorded_at - interval '1 hour'`)
			h.exec("revoke " + revoked)
			r.WaitLog("chore=" + job)
			h.passOther()
			requireNotLogged(h, r, "session ended")
		})
	}
}

// With OUTBOX_FOLLOW=rows, an event that is parked by hand gets no entry either.
func TestNewerEventWithoutAnEntryWaitsForTheHold(t *testing.T) {
	eachHoldSetup(t, func(h *holdSetup) {
		r := h.streaming()
		first := h.commit("a", badHeaders, 1)
		newer := h.commit("a", "null", 1)
		h.awaitParked(2)
		requireLeaves(h, r)
		h.exec(`delete from outbox_relay_holds where id = $1`, newer[0])
		h.streaming()
		h.retry(newer...)
		h.passOther()
		h.awaitParked(2)
		h.repairAndRetry(first...)
		h.requireNext(first, newer)
	})
}

// The last release has parked the followers in a backfill, and has released one that then had a fault of its own.
func TestFollowersOfTheLastReleaseAreKnown(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	h := setupBuiltInHolds(t)
	first := h.commit("a", badHeaders, 1)
	backfilled := h.commit("a", "null", 1)
	old := testenv.StartBinary(h, testenv.ReleaseBinary(h, "07a2b110"), h.asRelay(h.with()), "run")
	h.awaitParked(2)
	faulty := h.commit("b", badHeaders, 2)
	h.awaitParked(4)
	h.deleteRows(faulty[0])
	h.awaitRows(1, "events where aggregate_id = 'b' and failed_attempts = 2")
	requireLeaves(h, old)

	h.streaming()
	h.deleteRows(first[0], backfilled[0], faulty[1])
	h.awaitRows(0, "outbox_relay_holds")
	h.requireProblem("stream_gap", "ids "+backfilled[0]+")")
}

package chaos

import (
	"encoding/json"
	"strings"

	"outbox-relay/internal/ops/verify"
	"outbox-relay/internal/test/testenv"
)

// requireVerifyAgrees runs `outbox-relay verify` after the relays have stopped. It must find no more than the checker,
// and match exactly the rows whose messages the stream still has. An edited row may match or not.
func (s *season) requireVerifyAgrees(h history, found findings) {
	s.Helper()
	if _, isStandIn := s.relay.settings["OUTBOX_FAULT"]; isStandIn { // it writes neither checkpoint nor positions
		return
	}
	before := s.stream().State
	report := s.runVerify()
	after := s.stream().State
	unedited, edited := splitEdited(h)
	cancelled := 0 // verify takes a row that the application has marked for one that the relay has published
	for _, r := range edited {
		if r.last().State == "published" {
			cancelled++
		}
	}
	excused := map[kind]int{lost: cancelled, altered: cancelled}
	for k, f := range map[kind]verify.Finding{lost: report.Missing, duplicate: report.Twice, disorder: report.OutOfOrder, altered: report.Different, wrongRow: report.Stuck} {
		if int(f.Count) > found[k].count+excused[k] {
			s.Errorf("%s: the checker finds %d and excuses %d, and verify %+v", k, found[k].count, excused[k], f)
		}
	}
	if !s.shared && report.Foreign.Count > 0 {
		s.Errorf("nobody else publishes, and verify finds %+v", report.Foreign)
	}
	if s.retention == consumed || !found.clean() {
		return
	}
	least := countRowsInStream(unedited, after.FirstSeq)
	if most := countRowsInStream(h, before.FirstSeq); report.Matched < least || report.Matched > most {
		s.Errorf("the stream has %d to %d of the rows, and verify reports %+v", least, most, report)
	}
}

// runVerify tries again while the servers recover from the last fault.
func (s *season) runVerify() (report verify.Report) {
	s.Helper()
	testenv.Eventually(s.T, "a report of verify", func() bool {
		command := testenv.StartProgram(s.T, s.relay.program, s.seats[0].env, "verify", "--json")
		command.Wait(recovery)
		_, document, _ := strings.Cut(command.Logs(), "{")
		return json.NewDecoder(strings.NewReader("{"+document)).Decode(&report) == nil
	})
	return report
}

// countRowsInStream counts the rows that have a message or a replay from that sequence on.
func countRowsInStream(h history, first uint64) (n int64) {
	stored := map[string]bool{}
	for _, m := range h.messages {
		if m.sequence >= first {
			id, _, _ := strings.Cut(m.id, ":")
			stored[id] = true
		}
	}
	for _, r := range h.rows {
		if stored[r.id] {
			n++
		}
	}
	return n
}

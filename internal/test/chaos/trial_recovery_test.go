package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// These are the exceptions of docs/limits.md, "NATS loses acknowledged messages" and "A power cut damages NATS itself".
const (
	lostWithAny   = "acknowledged and then lost"
	lostLikePurge = "on a cluster, and no older message is left"
	lostInReplica = "NATS IS BROKEN: the replicas differ at its sequence"
)

// maxRemedies ends a trial whose remedies don't end their problems.
const maxRemedies = 4

// recoverEvents acts as an operator who follows each reported remedy, and does nothing else. It returns when no loss is
// reported, and each event has reached the consumer or is a documented exception.
func (tr *trial) recoverEvents(cut *powerCut) {
	defer tr.describeFailure()
	losses, excused := tr.awaitVerdict(cut)
	for followed := 0; len(losses) > 0; followed++ {
		if followed == maxRemedies {
			tr.Fatalf("after %d remedies, status still has %+v", followed, losses)
		}
		tr.followRemedy(losses[tr.random.IntN(len(losses))])
		losses, excused = tr.awaitVerdict(cut)
	}
	for exception, n := range excused {
		tr.count("events excused: "+exception, n)
	}
	tr.count("events received", len(tr.received))
}

// awaitVerdict waits until all rows are marked, and either status reports losses or each missing event has an exception.
// It returns these losses, or the number of events for each exception.
func (tr *trial) awaitVerdict(cut *powerCut) (losses []reportedProblem, excused map[string]int) {
	began := time.Now()
	behindSince := map[replicaPosition]time.Time{}
	testenv.EventuallyWithin(tr.T, trialPatience, "each event to be received, or reported with a remedy", func() bool {
		if !tr.relay.Running() {
			tr.followLastLine()
		}
		tr.skipIfReplicaIsStalled(behindSince)
		tr.skipIfConsumerHangs(began)
		isPublished := tr.isAllPublished()
		tr.consume(tr.committed)
		if !isPublished {
			return false
		}
		losses = tr.readLosses()
		excused = tr.countExceptions(cut)
		return len(losses) > 0 || excused[""] == 0
	})
	return losses, excused
}

// countExceptions counts the missing events by their exception. Those without one have the key "".
func (tr *trial) countExceptions(cut *powerCut) map[string]int {
	counts := map[string]int{}
	stored, _ := tr.readStream()
	diverged := tr.listDivergedEvents(stored)
	for _, number := range tr.listMissing() {
		exception := cut.findException(tr.mode, number, stored)
		if slices.Contains(diverged, number) {
			exception = lostInReplica
		}
		counts[exception]++
	}
	return counts
}

func (tr *trial) listMissing() (numbers []int) {
	for number := 1; number <= tr.committed; number++ {
		if !tr.received[number] {
			numbers = append(numbers, number)
		}
	}
	return numbers
}

func (tr *trial) describeFailure() {
	if !tr.Failed() {
		return
	}
	tr.Logf("the consumer lacks events %v; all rows are marked: %t", tr.listMissing(), tr.isAllPublished())
	tr.Logf("the servers' blocks lack events %v", tr.listReplicaGaps())
	stored, last := tr.readStream()
	tr.Logf("the stream ends at %d, and has %s", last, formatEvents(stored))
	consumer := tr.readConsumer()
	tr.Logf("the consumer is at %d, and has acknowledged up to %d", consumer.Delivered.Stream, consumer.AckFloor.Stream)
	if consumer.Cluster != nil {
		tr.Logf("%s leads the stream, and %s the consumer", tr.site.stream().Cluster.Leader, consumer.Cluster.Leader)
	}
}

// findException returns the exception that covers a missing event whose row is marked, or "" if none does.
// Each requires that a server's files had the event at the cut, and that the stream hasn't had it since.
func (cut *powerCut) findException(mode string, number int, stored []storedEvent) string {
	wasWritten := slices.ContainsFunc(cut.images, func(images []storeImage) bool {
		return images[len(images)-1].hasEvent(number, unsyncedFile.MatchString)
	})
	isStored := slices.ContainsFunc(slices.Concat(cut.survivors, stored), func(e storedEvent) bool { return e.number == number })
	switch {
	case !wasWritten || isStored:
		return ""
	case mode == "any":
		return lostWithAny
	case cut.end < uint64(number): // Before the cut, each event's number was its sequence.
		return ""
	case cut.plan.replicas > 1 && (len(cut.survivors) == 0 || number < cut.survivors[0].number):
		return lostLikePurge
	default:
		return ""
	}
}

// reportedProblem is a problem as `status --json` prints it.
type reportedProblem struct{ Kind, Effect, What, Remedy string }

func (tr *trial) readProblems() []reportedProblem {
	var status struct{ Problems []reportedProblem }
	tr.readJSON("status", &status)
	return status.Problems
}

// readLosses returns the problems of status that concern lost or skipped events.
func (tr *trial) readLosses() []reportedProblem {
	return slices.DeleteFunc(tr.readProblems(), func(p reportedProblem) bool { return p.Effect != "loses" })
}

func (tr *trial) readJSON(command string, report any) {
	testenv.Eventually(tr.T, "a report of "+command, func() bool {
		output, _ := tr.runCommand(command, "--json")
		_, document, _ := strings.Cut(output, "{")
		return json.NewDecoder(strings.NewReader("{"+document)).Decode(report) == nil
	})
}

func (tr *trial) readLastLine() string {
	logs := strings.TrimSpace(tr.relay.Logs())
	return logs[strings.LastIndexByte(logs, '\n')+1:]
}

// followLastLine follows the advice of a relay that has exited, and starts it again.
func (tr *trial) followLastLine() {
	line := tr.readLastLine()
	tr.Logf("the relay has exited: %s", line)
	if !strings.Contains(line, "`outbox-relay adopt --stream-lost`") {
		tr.Fatal("the relay's last line has no known remedy")
	}
	tr.requireCommand("adopt", "--stream-lost", "--yes")
	tr.count("remedy: adopt --stream-lost", 1)
	tr.startRelay()
}

var advisedSequence = regexp.MustCompile(`from sequence (\d+)`)

func (tr *trial) followRemedy(p reportedProblem) {
	tr.Logf("status reports %+v", p)
	start := advisedSequence.FindStringSubmatch(p.Remedy)
	switch {
	case p.Kind == "stream_gap" && strings.Contains(p.Remedy, "`outbox-relay verify --repair`"):
		tr.repairStream()
	case p.Kind == "consumer_ahead" && strings.Contains(p.What, consumerName) && start != nil:
		sequence, err := strconv.ParseUint(start[1], 10, 64)
		tr.site.must(err)
		tr.recreateConsumer(sequence)
		tr.count("remedy: recreate the consumer", 1)
		if strings.Contains(p.Remedy, "`outbox-relay replay --from TIME`") {
			tr.requireCommand("replay", "--from", "1h", "--yes")
			tr.count("remedy: replay", 1)
		}
	default:
		tr.Fatal("that problem has no known remedy")
	}
}

// repairStream also accepts the rest of a gap, if the repair advises that. A lost message whose event the relay has sent again
// by itself leaves such a rest. Accepting it excuses no event.
func (tr *trial) repairStream() {
	output, code := tr.runCommand("verify", "--repair", "--yes")
	tr.count("remedy: verify --repair", 1)
	if code == 0 {
		return
	}
	if !strings.Contains(output, "`outbox-relay verify --accept-gaps` ends this finding") {
		tr.Fatalf("the repair ended with exit code %d:\n%s", code, output)
	}
	tr.requireCommand("verify", "--accept-gaps", "--yes")
	tr.count("remedy: verify --accept-gaps, after the repair", 1)
}

func (tr *trial) recreateConsumer(start uint64) {
	tr.site.jetStream("delete the consumer", func(ctx context.Context) error {
		err := tr.site.nats.js.DeleteConsumer(ctx, streamName, consumerName)
		if errors.Is(err, jetstream.ErrConsumerNotFound) {
			return nil
		}
		return err
	})
	tr.createConsumer(jetstream.ConsumerConfig{DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: start})
}

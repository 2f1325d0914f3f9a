package chaos

import (
	"bytes"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// damage says which files a power cut sets back. The first three aim at outcomes that independent draws rarely reach on three servers.
type damage string

const (
	allFiles     damage = "all files"
	streamBlocks damage = "the stream's blocks, but not its index"
	streamFiles  damage = "the stream's files, but not the consumer's"
	randomFiles  damage = "each file by its own draw"
)

// powerCutPlan has the choices of one power cut.
type powerCutPlan struct {
	damage   damage
	replicas int
	// round is the one whose end the files are set back to, unless each has its own draw. Round 0 has no events.
	round int
	// hasIndex is true if the servers write their indexes and Raft snapshots just before the cut.
	hasIndex        bool
	hasSmallBlocks  bool
	hasConfirmDelay bool
	// consumed is the number of rounds in which the consumer reads.
	consumed int
	// isBusy is true if events are committed just before the cut, and while NATS is down.
	isBusy     bool
	killsRelay bool
}

// rounds is the number of batches of events before a power cut. The files are copied after each.
const rounds = 4

// planPowerCut gives any 16 consecutive seeds every combination of mode, damage and replicas. It draws the rest.
func planPowerCut(tr *trial) powerCutPlan {
	turn := tr.seed / 2
	p := powerCutPlan{
		damage:          []damage{allFiles, streamBlocks, streamFiles, randomFiles}[turn%4],
		replicas:        []int{3, 1}[(turn+turn/4)%2],
		round:           []int{0, 1, 1, 2, 2, 2, 3, 3}[tr.random.IntN(8)],
		hasIndex:        tr.tossCoin(),
		hasSmallBlocks:  tr.tossCoin(),
		hasConfirmDelay: tr.tossCoin() && tr.mode == "own",
		consumed:        tr.random.IntN(rounds + 1),
		isBusy:          tr.tossCoin(),
		killsRelay:      tr.tossCoin(),
	}
	switch p.damage {
	case allFiles:
		p.hasIndex = false
	case streamBlocks:
		p.hasIndex = true
		p.consumed = min(p.consumed, rounds-1)
	case streamFiles:
		p.hasIndex = p.replicas == 1
		p.consumed = max(p.consumed, p.round+1)
	}
	return p
}

// powerCut is the record of one power cut.
type powerCut struct {
	plan powerCutPlan
	// images has, for each server, its files after each round and finally those at the cut.
	images [][]storeImage
	// acknowledged is the number of events that are known to have been acknowledged before the cut.
	acknowledged int
	// time is a moment at which no server ran.
	time time.Time
	// survivors are the messages from before the cut that the stream had after it.
	survivors []storedEvent
	// end is the stream's last sequence after the cut, before anything was published.
	end uint64
}

// runPowerCut stops all NATS servers at once, and sets some of their files back.
func runPowerCut(tr *trial) {
	p := planPowerCut(tr)
	tr.Logf("%+v", p)
	config := jetstream.StreamConfig{Replicas: p.replicas, Discard: jetstream.DiscardNew}
	if p.hasSmallBlocks {
		// This limit gives blocks of 32 kB. Source: autoTuneFileStorageBlockSize in nats-server's server/stream.go.
		config.MaxBytes = 127_000
	}
	tr.setUp(config, p.hasConfirmDelay)
	cut := &powerCut{plan: p, images: make([][]storeImage, p.replicas)}
	tr.publishRounds(cut)
	if p.isBusy {
		tr.commitEvents(3)
	}
	if p.killsRelay {
		tr.relay.Kill()
	}
	tr.stopServers(p.hasIndex)
	cut.time = time.Now()
	tr.copyFiles(cut)
	tr.setFilesBack(cut)
	if p.isBusy {
		tr.commitEvents(3)
	}
	for _, node := range tr.site.nats.nodes {
		node.Start()
	}
	if p.killsRelay {
		tr.startRelay()
	}
	if !tr.awaitStreamLeader() {
		tr.requireOutageReported()
		return
	}
	tr.countOutcomes(cut)
	tr.commitEvents(3)
	tr.recoverEvents(cut)
}

func (tr *trial) publishRounds(cut *powerCut) {
	tr.copyFiles(cut)
	for round := 1; round <= rounds; round++ {
		tr.commitEvents(8 + tr.random.IntN(4))
		testenv.Eventually(tr.T, "a round to be published", tr.isAllPublished)
		if round <= cut.plan.consumed {
			tr.consumeUpTo(tr.committed)
		}
		for _, node := range tr.site.nats.nodes {
			testenv.Eventually(tr.T, "a server to write the round", func() bool { return tr.readImage(node).hasEvent(tr.committed, isStreamBlock) })
		}
		tr.copyFiles(cut)
	}
	cut.acknowledged = tr.committed
}

func (tr *trial) copyFiles(cut *powerCut) {
	for i, node := range tr.site.nats.nodes {
		cut.images[i] = append(cut.images[i], tr.readImage(node))
	}
}

// stopServers ends all servers at once. A running server writes its indexes and Raft snapshots only every two minutes.
// A clean stop writes the same files without that wait.
func (tr *trial) stopServers(writesIndex bool) {
	signal := syscall.SIGKILL
	if writesIndex {
		signal = syscall.SIGTERM
	}
	for _, node := range tr.site.nats.nodes {
		tr.site.must(syscall.Kill(node.Pid(), signal))
	}
	testenv.Eventually(tr.T, "the servers to end", func() bool { return !slices.ContainsFunc(tr.site.nats.nodes, (*testenv.NATSProcess).Running) })
}

func (tr *trial) setFilesBack(cut *powerCut) {
	for server, node := range tr.site.nats.nodes {
		images := cut.images[server]
		newest := images[len(images)-1]
		for _, path := range slices.Sorted(maps.Keys(newest)) {
			round, isSetBack := tr.chooseRound(cut.plan, server, path)
			if isSetBack && !bytes.Equal(images[round][path], newest[path]) {
				tr.Logf("node%d: %s is set back to round %d, from %d to %d bytes", server+1, path, round, len(newest[path]), len(images[round][path]))
				tr.restoreFile(node, path, images[round])
			}
		}
	}
}

func (tr *trial) chooseRound(p powerCutPlan, server int, path string) (round int, isSetBack bool) {
	switch p.damage {
	case allFiles:
		return p.round, true
	case streamBlocks:
		return p.round, isStreamBlock(path)
	case streamFiles:
		return p.round, !isConsumerFile(path)
	default:
		random := tr.seedFile(server, path)
		return random.IntN(rounds), random.IntN(3) > 0
	}
}

// countOutcomes records the state in which NATS has come back. The relay may be publishing already, so it goes by the messages' times.
func (tr *trial) countOutcomes(cut *powerCut) {
	delivered := tr.readConsumer().Delivered.Stream
	cut.survivors, cut.end = tr.readStream()
	if i := slices.IndexFunc(cut.survivors, func(e storedEvent) bool { return e.time.After(cut.time) }); i >= 0 {
		cut.end = cut.survivors[i].sequence - 1
		cut.survivors = cut.survivors[:i]
	}
	last := cut.findLastSurvivor()
	tr.Logf("of %d acknowledged messages, %d are left, the last at %d; the stream ends at %d, and the consumer is at %d",
		cut.acknowledged, len(cut.survivors), last.sequence, cut.end, delivered)
	switch {
	case cut.end < uint64(cut.acknowledged):
		tr.count("outcome: the stream lost its end and its sequence", 1)
	case last.sequence < cut.end:
		tr.count("outcome: the stream lost its end and kept its sequence", 1)
	default:
		tr.count("outcome: the stream kept its end", 1)
	}
	if uint64(len(cut.survivors)) < last.sequence {
		tr.count("outcome: the stream lost messages before its end", 1)
	}
	if delivered > cut.end {
		tr.count("outcome: the consumer is ahead of the stream", 1)
	}
}

// findLastSurvivor returns the zero value if the stream has lost every message.
func (cut *powerCut) findLastSurvivor() storedEvent {
	if len(cut.survivors) == 0 {
		return storedEvent{}
	}
	return cut.survivors[len(cut.survivors)-1]
}

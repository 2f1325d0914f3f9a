package chaos

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"outbox-relay/internal/test/testenv"
)

// storeImage has the files of one server that a power cut can set back, by their path below its store.
type storeImage map[string][]byte

// unsyncedFile matches the files of streams, consumers and their Raft groups that a server changes without syncing them.
// Raft's votes, peers and snapshots are synced as they are written, so they always keep their newest state.
//
// Source: nats-server 2.10.27 and 2.15.3, the calls of writeFileWithSync in server/raft.go.
var unsyncedFile = regexp.MustCompile(`/(streams/|_js_/[SC]-).*/(\d+\.blk|index\.db|o\.dat|commit\.idx)$`)

// raftGroup matches the name of a Raft group, whose end is random.
var raftGroup = regexp.MustCompile(`(/_js_/[SC])-[^/]+`)

func isConsumerFile(path string) bool {
	return strings.Contains(path, "/obs/") || strings.Contains(path, "/_js_/C-")
}

func isStreamBlock(path string) bool {
	return strings.Contains(path, "/streams/") && strings.HasSuffix(path, ".blk")
}

func (tr *trial) readImage(node *testenv.NATSProcess) storeImage {
	image := storeImage{}
	store := os.DirFS(node.Store())
	tr.site.must(fs.WalkDir(store, ".", func(path string, _ fs.DirEntry, err error) error {
		if err == nil && unsyncedFile.MatchString(path) {
			image[path], err = fs.ReadFile(store, path)
		}
		if errors.Is(err, fs.ErrNotExist) { // A running server has just removed the file.
			delete(image, path)
			return nil
		}
		return err
	}))
	return image
}

// hasEvent reports whether one of the files that match contains the event.
func (image storeImage) hasEvent(number int, matches func(path string) bool) bool {
	for path, content := range image {
		if matches(path) && bytes.Contains(content, fmt.Appendf(nil, eventPrefix, number)) {
			return true
		}
	}
	return false
}

// parseBlocks returns the events of a replica by their sequence, and the highest of these sequences. A record begins with
// four bytes of length, whose top bit is a flag, and eight bytes of sequence.
//
// Source: writeMsgRecord in nats-server's server/filestore.go.
func (tr *trial) parseBlocks(image storeImage) (events map[uint64]int, last uint64) {
	const headerSize = 12
	events = map[uint64]int{}
	for path, rest := range image {
		for isStreamBlock(path) && len(rest) >= headerSize {
			size := int(binary.LittleEndian.Uint32(rest) &^ (1 << 31))
			if size < headerSize || size > len(rest) {
				break
			}
			if start := bytes.Index(rest[:size], []byte(`"event `)); start >= 0 {
				sequence := binary.LittleEndian.Uint64(rest[4:])
				events[sequence] = tr.parseEvent(rest[start:size])
				last = max(last, sequence)
			}
			rest = rest[size:]
		}
	}
	return events, last
}

// restoreFile gives a file the state that it has in the image. It removes a file that didn't exist then.
func (tr *trial) restoreFile(node *testenv.NATSProcess, path string, image storeImage) {
	target := filepath.Join(node.Store(), path)
	if content, existed := image[path]; existed {
		tr.site.must(os.WriteFile(target, content, 0o600))
		return
	}
	tr.site.must(os.Remove(target))
}

// seedFile returns a generator that depends only on the seed and the file, and not on which other files exist.
func (tr *trial) seedFile(server int, path string) *rand.Rand {
	hash := fnv.New64a()
	fmt.Fprint(hash, server, raftGroup.ReplaceAllString(path, "$1"))
	return rand.New(rand.NewPCG(tr.seed, hash.Sum64()))
}

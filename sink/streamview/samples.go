package streamview

// At its start, nats-server checks only the last of a stream's files against the index. If a power cut has shortened an earlier one,
// the server counts its lost messages until somebody reads from that file. Version 2.10 can go on counting them even then.
// Source: recoverFullState and indexCacheBuf in nats-server's server/filestore.go; seen on 2.10.27, 2.11.17 and 2.15.3.

import (
	"cmp"
	"context"

	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/base/seqset"
)

// These limit the samples. A file has up to 8 MiB, so even the minimum reaches each file of several hundred large messages.
const (
	minSamples  = 64
	maxSamples  = 512
	sampleBytes = 32 << 20
)

// SampleMissing reads messages at even distances among the given sequences, and returns the runs of missing ones that it meets. It leaves
// out the sequences that are known to be missing or removable. After an error, the result has the runs that it found until then.
//
// It never risks a leaf node's link, since that would interrupt publishing at each restart of NATS.
func (s *Stream) SampleMissing(ctx context.Context, known MissingSequences, among seqset.Set) (holes seqset.Set, _ error) {
	state := known.Info.State
	messageBytes := state.Bytes/max(state.Msgs, 1) + 1
	count := min(max(sampleBytes/messageBytes, minSamples), maxSamples)
	if s.dependsOnConsumer() {
		count = minSamples
	}
	samples := among.Minus(known.Front).Minus(known.Holes).Minus(known.Removable).Sample(count)
	// ends has the last sequence of each sample's run of missing messages, or 0.
	ends := make([]uint64, len(samples))
	reads, reading := errgroup.WithContext(ctx)
	reads.SetLimit(s.parallel)
	for i, sequence := range samples {
		reads.Go(func() error {
			switch next, err := s.ProtectingLeafLink().Next(reading, sequence, AnySubject); {
			case err != nil:
				return err
			case next == nil:
				ends[i] = state.LastSeq
			case next.Sequence > sequence:
				ends[i] = next.Sequence - 1
			}
			return nil
		})
	}
	unread := reads.Wait()
	for _, end := range ends {
		if end == 0 || holes.Has(end) {
			continue
		}
		first, err := s.FindHole(ctx, end)
		if first > 0 {
			holes = holes.Union(seqset.Between(first, end))
		}
		unread = cmp.Or(unread, err)
	}
	return holes, unread
}

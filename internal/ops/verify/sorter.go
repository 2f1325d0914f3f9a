package verify

import (
	"context"
	"fmt"
	"os"

	"github.com/lanrat/extsort"
)

// sortedInMemory is how many entries need no temporary file.
const sortedInMemory = 50_000

// sorter sorts entries in bounded memory. Only add is safe for concurrent use.
type sorter struct {
	input  chan string
	output <-chan string
	result <-chan error
	ended  chan struct{} // closed once the input is no longer read
	cancel context.CancelFunc
}

// startSorter returns a sorter that the caller must close.
func startSorter(ctx context.Context) *sorter {
	ctx, cancel := context.WithCancel(ctx)
	input := make(chan string, 4096)
	sort, output, result := extsort.Strings(input, &extsort.Config{ChunkSize: sortedInMemory, NumWorkers: 1, SortedChanBuffSize: 4096, TempFilesDir: os.Getenv("TMPDIR")})
	s := &sorter{input: input, output: output, result: result, ended: make(chan struct{}), cancel: cancel}
	go func() {
		defer close(s.ended)
		sort.Sort(ctx)
	}()
	return s
}

func (s *sorter) add(e entry, rank int64) error {
	select {
	case s.input <- e.encode(rank):
		return nil
	case <-s.ended:
		return s.awaitResult()
	}
}

// drain ends the input, and visits the entries in order.
func (s *sorter) drain(visit func(entry) error) error {
	close(s.input)
	for encoded := range s.output {
		if err := visit(decodeEntry(encoded)); err != nil {
			return err
		}
	}
	return s.awaitResult()
}

func (s *sorter) awaitResult() error {
	if err := <-s.result; err != nil {
		return fmt.Errorf("sort in a temporary file: %w: set TMPDIR to a writable folder with 200 bytes per event", err)
	}
	return nil
}

func (s *sorter) close() {
	s.cancel()
	<-s.ended
	<-s.result
}

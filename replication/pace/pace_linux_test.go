package pace

import (
	"io"
	"testing"

	"outbox-relay/internal/test/testenv"
)

func TestIdleIsRareInABacklog(t *testing.T) {
	c, other := pair(t)
	idles := 0
	c.Idle = func() { idles++ }
	pass := func(size int) {
		piece := make([]byte, size)
		if _, err := other.Write(piece); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "the bytes", func() bool { return c.relief.kernel.countUnread() == size })
		if _, err := io.ReadFull(c, piece); err != nil {
			t.Fatal(err)
		}
	}
	for range readBuffer/drained + 1 {
		pass(drained)
	}
	if idles != 2 {
		t.Errorf("%d calls, want one at first and one after a full buffer", idles)
	}
	pass(1)
	if idles != 3 {
		t.Errorf("%d calls, want another at the backlog's end", idles)
	}
}

package child

import "sync"

// Log keeps what a process writes to it, and tells when there is more. The zero value is empty.
// Safe for concurrent use.
type Log struct {
	mu      sync.Mutex
	text    []byte
	changed chan struct{} // closed by the next write; nil: nobody waits for it
}

// Write implements io.Writer.
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, p...)
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
	return len(p), nil
}

// Read returns all that was written, and a channel that the next write closes.
func (l *Log) Read() (string, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	return string(l.text), l.changed
}

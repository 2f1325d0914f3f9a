package event

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"testing"
	"time"
)

// What checking and reading an event without a row takes.
func BenchmarkReadEmitted(b *testing.B) {
	p := Proof{Secret: bytes.Repeat([]byte{7}, 32)}
	prefix := EmittedPrefix(16400)
	body := fmt.Appendf(nil, "32 5 7 8 - 29\n%032d%s%s%s%s%s", 1, "order", "created", "order-42", "2026-12-24 12:00:00.123456+00", bytes.Repeat([]byte{'x'}, 200))
	signature := p.sign(prefix, 700, body)
	content := append([]byte(hex.EncodeToString(signature[:])+" "), body...)
	var e Event
	b.ReportAllocs()
	for b.Loop() {
		opened, err := p.Open(prefix, 700, time.Time{}, content)
		if err == nil {
			err = e.ReadEmitted(opened)
		}
		if err != nil {
			b.Fatal(err)
		}
	}
}

package charset

import (
	"fmt"
	"slices"
	"unicode/utf8"
)

// CanStore reports whether Postgres accepts the bytes as text from a client that sends UTF-8. An encoding without a table is assumed
// to have every character.
func (c Charset) CanStore(text []byte) bool {
	for len(text) > 0 {
		size, ok := c.nextStorable(text)
		if !ok {
			return false
		}
		text = text[size:]
	}
	return true
}

// Escape returns text for people that Postgres can store. Other characters become U+ and their number, other bytes \x and two hex digits.
func (c Charset) Escape(text string) string {
	var escaped []byte
	for rest := []byte(text); len(rest) > 0; {
		size, ok := c.nextStorable(rest)
		switch r, _ := utf8.DecodeRune(rest); {
		case ok:
			escaped = append(escaped, rest[:size]...)
		case size == 1:
			escaped = fmt.Appendf(escaped, `\x%02x`, rest[0])
		default:
			escaped = fmt.Appendf(escaped, "%U", r)
		}
		rest = rest[size:]
	}
	return string(escaped)
}

// nextStorable returns the size of the first character of UTF-8 text, and whether the encoding has it.
func (c Charset) nextStorable(text []byte) (size int, ok bool) {
	r, size := utf8.DecodeRune(text)
	switch {
	case size == 1:
		return 1, r != 0 && r != utf8.RuneError
	case c.high != nil:
		return size, r != utf8.RuneError && slices.Contains(c.high[:], r)
	case c.wide != nil:
		if _, next := utf8.DecodeRune(text[size:]); c.wide.has[string(text[:size+next])] {
			return size + next, true
		}
		return size, c.wide.has[string(text[:size])]
	}
	return size, true
}

package quote

import (
	"strings"
	"unicode/utf8"
)

// Limits of text for people, in bytes.
const (
	// MaxValue bounds a value from a row that a reason or a message quotes.
	MaxValue = 200
	// MaxReason bounds a whole reason.
	MaxReason = 2000
)

// ellipsis ends text that was cut. It is ASCII, which every database can store.
const ellipsis = "..."

// Cut returns text of at most MaxValue bytes. An id that is printed as the argument of a command must not be cut.
func Cut(text string) string { return cutTo(text, MaxValue) }

// CutReason returns text of at most MaxReason bytes. It is for a whole reason, whose values may not have been cut.
func CutReason(text string) string { return cutTo(text, MaxReason) }

// cutTo cuts between two characters.
func cutTo(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	end := limit - len(ellipsis)
	for back := 1; back < utf8.UTFMax && !utf8.RuneStart(text[end]); back++ {
		end--
	}
	return text[:end] + ellipsis
}

// Shorten cuts the middle out of a text that is longer than MaxReason. An error keeps its subject, which is at its
// beginning, and its remedy, which is at its end.
func Shorten(text string) string {
	if len(text) <= MaxReason {
		return text
	}
	const gap = " … "
	const half = (MaxReason - len(gap)) / 2
	return strings.ToValidUTF8(text[:half], "") + gap + strings.ToValidUTF8(text[len(text)-half:], "")
}

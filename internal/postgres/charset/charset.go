// Package charset converts the text of a Postgres database to UTF-8, as Postgres does for a client.
// Postgres can't skip text that does not convert: it ends the statement, or the walsender. This package
// converts the rest and reports the first defect, so that the relay can park the one event. It owns the
// tables of the encodings of one byte (tables.go, generated from what Postgres converts).
package charset

import (
	"encoding/hex"
	"fmt"
	"unicode/utf8"
)

// Charset is the encoding of a database's text. The zero value is UTF8.
type Charset struct {
	Name string // as server_encoding reports it; empty: UTF8
	// high has the characters of the bytes from 0x80 on; utf8.RuneError: the byte is none. It is nil where
	// the bytes are taken as UTF-8, and where Postgres converts.
	high *[128]rune
	wide *multibyte // see WithTable; nil without it
}

// Of returns the encoding of that name, as server_encoding reports it. A name without a table here is no
// error: see Raw.
func Of(name string) Charset { return Charset{Name: name, high: singleByte[name]} }

// Raw reports whether Postgres is to send text as it is, for this package to convert. It is false for UTF8,
// which needs no conversion, and for a multibyte encoding without its table. Text in
// SQL_ASCII has no declared encoding and is taken as UTF-8.
func (c Charset) Raw() bool { return c.high != nil || c.wide != nil || c.Name == "SQL_ASCII" }

// AppendUTF8 appends the text to dst. A byte that is no character is written as \x and two hex digits.
// defect describes the first of them, with its offset in text; empty: all was converted.
func (c Charset) AppendUTF8(dst, text []byte) (converted []byte, defect string) {
	for at := 0; at < len(text); {
		if text[at] < utf8.RuneSelf {
			dst, at = append(dst, text[at]), at+1
			continue
		}
		var size int
		var ok bool
		if dst, size, ok = c.appendCharacter(dst, text[at:]); !ok && defect == "" {
			defect = c.defect(text[at], at)
		}
		at += size
	}
	return dst, defect
}

// SizeInUTF8 returns how many bytes AppendUTF8 appends.
func (c Charset) SizeInUTF8(text []byte) (n int) {
	room := make([]byte, 0, 16)
	for len(text) > 0 {
		converted, size, _ := c.appendCharacter(room, text)
		n, text = n+len(converted), text[size:]
	}
	return n
}

// appendCharacter converts the first size bytes of text. ok is false if they are no character, and were escaped.
func (c Charset) appendCharacter(dst, text []byte) (converted []byte, size int, ok bool) {
	var r rune
	if c.wide != nil && text[0] >= utf8.RuneSelf {
		size = min(c.characterSize(text[0]), len(text))
		if character, ok := c.wide.toUTF8[string(text[:size])]; ok {
			return append(dst, character...), size, true
		}
	} else if r, size = c.decode(text); r != utf8.RuneError || size > 1 {
		return utf8.AppendRune(dst, r), size, true
	}
	for i := range size {
		dst = hex.AppendEncode(append(dst, `\x`...), text[i:i+1])
	}
	return dst, size, false
}

func (c Charset) defect(b byte, at int) string {
	if c.high == nil && c.wide == nil {
		return fmt.Sprintf("the byte 0x%02x at %d, which is not UTF-8 (the database's encoding is %s)", b, at, c.Name)
	}
	return fmt.Sprintf("the byte 0x%02x at %d, which is not a character in %s", b, at, c.Name)
}

// decode returns the first character of text, which is not empty, and how many bytes it takes;
// utf8.RuneError and 1: the byte is no character.
func (c Charset) decode(text []byte) (r rune, size int) {
	switch {
	case text[0] < utf8.RuneSelf:
		return rune(text[0]), 1
	case c.high != nil:
		return c.high[text[0]-utf8.RuneSelf], 1
	}
	return utf8.DecodeRune(text)
}

// ASCII reports whether the text has only bytes below 0x80, which are the same in every encoding of a
// Postgres server.
func ASCII[T string | []byte](text T) bool {
	for i := range len(text) {
		if text[i] >= utf8.RuneSelf {
			return false
		}
	}
	return true
}

// Text converts text that arrived unconverted (see Raw) for people to read. Defects are in it as AppendUTF8
// writes them.
func (c Charset) Text(text string) string {
	if !c.Raw() || ASCII(text) {
		return text
	}
	converted, _ := c.AppendUTF8(nil, []byte(text))
	return string(converted)
}

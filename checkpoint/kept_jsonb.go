package checkpoint

import (
	"bytes"
	"encoding/json"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"

	"outbox-relay/internal/postgres/charset"
)

// These limits for JSON values are well below those of Postgres's jsonb.
const (
	// Postgres's parser is recursive, and fails at max_stack_depth.
	maxJSONDepth = 200
	// Postgres can allocate at most 1 GiB for an array, and needs a few dozen bytes per element.
	maxJSONElements = 1 << 20
	maxJSONDigits   = 1000
)

// fitsJSONB reports whether Postgres can store value as jsonb. jsonb refuses some valid JSON: escapes of characters that the
// database's encoding lacks, numbers that are out of range, and deep nesting. Such JSON can come from outbox_emit, or from a
// json or text column.
func fitsJSONB(value []byte, text charset.Charset) bool {
	depth := 0
	elements := 0
	fits := json.Valid(value)
	for fits && len(value) > 0 {
		size := 1
		switch b := value[0]; {
		case b == '"':
			size, fits = scanString(value, text)
		case b >= '0' && b <= '9':
			size, fits = scanNumber(value)
		case b == '[' || b == '{':
			depth++
			elements++
		case b == ']' || b == '}':
			depth--
		case b == ',':
			elements++
		}
		value = value[size:]
		fits = fits && depth <= maxJSONDepth && elements <= maxJSONElements
	}
	return fits
}

// scanNumber returns the length of the number at the start of value, and whether jsonb accepts it.
func scanNumber(value []byte) (size int, fits bool) {
	size = len(value) - len(bytes.TrimLeft(value, "0123456789.eE+-"))
	exponent := bytes.IndexAny(value[:size], "eE")
	return size, size <= maxJSONDigits && (exponent < 0 || size-exponent <= len("e+999"))
}

// scanString returns the length of the valid JSON string at the start of value, and whether jsonb accepts its escapes. Source:
// pg_unicode_to_server in src/backend/utils/mb/mbutils.c.
func scanString(value []byte, text charset.Charset) (size int, fits bool) {
	for size = 1; value[size] != '"'; {
		switch {
		case value[size] != '\\':
			size++
		case value[size+1] != 'u':
			size += 2
		default:
			r, n := decodeEscape(value[size:])
			if utf16.IsSurrogate(r) || r >= utf8.RuneSelf && text.Name == "SQL_ASCII" || !text.CanStore([]byte(string(r))) {
				return size, false
			}
			size += n
		}
	}
	return size + 1, true
}

// decodeEscape decodes the valid \u escape, or the surrogate pair, with which value begins.
func decodeEscape(value []byte) (r rune, size int) {
	first, _ := strconv.ParseUint(string(value[2:6]), 16, 16)
	if bytes.HasPrefix(value[6:], []byte(`\u`)) {
		second, _ := strconv.ParseUint(string(value[8:12]), 16, 16)
		if pair := utf16.DecodeRune(rune(first), rune(second)); pair != utf8.RuneError {
			return pair, 12
		}
	}
	return rune(first), 6
}

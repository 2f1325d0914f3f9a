package provenance

import "net/url"

// EscapedText is a name or an id that may come from NATS. It is stored in ASCII, since the database's encoding may lack its characters.
type EscapedText string

// MarshalText implements encoding.TextMarshaler.
func (t EscapedText) MarshalText() ([]byte, error) { return []byte(url.PathEscape(string(t))), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *EscapedText) UnmarshalText(escaped []byte) error {
	text, err := url.PathUnescape(string(escaped))
	*t = EscapedText(text)
	return err
}

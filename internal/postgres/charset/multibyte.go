package charset

// multibyte is the table of an encoding of the EUC family, which are all of a server's multibyte encodings that convert to UTF-8.
type multibyte struct {
	toUTF8 map[string]string // by the bytes of a character; a few characters are two code points
	has    map[string]bool   // the values of toUTF8
}

// WithTable returns the multibyte encoding with a table, which has the UTF-8 text of each character that isn't ASCII.
func (c Charset) WithTable(toUTF8 map[string]string) Charset {
	c.wide = &multibyte{toUTF8: toUTF8, has: make(map[string]bool, len(toUTF8))}
	for _, text := range toUTF8 {
		c.wide.has[text] = true
	}
	return c
}

// characterSize returns the size of a multibyte character that begins with this byte. Source: src/common/wchar.c.
func (c Charset) characterSize(first byte) int {
	switch {
	case first == 0x8e && c.Name == "EUC_TW":
		return 4
	case first == 0x8f:
		return 3
	}
	return 2
}

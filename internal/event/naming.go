package event

import (
	"strings"
)

// Naming says how the relay writes the ids of a table outside of that table. An id is unique only among the rows of
// its own table, so a relay of several tables puts the table's name in front. The zero value leaves ids as they are.
type Naming struct {
	// Prefix is the table's name, quoted for SQL, and a colon: "billing"."events":
	Prefix string
	// First says that ids get the prefix only if they begin with a double quote, which would make them look like ids of
	// another table. That is so in the relay's first table, so that its messages keep their ids when another one joins it.
	First bool
}

// Applies reports whether the id gets the prefix.
func (n Naming) Applies(id []byte) bool {
	return n.Prefix != "" && (!n.First || len(id) > 0 && id[0] == '"')
}

// Name returns the id as the relay knows it.
func (n Naming) Name(id string) string {
	if n.Applies([]byte(id)) {
		return n.Prefix + id
	}
	return id
}

// CutTable splits an id that the relay knows into the prefix of its table and the id in that table. The prefix is empty if
// the id has none.
func CutTable(id string) (prefix, own string) {
	end := 0
	for _, separator := range []byte{'.', ':'} {
		if end = quotedEnd(id, end); end < 0 || end == len(id) || id[end] != separator {
			return "", id
		}
		end++
	}
	return id[:end], id[end:]
}

// TableName is a table's name as the catalog has it.
type TableName struct{ Schema, Table string }

// TableOf returns from which table the event with an id comes that the relay knows. first is the relay's first table.
func TableOf(id string, first TableName) TableName {
	prefix, _ := CutTable(id)
	if prefix == "" {
		return first
	}
	end := quotedEnd(prefix, 0)
	unquoted := func(s string) string { return strings.ReplaceAll(s[1:len(s)-1], `""`, `"`) }
	return TableName{unquoted(prefix[:end]), unquoted(prefix[end+1 : len(prefix)-1])}
}

// quotedEnd returns where the quoted identifier ends that begins at start; -1: there is none.
func quotedEnd(s string, start int) int {
	if start >= len(s) || s[start] != '"' {
		return -1
	}
	for i := start + 1; i < len(s); i++ {
		switch {
		case s[i] != '"':
		case strings.HasPrefix(s[i+1:], `"`): // a doubled quote belongs to the name
			i++
		default:
			return i + 1
		}
	}
	return -1
}

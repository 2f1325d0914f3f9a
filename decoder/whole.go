package decoder

import (
	"bytes"
	"encoding/binary"
	"strings"
)

// whole reports whether a message of any kind except Insert has exactly the layout that the protocol gives
// it, to its last byte. Messages that carry no event are checked, too. Otherwise an Insert in which one bit
// of the kind has flipped could be taken for a logical message or a type, and be skipped.
func whole(data []byte) bool {
	body := rest(data[1:])
	switch data[0] {
	case 'B': // commit LSN, time, xid
		body = body.skip(20)
	case 'C': // flags, commit LSN, end LSN, time
		body = body.skip(25)
	case 'A': // xid of the transaction, xid of the subtransaction
		body = body.skip(8)
	case 'O': // commit LSN, name
		body = body.skip(8).text()
	case 'Y': // OID, namespace, name
		body = body.skip(4).text().text()
	case 'M': // flags, LSN, prefix, content
		body = body.skip(9).text().block()
	case 'R': // OID, namespace, name, replica identity, columns
		body = body.skip(4).text().text().skip(1).columns()
	case 'U': // OID, the old row or its key if need be, the new row
		body = body.skip(4)
		if len(body) > 0 && body[0] != 'N' {
			body = body.row("KO")
		}
		body = body.row("N")
	case 'D': // OID, the old row or its key
		body = body.skip(4).row("KO")
	case 'T': // number of tables, options, their OIDs
		tables, _ := body.uint(4)
		body = body.skip(5).skip(4 * tables)
	}
	return body != nil && len(body) == 0
}

// rest is what is left of a message. nil says that the message ended too early; all methods pass that on,
// so only the end result must be checked.
type rest []byte

// skip skips n bytes.
func (r rest) skip(n uint64) rest {
	if r == nil || n > uint64(len(r)) {
		return nil
	}
	return r[n:]
}

// uint reads an unsigned number of size bytes, which is 2 or 4.
func (r rest) uint(size uint64) (uint64, rest) {
	after := r.skip(size)
	switch {
	case after == nil:
		return 0, nil
	case size == 2:
		return uint64(binary.BigEndian.Uint16(r)), after
	default:
		return uint64(binary.BigEndian.Uint32(r)), after
	}
}

// text skips a string that ends with a zero byte.
func (r rest) text() rest {
	end := bytes.IndexByte(r, 0)
	if end < 0 {
		return nil
	}
	return r[end+1:]
}

// block skips a length of 4 bytes, and the bytes that it counts.
func (r rest) block() rest {
	n, after := r.uint(4)
	return after.skip(n)
}

// columns skips the columns of a Relation: flags, name, type, type modifier.
func (r rest) columns() rest {
	n, r := r.uint(2)
	for ; n > 0 && r != nil; n-- {
		r = r.skip(1).text().skip(8)
	}
	return r
}

// row skips a row. Its first byte must be one of kinds.
func (r rest) row(kinds string) rest {
	if len(r) == 0 || strings.IndexByte(kinds, r[0]) < 0 {
		return nil
	}
	n, r := r[1:].uint(2)
	for ; n > 0 && r != nil; n-- {
		r = r.value()
	}
	return r
}

// value skips a column's value: NULL, unchanged, text or binary.
func (r rest) value() rest {
	switch {
	case len(r) == 0:
		return nil
	case r[0] == 'n' || r[0] == 'u':
		return r[1:]
	case r[0] == 't' || r[0] == 'b':
		return r[1:].block()
	}
	return nil
}

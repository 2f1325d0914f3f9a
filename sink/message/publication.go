package message

import "strconv"

const (
	headerLine   = "NATS/1.0\r\n"
	sequenceName = "Nats-Expected-Last-Sequence: "
	longest      = len("18446744073709551615") // digits of a sequence
)

// AppendPublish appends the message that was built last, in the form that the server reads: HPUB, the
// headers, the payload. The server stores the message only if sequence is the stream's last one, and
// answers on reply.
func (b *Builder) AppendPublish(dst, reply []byte, sequence uint64) []byte {
	var text [longest]byte
	return Publication{
		Subject:    b.subject,
		Reply:      reply,
		FirstName:  sequenceName,
		FirstValue: strconv.AppendUint(text[:0], sequence, 10),
		Headers:    b.headers,
		Payload:    b.event.Payload,
	}.AppendTo(dst)
}

// Publication is one copy of a message. Its first header, which can differ between copies, stands apart.
type Publication struct {
	Subject, Reply               []byte
	FirstName                    string // with its colon and space
	FirstValue, Headers, Payload []byte
}

// AppendTo appends the copy as an HPUB command.
func (p Publication) AppendTo(dst []byte) []byte {
	headers := len(headerLine) + len(p.FirstName) + len(p.FirstValue) + len("\r\n") + len(p.Headers) + len("\r\n")
	dst = append(dst, "HPUB "...)
	dst = append(dst, p.Subject...)
	dst = append(dst, ' ')
	dst = append(dst, p.Reply...)
	dst = append(dst, ' ')
	dst = strconv.AppendInt(dst, int64(headers), 10)
	dst = append(dst, ' ')
	dst = strconv.AppendInt(dst, int64(headers+len(p.Payload)), 10)
	dst = append(dst, "\r\n"+headerLine...)
	dst = append(dst, p.FirstName...)
	dst = append(dst, p.FirstValue...)
	dst = append(dst, "\r\n"...)
	dst = append(dst, p.Headers...)
	dst = append(dst, "\r\n"...)
	dst = append(dst, p.Payload...)
	return append(dst, "\r\n"...)
}

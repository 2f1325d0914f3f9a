package message

// This file handles the headers that have a special meaning to client libraries. For those of the server, see header.IsReserved.

import (
	"bytes"
	"fmt"
	"mime"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event/header"
)

// isStatus reports whether this header can make clients mistake an event for a control message. nats.go does so only if the
// payload is empty.
//
// Source: checkMsg in nats.go's jetstream/message.go, and is_status_msg in nats.py's js/client.py.
func isStatus(name string, value []byte) bool {
	return name == "Status" && len(bytes.Trim(value, " \t")) > 0
}

// attributeName matches a valid name of a CloudEvents attribute. It is applied to a lower-case header name without the prefix "ce-".
var attributeName = regexp.MustCompile(`^[a-z0-9]+$`)

// findClientProblem returns why some clients would drop a message with this header, or an empty string if no problem is known.
// Source: the CloudEvents specification 1.0, "Context Attributes".
func (b *Builder) findClientProblem(name string, value []byte) string {
	attribute, isAttribute := strings.CutPrefix(strings.ToLower(name), "ce-")
	switch {
	case isStatus(name, value):
		return "nats.py takes the event for a control message"
	case !b.config.CloudEvents:
	case isAttribute && (!attributeName.MatchString(attribute) || attribute == "data"):
		return "the name of a CloudEvents attribute has only letters and digits, and isn't data"
	case isAttribute && attribute == "dataschema":
		if uri, err := url.Parse(string(percent(nil, value))); err != nil || !uri.IsAbs() {
			return "CloudEvents requires an absolute URI"
		}
	case isAttribute && attribute == "datacontenttype":
		return findTypeProblem(percent(nil, compactType(value)))
	case strings.EqualFold(name, contentTypeHeader):
		return findTypeProblem(value)
	}
	return ""
}

// beyondASCII is the warning for a header value with non-ASCII characters. The event is published anyway, since such characters
// are normal in application data. The client bugs that the text describes were seen with nats.java 2.26 and nats.py 2.14.
const beyondASCII = "at a character outside ASCII, nats.java stops reading its connection, and nats.py drops all headers"

var notASCII = regexp.MustCompile(`[^[:ascii:]]+`)

// encodeOrWarn returns the value to send for a header other than a CloudEvents attribute.
//
// If EncodeHeaders is off, the value stays unchanged, and non-ASCII characters cause a warning. If it is on, a value with "%"
// or non-ASCII characters is percent-encoded. Headers such as baggage must stay parsable, so only their non-ASCII characters
// are encoded.
func (b *Builder) encodeOrWarn(name string, value []byte) []byte {
	switch isASCII := header.IsASCII(value); {
	case !b.config.EncodeHeaders && !isASCII:
		b.unreadable = fmt.Sprintf("%q: %s", quote.Cut(name), beyondASCII)
	case !b.config.EncodeHeaders:
	case slices.Contains([]string{"baggage", "tracestate", contentTypeHeader}, strings.ToLower(name)):
		return notASCII.ReplaceAllFunc(value, func(run []byte) []byte { return percent(nil, run) })
	case !isASCII, bytes.ContainsRune(value, '%'):
		return percent(nil, value)
	}
	return value
}

func findTypeProblem(value []byte) string {
	if _, _, err := mime.ParseMediaType(string(value)); err != nil {
		return "CloudEvents requires a media type, such as text/plain"
	}
	return ""
}

// The payload's media type is sent in two headers. The CloudEvents binding for NATS specifies ce-datacontenttype, but its SDKs
// and plain consumers read content-type, in lower case.
const (
	contentTypeHeader    = "content-type"
	contentTypeAttribute = "ce-datacontenttype"
)

// declaredType is the media type that a row declares in its own headers.
type declaredType struct {
	// value is nil if the row declares no type.
	value []byte
	// hasHeader is true if the row sets content-type, and hasAttribute if it sets ce-datacontenttype. Only lower-case names count.
	hasHeader, hasAttribute bool
}

// note remembers the media type if this header declares one, and returns the value to send.
func (d *declaredType) note(name string, value []byte) []byte {
	switch {
	case strings.EqualFold(name, contentTypeHeader):
		d.value = value
		d.hasHeader = d.hasHeader || name == contentTypeHeader
	case strings.EqualFold(name, contentTypeAttribute):
		d.value = value
		d.hasAttribute = d.hasAttribute || name == contentTypeAttribute
		return compactType(value)
	}
	return value
}

// compactType removes the space after each semicolon of a media type, as in "text/plain; charset=utf-8". In the header
// ce-datacontenttype, a space would be sent as %20, which the CloudEvents SDKs don't decode.
func compactType(value []byte) []byte { return bytes.ReplaceAll(value, []byte("; "), []byte(";")) }

// addContentType adds the headers content-type and ce-datacontenttype. It skips a header that the row already sets.
func (b *Builder) addContentType() {
	var header, attribute []byte
	if b.declared.value == nil {
		header = b.contentType()
		attribute = header
	} else {
		header = b.declared.value
		attribute = compactType(b.declared.value)
		// Omit ce-datacontenttype if its value would need percent-encoding, since the CloudEvents SDKs refuse an encoded media
		// type. Setting hasAttribute keeps the header from being added below.
		b.declared.hasAttribute = b.declared.hasAttribute || !bytes.Equal(attribute, percent(nil, attribute))
	}
	if !b.declared.hasHeader {
		b.plain(contentTypeHeader, header)
	}
	if !b.declared.hasAttribute {
		b.plain(contentTypeAttribute, attribute)
	}
}

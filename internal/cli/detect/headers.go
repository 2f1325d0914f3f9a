package detect

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/config"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/header"
	"outbox-relay/internal/postgres"
	sinkmessage "outbox-relay/sink/message"
)

const (
	headersVariable    = "OUTBOX_HEADER_COLUMNS"
	unreadableVariable = "OUTBOX_ON_UNREADABLE_HEADER"
)

// class is a kind of column that consumers need next to the payload.
type class struct {
	names  vocabulary
	reason string // why it becomes a header
}

var (
	traceClass    = &class{traceNames, "it links the event to a trace"}
	metadataClass = &class{metadataNames, "it holds the event's metadata"}
)

var classes = []*class{traceClass, {tenantNames, "it names the event's tenant"}, {correlationNames, "it relates the event to a request or to other events"},
	{contentTypeNames, "it names the payload's format"}, {versionNames, "it holds a version, which consumers may need"},
	{slices.Concat(routingNames, listenerNames, topicNames), "it says where the event comes from or is to go"}, metadataClass,
	{slices.Concat(idNames, aggregateIDNames, aggregateTypeNames, eventTypeNames[:2]), "it holds an id or a type of the event"}}

// Source: https://www.w3.org/TR/trace-context/#traceparent-header
const traceparent = `[[:xdigit:]]{2}-[[:xdigit:]]{32}-[[:xdigit:]]{16}-[[:xdigit:]]{2}`

var (
	isTraceparent  = regexp.MustCompile(`^` + traceparent + `$`)
	hasTraceparent = regexp.MustCompile(traceparent + `|` + hex.EncodeToString([]byte("traceparent")))
)

// classOf returns the class that a column's name or values show; nil if they show none.
func classOf(c *column) *class {
	if c.hasOnly(isTraceparent) {
		return traceClass
	}
	if i := slices.IndexFunc(classes, func(class *class) bool { return class.names.has(c.Name) }); i >= 0 {
		return classes[i]
	}
	if c.hasOnly(hasTraceparent) && !payloadNames.has(c.Name) {
		return metadataClass
	}
	return nil
}

// chooseHeaders decides on each column that has no role: it becomes a header, or its line says why it isn't sent.
func (s *survey) chooseHeaders(context.Context) error {
	if given := s.user.Given(headersVariable); given != "" {
		s.takeGivenHeaders(given)
		return nil
	}
	list := s.learnHeaders()
	for _, h := range list {
		if !h.isConstant() {
			s.use(h.column, describeHeader(h.name), s.proposal.PredecessorName()+" sends it in the same way")
		}
	}
	s.noteConstants(list)
	var others []*column
	for _, c := range s.unused() {
		switch class := classOf(c); {
		case list.has(c), s.uses[c].Role != "" && !s.isUsed(c):
		case s.isSentAsHeaders(c) && c.checkAsHeader(header.Members) != nil:
			s.uses[c] = Use{Role: notSent, Reason: "the poller sends it, but its members as headers would get rows parked: " + c.checkAsHeader(header.Members).Error()}
		case class != nil && c.Type != "xml" && !c.isBookkeeping() && !progressNames.has(c.Name) && (!s.isShownByPairs(c) || list.takesSafely(c)):
			s.addHeader(&list, c, class.reason)
		case s.isUsed(c), s.dismiss(c):
		case s.isShownByPairs(c):
			s.uses[c] = Use{Role: notSent, Reason: "it is no header or member of " + s.proposal.PredecessorName() + "'s messages"}
		default:
			others = append(others, c)
		}
	}
	var declined []*column
	for _, c := range others {
		answer := s.ask(Question{Variable: headersVariable, Text: "Shall " + c.SQL + " be sent as a header: yes or no?", Safe: "no", Optional: true}, nil)
		if answer == "yes" {
			s.addHeader(&list, c, "as you answered")
		} else {
			declined = append(declined, c)
		}
	}
	for _, c := range declined {
		with := append(slices.Clone(list), listedHeader{column: c, name: list.chooseName(c)})
		s.uses[c] = Use{Role: notSent, Reason: "do consumers need it? To send it: " + headersVariable + "=" + quote.Shell(with.String())}
	}
	if len(declined) > 0 {
		s.warn("consumers don't get %s. If they need such a column, add it to %s", listColumns(declined), headersVariable)
	}
	if len(list) > 0 {
		s.set(headersVariable, list.String(), "consumers get these columns as headers; if a value can be outside ASCII, see "+unreadableVariable+"=encode")
	}
	return nil
}

// isShownByPairs reports whether a paired row has a value in the column. The comparison then shows whether consumers miss it.
func (s *survey) isShownByPairs(c *column) bool {
	return slices.ContainsFunc(s.pairs, func(m *message) bool { return m.row[c] != "" })
}

// takesSafely reports whether the column's headers would neither get a sampled row parked, nor trouble a client.
func (l headerList) takesSafely(c *column) bool {
	return c.checkAsHeader(l.chooseName(c)) == nil && !slices.ContainsFunc(c.samples, beyondASCII.MatchString)
}

// beyondASCII matches such a character, also as an escape of JSON.
var beyondASCII = regexp.MustCompile(`[^[:ascii:]]|\\u(00[89a-fA-F]|0[^0]|[^0])`)

// offerEncoding asks whether to encode header values, if a sampled one isn't ASCII. The safe answer leaves them as a poller has sent them.
func (s *survey) offerEncoding(context.Context) error {
	found := filter(s.table.Columns, func(c *column) bool {
		return strings.Contains(s.uses[c].Role, "header") && slices.ContainsFunc(c.samples, beyondASCII.MatchString)
	})
	if len(found) == 0 || s.user.Given(unreadableVariable) != "" {
		return nil
	}
	const harm = "have characters outside ASCII, at which nats.java stops reading, and nats.py drops all headers"
	question := Question{Variable: unreadableVariable, Safe: "publish", Optional: true,
		Text: "Headers from " + listColumns(found) + " " + harm + ". Shall the relay percent-encode them, or send them as they are: encode or publish?"}
	if s.ask(question, nil) == "encode" {
		s.set(unreadableVariable, "encode", "as you answered: consumers percent-decode the values of headers")
	} else {
		s.warn("headers from %s %s. To percent-encode them, set %s=encode", listColumns(found), harm, unreadableVariable)
	}
	return nil
}

func (s *survey) takeGivenHeaders(given string) {
	if given != None {
		s.set(headersVariable, given, "as you set it")
		list, _ := config.ParseColumnList(given) // init reports a fault when it loads the configuration
		for _, h := range list.Columns {
			if c := s.table.findColumn(postgres.Quote(h.Column)); c != nil {
				s.use(c, describeHeader(h.Name), "as you set it")
			}
		}
	}
	for _, c := range s.table.Columns {
		if s.uses[c].Role == "" && !s.dismiss(c) {
			s.uses[c] = Use{Role: notSent, Reason: headersVariable + " doesn't list it"}
		}
	}
}

// dismiss gives a column its line if it says nothing about the event, and reports whether it did.
func (s *survey) dismiss(c *column) bool {
	var reason string
	switch body := s.columnOf(payloadVariable); {
	case body != nil && body.isFromRecipe() && payloadNames.has(c.Name):
		reason = body.SQL + " is the body instead"
	case expiryNames.has(c.Name):
		reason = "an expiry, which the relay neither obeys nor writes"
	case dueNames.has(c.Name) && !attemptNames.has(c.Name):
		reason = "it is named like a due time, but isn't the one"
		s.warn("the relay doesn't wait for the time in %s. If it should, name the column in %s", c.SQL, dueVariable)
	case c.isBookkeeping() || givenUpNames.has(c.Name) || progressNames.has(c.Name):
		reason = "a poller's bookkeeping"
	default:
		return false
	}
	s.uses[c] = Use{Role: notSent, Reason: reason}
	return true
}

// addHeader sends a column's members, or its whole value if a member would get its row parked. It leaves out a column for which both would.
func (s *survey) addHeader(list *headerList, c *column, reason string) {
	name := list.chooseName(c)
	if name == header.Members && c.checkAsHeader(name) != nil {
		s.warn("consumers get %s whole, as one header, since its members as headers would get rows parked: %s", c.SQL, c.checkAsHeader(name))
		name = plainName(c)
	}
	if err := c.checkAsHeader(name); err != nil {
		s.warn("%s isn't sent as a header, since a row would be parked: %s", c.SQL, err)
		if !s.isUsed(c) {
			s.uses[c] = Use{Role: notSent, Reason: "some of its values can't be a header's"}
		}
		return
	}
	*list = append(*list, listedHeader{column: c, name: name})
	s.use(c, describeHeader(name), reason)
}

func describeHeader(name string) string {
	if name == header.Members {
		return "a header for each member"
	}
	return "a header named " + name
}

// headerList is the value of OUTBOX_HEADER_COLUMNS or OUTBOX_PAYLOAD_COLUMNS.
type headerList []listedHeader

type listedHeader struct {
	column  *column // nil for a constant
	name    string
	literal string // of a constant, as the list has it
}

func (h listedHeader) isConstant() bool { return h.column == nil }

func (l headerList) has(c *column) bool {
	return slices.ContainsFunc(l, func(h listedHeader) bool { return h.column == c })
}

func (l headerList) String() string {
	items := make([]string, len(l))
	for i, h := range l {
		switch {
		case h.isConstant():
			items[i] = h.literal + ":" + h.name
		case h.name == h.column.Name:
			items[i] = h.column.SQL
		default:
			items[i] = h.column.SQL + ":" + h.name
		}
	}
	return strings.Join(items, ",")
}

var (
	standardNames = words(`traceparent`, `tracestate`, `baggage`)
	mediaType     = regexp.MustCompile(`^[\w.+-]+/[\w.+-]+(; ?[\w-]+=[\w-]+)*$`)
	notInNames    = regexp.MustCompile(`\W`)
)

// chooseName returns the name by which tracers and SDKs know the column's value, if no other header has it, and otherwise the column's.
func (l headerList) chooseName(c *column) string {
	var name string
	switch class := classOf(c); {
	case c.hasOnly(isTraceparent):
		name = "traceparent"
	case standardNames.has(c.Name) && !c.holdsJSON():
		name = separators.Replace(strings.ToLower(c.Name))
	case contentTypeNames.has(c.Name) && c.hasOnly(mediaType):
		name = "content-type"
	case class == metadataClass && c.is(kindJSON, kindBytes, kindText),
		class == traceClass && (c.is(kindJSON, kindBytes) || c.holdsJSON() || metadataNames.has(c.Name) && c.is(kindText)):
		return header.Members
	}
	if name == "" || slices.ContainsFunc(l, func(h listedHeader) bool { return strings.EqualFold(h.name, name) }) {
		return plainName(c)
	}
	return name
}

// plainName returns the column's name, as far as a header can have it. Clients take a message with the header Status for a control message.
func plainName(c *column) string {
	if strings.EqualFold(c.Name, "status") {
		return "row_status"
	}
	return notInNames.ReplaceAllString(c.Name, "_")
}

func (c *column) checkAsHeader(name string) error {
	return c.checkSamples(event.Columns{Extra: []string{c.Name}, HeaderColumns: []event.HeaderColumn{{Column: c.Name, Name: name}}, Types: map[string]string{c.Name: c.Type}})
}

// checkSamples returns why a row would be parked if the column were the only header column, or else the column headers.
func (c *column) checkSamples(columns event.Columns) error {
	for i, value := range c.samples {
		if utf8.RuneCountInString(value) >= sampleCharacters {
			return errors.New("a value is too long for headers")
		}
		e := &event.Event{ID: []byte(cmp.Or(c.sampledRows[i][c.id], "1")), Headers: []byte(value)}
		if columns.Extra != nil {
			e.Extra = [][]byte{e.Headers}
			e.Headers = nil
		}
		if _, err := sinkmessage.Preview(sinkmessage.Config{Columns: columns, CloudEvents: true}, e); err != nil {
			return err
		}
	}
	return nil
}

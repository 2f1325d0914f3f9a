package e2e

import (
	"bytes"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgproto3"

	"outbox-relay/internal/test/testenv"
)

// injection is an answer that the relay gets instead of Postgres's own.
type injection struct {
	// application is the application_name whose statement fails. If it is empty, a message of the walsender is replaced.
	application string
	// text is a part of that statement or message.
	text   string
	answer pgproto3.BackendMessage
	// times is how many more matches are replaced.
	times int
}

const (
	recorderName = "outbox-relay recorder"
	forever      = 1 << 30
)

// injectedError looks like an error of Postgres's allocator, which is how a value that is too large fails.
func injectedError(code string) *pgproto3.ErrorResponse {
	return &pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: code, Message: "injected error", File: "mcxt.c"}
}

// injector is a proxy that carries out one injection at a time.
type injector struct {
	b       *bundle
	mu      sync.Mutex
	current injection
}

// useInjector leads the connections of b's relays and commands through an injector.
func (b *bundle) useInjector() *injector {
	in := &injector{b: b}
	b.env["OUTBOX_POSTGRES_URL"] = testenv.WireProxy(b, b.env["OUTBOX_POSTGRES_URL"], in.prepareLink)
	return in
}

func (in *injector) inject(next injection) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.current = next
}

// awaitInjected waits until the injection is used up, and fails if the relay ends before.
func (in *injector) awaitInjected(r *testenv.Relay) {
	in.b.Helper()
	testenv.Eventually(in.b, "the injection", func() bool {
		if !r.Running() {
			in.b.Fatal("the relay has ended")
		}
		in.mu.Lock()
		defer in.mu.Unlock()
		return in.current.times == 0
	})
}

// takeAnswer returns the answer that replaces a statement's or a message, or nil.
func (in *injector) takeAnswer(application, text string) pgproto3.BackendMessage {
	in.mu.Lock()
	defer in.mu.Unlock()
	c := &in.current
	if c.times == 0 || c.application != application || !strings.Contains(text, c.text) {
		return nil
	}
	c.times--
	return c.answer
}

// prepareLink lets a statement really fail in Postgres, by naming one that doesn't exist, and then replaces that error.
func (in *injector) prepareLink(link *testenv.WireLink) {
	const missing = "no_such_statement"
	statements := map[string]string{}
	answers := make(chan pgproto3.BackendMessage, 1024)
	link.ToServer = func(m testenv.WireMessage) []testenv.WireMessage {
		fields := strings.SplitN(string(m.Body), "\x00", 3)
		var sql string
		var failing pgproto3.Message
		switch m.Kind {
		case 'P':
			statements[fields[0]] = fields[1]
		case 'B':
			sql = statements[fields[1]]
			failing = &pgproto3.Bind{PreparedStatement: missing}
		case 'Q':
			sql = fields[0]
			failing = &pgproto3.Query{String: "execute " + missing}
		}
		if failing == nil {
			return []testenv.WireMessage{m}
		}
		if answer := in.takeAnswer(link.Parameters["application_name"], sql); answer != nil {
			answers <- answer
			m = testenv.ToWire(failing)
		}
		return []testenv.WireMessage{m}
	}
	link.ToClient = func(m testenv.WireMessage) []testenv.WireMessage {
		switch {
		case m.Kind == 'E' && bytes.Contains(m.Body, []byte(missing)):
			m = testenv.ToWire(<-answers)
		case m.Kind == 'd' && m.Body[0] == 'w':
			if answer := in.takeAnswer("", string(m.Body[25:])); answer != nil {
				link.LoseServer()
				return []testenv.WireMessage{testenv.ToWire(answer), testenv.ToWire(&pgproto3.ReadyForQuery{TxStatus: 'I'})}
			}
		}
		return []testenv.WireMessage{m}
	}
}

package whole

import (
	"context"
	"fmt"
	"regexp"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"
)

// catalog has the answers of a real Postgres to whatever a history doesn't change: the types of every statement, and
// the rows of those that ask for settings, or for how the tables are made. Each question is asked once. The server is
// asked from outside of the bubble in which a history runs, so no virtual time passes meanwhile.
type catalog struct {
	questions chan question // both channels are made outside of the bubble
	answers   chan reply
	mu        sync.Mutex // held while a question is asked; guards the fields below
	known     map[string]reply
	made      map[string]statement // by its SQL
}

// statement is how a statement is made, and who answers it.
type statement struct {
	*pgconn.StatementDescription
	answer func(*statementCall) [][]any // the model; nil: a real Postgres
}

type question struct {
	sql     string
	params  [][]byte // nil: how is the statement made?
	formats []int16  // of the parameters
	results []int16  // formats of the results
}

type reply struct {
	statement *pgconn.StatementDescription
	rows      [][][]byte
	err       error
}

// newCatalog returns a catalog that asks over the connection, until ctx ends.
func newCatalog(ctx context.Context, conn *pgconn.PgConn) *catalog {
	c := &catalog{questions: make(chan question), answers: make(chan reply), known: map[string]reply{}, made: map[string]statement{}}
	go func() {
		for {
			select {
			case <-ctx.Done():
				return
			case q := <-c.questions:
				c.answers <- ask(ctx, conn, q)
			}
		}
	}()
	return c
}

func ask(ctx context.Context, conn *pgconn.PgConn, q question) (a reply) {
	if q.params == nil {
		a.statement, a.err = conn.Prepare(ctx, "", q.sql, nil)
		return a
	}
	result := conn.ExecParams(ctx, q.sql, q.params, nil, q.formats, q.results).Read()
	return reply{rows: result.Rows, err: result.Err}
}

// ask returns the answer to a question. mu is held.
func (c *catalog) ask(q question) reply {
	key := fmt.Sprintf("%s %t %q %v", q.sql, q.params == nil, q.params, q.results) // preparing is a question, too
	if a, ok := c.known[key]; ok {
		return a
	}
	c.questions <- q
	a := <-c.answers
	if a.err != nil {
		panic(fmt.Sprintf("Postgres refuses %s: %v", q.sql, a.err))
	}
	c.known[key] = a
	return a
}

// transactionControl matches statements that must not reach the real Postgres. All histories share its session, and each
// statement runs there only once, so a transaction could stay open.
var transactionControl = regexp.MustCompile(`^(begin|commit|rollback|savepoint|release)\b`)

// statement returns how a statement is made, and who answers it.
func (c *catalog) statement(sql string) statement {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, ok := c.made[sql]
	if !ok {
		s = statement{c.ask(question{sql: sql}).statement, modelOf(sql)}
		if transactionControl.MatchString(sql) {
			s.answer = none
		}
		c.made[sql] = s
	}
	return s
}

// rows returns what a statement returns.
func (c *catalog) rows(sql string, params [][]byte, formats, results []int16) [][][]byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ask(question{sql: sql, params: append([][]byte{}, params...), formats: formats, results: results}).rows
}

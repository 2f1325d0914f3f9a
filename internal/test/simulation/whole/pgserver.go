package whole

import (
	"bufio"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// pgClient is a connection to the model of a Postgres server, which has the world's database.
type pgClient struct {
	*servers
	conn       *conn
	wire       *pgproto3.Backend
	statements map[string]string // SQL by name
	bound      pgproto3.Bind     // the statement to be executed, with its parameters
	executes   bool              // mu is held for the statements up to the next Sync: they are one transaction
	repeatable bool              // a transaction is open in which all statements have one snapshot
	snapshot   []row             // that one; nil: it is still to be taken
}

// servePostgres serves a connection until that ends.
func (s *servers) servePostgres(c *conn) {
	// What a client has written at once is read at once, and so a transaction comes whole or not at all.
	p := &pgClient{servers: s, conn: c, wire: pgproto3.NewBackend(bufio.NewReaderSize(c, 1<<16), c), statements: map[string]string{}}
	defer c.Close()
	if _, err := p.wire.ReceiveStartupMessage(); err != nil {
		return
	}
	c.greeted.Store(true)
	p.wire.Send(&pgproto3.AuthenticationOk{})
	for name, value := range map[string]string{"server_version": "18.0", "server_encoding": "UTF8", "client_encoding": "UTF8", "standard_conforming_strings": "on"} {
		p.wire.Send(&pgproto3.ParameterStatus{Name: name, Value: value})
	}
	p.wire.Send(&pgproto3.BackendKeyData{SecretKey: []byte{0, 0, 0, 0}})
	p.ready()
	for p.executes || p.wire.Flush() == nil { // a transaction is carried out although its client has gone
		message, err := p.wire.Receive()
		if _, terminate := message.(*pgproto3.Terminate); err != nil || terminate {
			return
		}
		if query, ok := message.(*pgproto3.Query); ok && strings.HasPrefix(query.String, "START_REPLICATION") {
			p.stream()
			continue
		}
		p.handle(message)
	}
}

func (p *pgClient) ready() { p.wire.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'}) }

// handle answers a message of the client.
func (p *pgClient) handle(message pgproto3.FrontendMessage) {
	switch m := message.(type) {
	case *pgproto3.Query:
		p.query(m.String)
		p.ready()
	case *pgproto3.Parse:
		p.statements[m.Name] = originalName(m.Query)
		p.wire.Send(&pgproto3.ParseComplete{})
	case *pgproto3.Describe:
		p.describe(m)
	case *pgproto3.Bind:
		p.bound = *m
		p.wire.Send(&pgproto3.BindComplete{})
	case *pgproto3.Execute:
		if !p.executes {
			p.pause()
			p.lock()
			p.executes = true
		}
		for _, row := range p.execute(p.statements[p.bound.PreparedStatement]) {
			p.wire.Send(&pgproto3.DataRow{Values: row})
		}
		p.wire.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")})
	case *pgproto3.Close:
		p.wire.Send(&pgproto3.CloseComplete{})
	case *pgproto3.Sync:
		if p.executes {
			p.mu.Unlock()
			p.executes = false
			p.pause() // meanwhile the database continues
		}
		p.ready()
	}
}

// describe sends the types of a statement's parameters and results, or only the latter, with their formats, once it
// is bound.
func (p *pgClient) describe(m *pgproto3.Describe) {
	name := m.Name
	if m.ObjectType == 'P' {
		name = p.bound.PreparedStatement
	}
	statement := p.catalog.statement(p.statements[name])
	if m.ObjectType == 'S' {
		p.wire.Send(&pgproto3.ParameterDescription{ParameterOIDs: statement.ParamOIDs})
	}
	if len(statement.Fields) == 0 {
		p.wire.Send(&pgproto3.NoData{})
		return
	}
	p.wire.Send(&pgproto3.RowDescription{Fields: fields(statement.Fields, p.bound.ResultFormatCodes, m.ObjectType == 'P')})
}

func fields(of []pgconn.FieldDescription, formats []int16, bound bool) (described []pgproto3.FieldDescription) {
	for i, f := range of {
		d := pgproto3.FieldDescription{Name: []byte(f.Name), DataTypeOID: f.DataTypeOID, DataTypeSize: f.DataTypeSize, TypeModifier: f.TypeModifier}
		if bound {
			d.Format = formatOf(formats, i)
		}
		described = append(described, d)
	}
	return described
}

// formatOf returns the format of a value: there is one for all, or one for each, or all are text.
func formatOf(formats []int16, i int) int16 {
	switch len(formats) {
	case 0:
		return pgproto3.TextFormat
	case 1:
		return formats[0]
	}
	return formats[i]
}

// query answers a command of the replication protocol, or a statement whose results nobody reads.
func (p *pgClient) query(sql string) {
	p.pause()
	command, _, _ := strings.Cut(sql, " ")
	switch {
	case sql == "IDENTIFY_SYSTEM":
		p.row([]string{"systemid", "timeline", "xlogpos", "dbname"}, system, "1", p.walEnd(), p.database)
	case strings.HasPrefix(sql, "select pg_catalog.pg_backend_pid(),"):
		p.row([]string{"pid", "now", "search_path"}, "0", "0", "pg_catalog")
	case sql == "select pg_catalog.pg_postmaster_start_time()":
		p.row([]string{"started"}, p.started)
	case strings.HasPrefix(sql, "begin isolation level repeatable read"):
		p.repeatable = true
	case strings.HasPrefix(sql, "set transaction snapshot"):
		p.lock()
		p.snapshot = append([]row{}, p.tables.exported...)
		p.mu.Unlock()
	case command == "CREATE_REPLICATION_SLOT":
		point := p.createSlot()
		if point == 0 {
			p.fail("42710", "replication slot already exists")
			return
		}
		p.row([]string{"slot_name", "consistent_point", "snapshot_name", "output_plugin"}, relaySlot, point.String(), "snapshot", "pgoutput")
	}
	p.wire.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")})
}

func (p *pgClient) fail(code, text string) {
	p.wire.Send(&pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: code, Message: text})
}

// row sends a row of text.
func (p *pgClient) row(names []string, values ...string) {
	var described []pgproto3.FieldDescription
	var row [][]byte
	for i, name := range names {
		described = append(described, pgproto3.FieldDescription{Name: []byte(name), DataTypeOID: 25, DataTypeSize: -1, TypeModifier: -1})
		row = append(row, []byte(values[i]))
	}
	p.wire.Send(&pgproto3.RowDescription{Fields: described})
	p.wire.Send(&pgproto3.DataRow{Values: row})
}

// execute returns the rows of the bound statement: those of the model where it knows the statement, and otherwise
// those of a real Postgres. mu is held.
func (p *pgClient) execute(sql string) [][][]byte {
	statement := p.catalog.statement(sql)
	if statement.answer == nil {
		return p.askCatalog(sql)
	}
	s := &statementCall{pgClient: p, sql: sql, types: statement.StatementDescription}
	return s.encode(statement.answer(s))
}

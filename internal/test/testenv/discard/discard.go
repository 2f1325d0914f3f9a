// Package discard is the best reader of a slot that is known: it leaves the walsender
// undisturbed, as the relay does, and only counts events. What others read is compared
// with it, and with it what a walsender costs is measured, as the walsender waits for
// nobody else. Linux only: CPU times come from /proc.
package discard

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/replication/pace"
)

// Reading is a slot, and how it is to be read.
type Reading struct {
	URL, Slot   string
	Publication string
	Options     []string          // of pgoutput; nil: those of the relay
	Parameters  map[string]string // of the session
	Events      int               // after which it ends
	Pace        Pace
}

// Pace is how a connection is read.
type Pace int

const (
	Undisturbed Pace = iota // as the relay does it
	Waiting                 // whatever comes, at once
	Pausing                 // what comes within pileUp, by a receive buffer that grows
)

const (
	pileUp  = 400 * time.Microsecond
	oneRead = 1 << 20 // bytes
)

// pausing pauses before each read.
type pausing struct{ io.Reader }

func (p pausing) Read(b []byte) (int, error) {
	pace.Nap(pileUp)
	return p.Reader.Read(b)
}

// dial makes a connection that is read at that pace.
func (p Pace) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, network, address)
	if err == nil && p == Undisturbed {
		conn = pace.NewConn(conn)
	}
	return conn, err
}

// frontend reads what comes on a connection; w writes to it.
func (p Pace) frontend(r io.Reader, w io.Writer) *pgproto3.Frontend {
	switch p {
	case Waiting:
		r = bufio.NewReaderSize(r, oneRead)
	case Pausing:
		r = bufio.NewReaderSize(pausing{r}, oneRead)
	}
	return pgproto3.NewFrontend(r, w)
}

// options are those of the relay.
var options = []string{"proto_version '1'", "messages 'true'"}

// Figures are what a reading took.
type Figures struct {
	Wait      time.Duration // from the start of replication to the first event
	Took      time.Duration // from the first event to the last
	Walsender time.Duration // of CPU, from its start to the last event
	Memory    int64         // of the walsender alone (RssAnon) at the first event, in bytes
	Bytes     int64         // of the messages
}

// Read reads until it has so many events.
func Read(ctx context.Context, r Reading) (f Figures, err error) {
	conn, err := r.Start(ctx)
	if err != nil {
		return f, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	began := time.Now()
	stop := context.AfterFunc(ctx, func() { _ = conn.Conn().Close() })
	defer stop()
	var first time.Time
	for left := r.Events; left > 0; {
		data, err := receive(conn.Frontend())
		if err != nil {
			return f, err
		}
		f.Bytes += int64(len(data))
		if !isEvent(data) {
			continue
		}
		if left--; first.IsZero() {
			first = time.Now()
			if f.Memory, err = machine.Private.Of(int(conn.PID())); err != nil {
				return f, err
			}
		}
	}
	f.Wait, f.Took = first.Sub(began), time.Since(first)
	f.Walsender, err = machine.ProcessCPU(int(conn.PID()))
	return f, err
}

// receive returns the next CopyData, or nothing for what says nothing.
func receive(frontend *pgproto3.Frontend) ([]byte, error) {
	msg, err := frontend.Receive()
	if err != nil {
		return nil, err
	}
	switch msg := msg.(type) {
	case *pgproto3.CopyData:
		return msg.Data, nil
	case *pgproto3.ErrorResponse:
		return nil, pgconn.ErrorResponseToPgError(msg)
	case *pgproto3.ParameterStatus:
		return nil, nil
	default:
		return nil, fmt.Errorf("unexpected %T", msg)
	}
}

// isEvent reports whether a CopyData is XLogData, whose head has 25 bytes, with an
// insert of pgoutput, or a logical message: an event without a row.
func isEvent(data []byte) bool {
	if len(data) <= 25 || data[0] != pglogrepl.XLogDataByteID {
		return false
	}
	return data[25] == 'I' || data[25] == 'M' && bytes.HasPrefix(data[35:], []byte("outbox_event:"))
}

// Start connects, and starts replication.
func (r Reading) Start(ctx context.Context) (*pgconn.PgConn, error) {
	config, err := pgconn.ParseConfig(r.URL)
	if err != nil {
		return nil, err
	}
	config.RuntimeParams["replication"] = "database"
	config.RuntimeParams["wal_sender_timeout"] = "0"
	maps.Copy(config.RuntimeParams, r.Parameters)
	config.DialFunc, config.BuildFrontend = r.Pace.dial, r.Pace.frontend
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	plugin := r.Options
	if plugin == nil {
		plugin = options
	}
	err = pglogrepl.StartReplication(ctx, conn, r.Slot, 0, pglogrepl.StartReplicationOptions{
		Mode:       pglogrepl.LogicalReplication,
		PluginArgs: append([]string{"publication_names '" + r.Publication + "'"}, plugin...),
	})
	if err != nil {
		return nil, errors.Join(err, conn.Close(context.WithoutCancel(ctx)))
	}
	return conn, nil
}

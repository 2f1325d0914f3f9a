package streamview

// This file finds out whether the user may publish events. It sends nothing that a subscriber of the events gets.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/base/quote"
	"outbox-relay/sink/route"
)

const (
	// UserInfoSubject is where the server answers with the permissions of the user who asks.
	UserInfoSubject = "$SYS.REQ.USER.INFO"
	// TraceDestHeader names the subject on which the server reports the route of a message.
	TraceDestHeader = "Nats-Trace-Dest"
	// TestToken is in the subject of a traced message, and in that of its report.
	TestToken = "outbox_relay_doctor"

	// userInfoLimit is how long the server may take to answer, after it has read the request.
	userInfoLimit = 3 * time.Second
)

// ErrUnchecked says that the permission to publish could not be checked.
var ErrUnchecked = errors.New("the permission to publish is unknown")

// SendFunc sends a request, and returns the subscription to its answers, which the caller ends. If the server has refused
// the request, the error is a *Denial.
type SendFunc func(context.Context, *nats.Msg) (*nats.Subscription, error)

// Denial says that the user may not publish on a subject, or on any subject of a pattern.
type Denial struct {
	Subject string
	// TestSubject is set if the server has only denied a traced message on this similar subject.
	TestSubject string
}

func (d *Denial) Error() string {
	if d.TestSubject != "" {
		return fmt.Sprintf("NATS denies publishing on subjects like %s (tried on %s; grant %s for an exact check)",
			quote.Cut(d.Subject), quote.Cut(d.TestSubject), UserInfoSubject)
	}
	return "NATS denies publishing on " + quote.Cut(d.Subject)
}

// RowSubject is a subject that rows have, with its route.ShapeOf.
type RowSubject struct{ Subject, Shape string }

// CheckPublish checks that the user may publish the events, and returns what it has found allowed, in words. Every event's
// subject matches one of the patterns, if there are any. It calls readRows only if the patterns don't decide.
// The error is a *Denial or ErrUnchecked, unless the connection fails.
func (s *Stream) CheckPublish(ctx context.Context, patterns []string, readRows func() []RowSubject) (allowed string, err error) {
	permissions, err := s.readPermissions(ctx)
	if err == nil {
		return judgePermissions(permissions, patterns, readRows)
	}
	allowed, traceErr := s.traceSubjects(ctx, patterns, readRows)
	if errors.Is(traceErr, ErrUnchecked) {
		return "", fmt.Errorf("%w, and %s", traceErr, err.Error())
	}
	return allowed, traceErr
}

// readPermissions asks the connection's server. A hub can answer too, with the permissions of the leaf node.
//
// Source: userInfoReq in nats-server's server/events.go.
func (s *Stream) readPermissions(ctx context.Context) (route.Permissions, error) {
	replies, err := s.send(ctx, &nats.Msg{Subject: UserInfoSubject})
	if denial, ok := errors.AsType[*Denial](err); ok && denial.Subject == UserInfoSubject {
		return route.Permissions{}, errors.New("the user may not read its permissions (grant it " + UserInfoSubject + ")")
	}
	if err != nil {
		return route.Permissions{}, err
	}
	defer func() { _ = replies.Unsubscribe() }()
	ctx, cancel := context.WithTimeout(ctx, userInfoLimit)
	defer cancel()
	for {
		reply, err := replies.NextMsgWithContext(ctx)
		if err != nil {
			return route.Permissions{}, fmt.Errorf("the server doesn't answer %s: %w", UserInfoSubject, err)
		}
		var answer struct {
			Server struct{ ID string }
			Data   *struct {
				Permissions struct{ Publish route.Permissions }
			}
		}
		if json.Unmarshal(reply.Data, &answer) == nil && answer.Data != nil && answer.Server.ID == s.conn.ConnectedServerId() {
			return answer.Data.Permissions.Publish, nil
		}
	}
}

// judgePermissions is CheckPublish for a user whose permissions are known. A user needs only the subjects that events have.
func judgePermissions(permissions route.Permissions, patterns []string, readRows func() []RowSubject) (allowed string, err error) {
	if len(patterns) == 0 {
		patterns = []string{AnySubject}
	}
	listed := quote.Cut(strings.Join(patterns, ", "))
	if holdsForAll(patterns, permissions.AllowsAll) {
		return "on " + listed, nil
	}
	rows := readRows()
	for _, row := range rows {
		if permissions.DeniesAll(row.Subject) {
			return "", &Denial{Subject: row.Subject}
		}
	}
	switch {
	case holdsForAll(patterns, permissions.DeniesAll):
		return "", &Denial{Subject: patterns[0]}
	case len(rows) == 0:
		return "", fmt.Errorf("%w: the user may publish on only a part of %s, and no row shows the subjects", ErrUnchecked, listed)
	}
	return "on the subjects of pending and recent rows, but not on all of " + listed, nil
}

func holdsForAll(patterns []string, holds func(string) bool) bool {
	return !slices.ContainsFunc(patterns, func(pattern string) bool { return !holds(pattern) })
}

// traceSubjects is CheckPublish by a traced message for each shape of the rows' subjects or, without rows, for each pattern.
func (s *Stream) traceSubjects(ctx context.Context, patterns []string, readRows func() []RowSubject) (allowed string, err error) {
	rows := readRows()
	if len(rows) == 0 {
		for _, pattern := range patterns {
			rows = append(rows, RowSubject{Subject: pattern, Shape: pattern})
		}
	}
	var traced []string
	var untried string
	for _, row := range rows {
		if route.IsLiteral(row.Shape) {
			untried = "; not tried on " + quote.Cut(row.Shape)
			continue
		}
		if slices.Contains(traced, row.Shape) {
			continue
		}
		if err := s.traceShape(ctx, row); err != nil {
			return "", err
		}
		traced = append(traced, row.Shape)
	}
	if len(traced) == 0 {
		return "", fmt.Errorf("%w: no subject has a variable part for a test", ErrUnchecked)
	}
	return "on " + quote.Cut(strings.Join(traced, ", ")) + ", by a trace that reaches no subscriber" + untried, nil
}

// traceShape sends a message that the server checks, and neither delivers nor forwards to a server that would. Later versions
// also require that the user may publish on the subject of the report.
//
// The client can reconnect to an older server at any time. So no event has the subject, and every stream refuses the message.
//
// Source: initMsgTrace in nats-server's server/msgtrace.go, and deliverMsg in server/client.go.
func (s *Stream) traceShape(ctx context.Context, row RowSubject) error {
	if version := s.conn.ConnectedServerVersion(); !canTrace(version) {
		return fmt.Errorf("%w: NATS %s can't trace a message", ErrUnchecked, version)
	}
	subject := strings.NewReplacer("*", TestToken, ">", TestToken).Replace(row.Shape)
	replies, err := s.send(ctx, &nats.Msg{Subject: subject, Header: nats.Header{
		"Nats-Trace-Only":             {"true"},
		TraceDestHeader:               {s.conn.NewInbox() + "." + TestToken},
		"Nats-Expected-Stream":        {route.AnyStream},
		"Nats-Expected-Last-Sequence": {strconv.FormatUint(1<<62, 10)},
		"Outbox-Doctor":               {"probe"},
	}})
	denial, isDenied := errors.AsType[*Denial](err)
	switch {
	case isDenied && denial.Subject == subject:
		return &Denial{Subject: row.Subject, TestSubject: subject}
	case isDenied:
		return fmt.Errorf("%w: NATS denies tracing a message", ErrUnchecked)
	case err != nil:
		return err
	}
	return replies.Unsubscribe()
}

// canTrace reports whether a server of this version knows Nats-Trace-Only. The previews of 2.11.0 may not.
func canTrace(version string) bool {
	var major, minor int
	_, err := fmt.Sscanf(version, "%d.%d", &major, &minor)
	return err == nil && (major > 2 || major == 2 && minor >= 11) && !strings.HasPrefix(version, "2.11.0-")
}

// CheckPermissions is CheckPublish without the traces.
func (s *Stream) CheckPermissions(ctx context.Context, patterns []string, readRows func() []RowSubject) (allowed string, err error) {
	permissions, err := s.readPermissions(ctx)
	if err != nil {
		return "", fmt.Errorf("%w: %s", ErrUnchecked, err.Error())
	}
	return judgePermissions(permissions, patterns, readRows)
}

package compat

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// survey uses one binary on real servers, and collects an entry for each part of its interface.
type survey struct {
	t       *testing.T
	binary  string
	env     map[string]string
	db      *pgx.Conn
	offered map[string]bool
}

// surveyBinary returns the entries that a binary offers.
func surveyBinary(t *testing.T, binary string) map[string]bool {
	// The metric slot_safe_wal_bytes exists only with a limit.
	url := testenv.Database(t, testenv.OwnPostgres(t, map[string]string{"max_slot_wal_keep_size": "10GB"}))
	db, err := pgx.Connect(t.Context(), url)
	requireNoError(t, err)
	defer func() { requireNoError(t, db.Close(context.Background())) }()
	s := &survey{t: t, binary: binary, db: db, offered: map[string]bool{}, env: map[string]string{
		"OUTBOX_POSTGRES_URL": url,
		"OUTBOX_NATS_URL":     testenv.NATS(t, testenv.NATSOptions{}).URL(),
		"OUTBOX_HTTP_ADDR":    fmt.Sprintf("127.0.0.1:%d", testenv.FreePort(t)),
		"OUTBOX_HTTP_TOKEN":   "the-token-of-this-test",
		"OUTBOX_HTTP_DEBUG":   "true",
		"GOMEMLIMIT":          "100MiB", // causes a warning, so that the log of /api/status has an entry
	}}
	s.collectHelp()
	s.collectExitCodes("before migrate", "run", "doctor", "healthcheck", "unknown", "status --unknown", "retry", "park", "drop", "replay",
		"-h", "-help", "--help", "version", "migrate -print")
	s.runCommand("migrate")
	s.collectFunctions()
	s.collectDefaultRelay()
	// One release introduced both this variable and several tables.
	if s.offered["variable OUTBOX_MESSAGE_ID"] {
		s.collectRelayWithOptions()
	}
	s.collectHeaders()
	return s.offered
}

// collectDefaultRelay surveys a relay that has published, parked and replayed an event.
func (s *survey) collectDefaultRelay() {
	relay := s.startRelay()
	s.publishEvents()
	s.runCommand("replay", "--event-type", "placed", "--yes")
	s.awaitResponse("/metrics", "outbox_relay_events_replayed_total 1")
	s.awaitResponse("/api/status", `"history":[{`)
	// The relay finds the parked row in the background. Older releases have no list of problems.
	testenv.Eventually(s.t, "the parked row among the problems", func() bool {
		status := s.sendRequest(http.MethodGet, "/api/status", "").body
		return !strings.Contains(status, `"problems":`) || strings.Contains(status, `"kind":"parked"`)
	})
	// It also counts the rows in the background.
	testenv.Eventually(s.t, "the count of the rows", func() bool {
		return !strings.Contains(s.sendRequest(http.MethodGet, "/api/status", "").body, `"rows":null`)
	})
	s.collectMetrics()
	s.collectRoutes()
	s.collectDoctor()
	s.collectExitCodes("while relaying", "healthcheck", "status -json", "status --json=true")
	s.collectJSON("status", s.runCommand("status", "--json"))
	s.addEntry("exit %d at SIGTERM", relay.Terminate())

	// status shows the replay's batch only if it is unfinished.
	s.execSQL(`update outbox_relay_batches set ids = '{a}', done = 0`)
	s.collectJSON("status", s.runCommand("status", "--json"))
	s.execSQL(`delete from outbox_relay_batches`)
}

// collectRelayWithOptions surveys the settings that bring additional metrics and headers.
func (s *survey) collectRelayWithOptions() {
	s.env["OUTBOX_MESSAGE_ID"] = "Outbox-Id"
	s.env["OUTBOX_TABLE"] = "public.events,public.more_events"
	s.runCommand("migrate")
	relay := s.startRelay()
	defer relay.Kill()
	s.publishEvents()
	s.collectMetrics()
}

var (
	helpCommand  = regexp.MustCompile(`^  outbox-relay \[?([a-z-]+)`)
	helpFlag     = regexp.MustCompile(`--[a-z-]+`)
	helpVariable = regexp.MustCompile(`^ {0,2}(OUTBOX_\w+)(?: +(\S+)  +\S)?`)
)

// collectHelp adds the commands, their flags, and the variables with their defaults.
func (s *survey) collectHelp() {
	command := ""
	// The manual page has all that an older release has in its help.
	text := s.runCommand("help")
	if !strings.Contains(text, "OUTBOX_SLOT") {
		text = strings.NewReplacer(`\-`, "-", `\e`, `\`).Replace(s.runCommand("help", "--man"))
	}
	for line := range strings.Lines(text) {
		if match := helpVariable.FindStringSubmatch(line); match != nil {
			s.addEntry("variable %s", match[1])
			if match[2] != "" && match[2] != "required" {
				s.addEntry("default %s=%s", match[1], match[2])
			}
			continue
		}
		if match := helpCommand.FindStringSubmatch(line); match != nil {
			command = match[1]
			s.addEntry("command %s", command)
		}
		for _, flag := range helpFlag.FindAllString(line, -1) {
			s.addEntry("flag %s %s", command, flag)
		}
	}
}

func (s *survey) collectExitCodes(situation string, commandLines ...string) {
	for _, line := range commandLines {
		code := testenv.StartBinary(s.t, s.binary, s.env, strings.Fields(line)...).Wait(time.Minute)
		s.addEntry("exit %d %s: %s", code, situation, line)
	}
}

func (s *survey) collectFunctions() {
	var signatures []string
	requireNoError(s.t, s.db.QueryRow(s.t.Context(), `
		select array_agg(format('%s(%s) returns %s', proname, pg_get_function_arguments(oid), pg_get_function_result(oid)))
		from pg_proc where pronamespace = 'public'::regnamespace
		and not exists (select from pg_depend where objid = pg_proc.oid and deptype = 'e')`).Scan(&signatures))
	for _, signature := range signatures {
		s.addEntry("function %s", signature)
	}
}

var (
	metricType   = regexp.MustCompile(`(?m)^# TYPE (outbox_relay_\w+ \w+)`)
	metricSample = regexp.MustCompile(`(?m)^(outbox_relay_\w+)\{(.*)\}`)
	metricLabel  = regexp.MustCompile(`(\w+)="([^"]*)"`)
)

// collectMetrics adds each metric with its type and labels, and the values of labels that are enumerations.
func (s *survey) collectMetrics() {
	text := s.awaitResponse("/metrics", "outbox_relay_slot_lag_seconds")
	for _, match := range metricType.FindAllStringSubmatch(text, -1) {
		s.addEntry("metric %s", match[1])
	}
	for _, sample := range metricSample.FindAllStringSubmatch(text, -1) {
		for _, label := range metricLabel.FindAllStringSubmatch(sample[2], -1) {
			switch name := label[1]; name {
			case "state", "status", "reason":
				s.addEntry("label %s %s=%s", sample[1], name, label[2])
			default:
				s.addEntry("label %s %s", sample[1], name)
			}
		}
	}
}

// collectRoutes adds each route with its status, its media type and the fields of its JSON.
func (s *survey) collectRoutes() {
	for _, path := range []string{"/", "/healthz", "/readyz", "/metrics", "/api/status", "/api/parked",
		"/debug/pprof/", "/debug/pprof/symbol", "/debug/pprof/profile?seconds=1", "/debug/pprof/trace?seconds=0.01"} {
		response := s.sendRequest(http.MethodGet, path, "")
		if response.status == http.StatusNotFound {
			continue
		}
		s.addEntry("route GET %s %d %s", path, response.status, response.mediaType)
		if response.mediaType == "application/json" {
			s.collectJSON(path, response.body)
		}
	}
	for _, body := range []string{`{}`, `{"ids":["unknown"]}`, `{"all":true}`} {
		response := s.sendRequest(http.MethodPost, "/api/retry", body)
		s.addEntry("route POST /api/retry %s %d", body, response.status)
		s.collectJSON("/api/retry", response.body)
	}
	s.awaitOutcomes()
}

// collectDoctor adds the fields of the doctor's report and the names of its checks.
func (s *survey) collectDoctor() {
	doctor := testenv.StartBinary(s.t, s.binary, s.env, "doctor", "--json")
	doctor.Wait(time.Minute)
	// If the doctor finds a fault, an error message follows the report.
	var text json.RawMessage
	requireNoError(s.t, json.NewDecoder(strings.NewReader(doctor.Logs())).Decode(&text))
	s.collectJSON("doctor", string(text))
	var report struct {
		Checks []struct{ Group, Name string }
	}
	requireNoError(s.t, json.Unmarshal(text, &report))
	for _, check := range report.Checks {
		s.addEntry("check %s %s", check.Group, check.Name)
	}
}

// collectJSON adds the path of each field in a JSON document.
func (s *survey) collectJSON(source, text string) {
	var document any
	requireNoError(s.t, json.Unmarshal([]byte(text), &document))
	s.collectFields(source+" ", document)
}

func (s *survey) collectFields(path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for name, field := range value {
			s.addEntry("json %s.%s", path, name)
			s.collectFields(path+"."+name, field)
		}
	case []any:
		for _, element := range value {
			s.collectFields(path+"[]", element)
		}
	}
}

// collectHeaders adds the header names of all messages in the stream.
func (s *survey) collectHeaders() {
	conn, err := nats.Connect(s.env["OUTBOX_NATS_URL"])
	requireNoError(s.t, err)
	defer conn.Close()
	js, err := jetstream.New(conn)
	requireNoError(s.t, err)
	stream, err := js.Stream(s.t.Context(), "EVENTS")
	requireNoError(s.t, err)
	for i := range stream.CachedInfo().State.LastSeq {
		message, err := stream.GetMsg(s.t.Context(), i+1)
		requireNoError(s.t, err)
		// NATS adds these headers when a message is read.
		for _, name := range []string{jetstream.StreamHeader, jetstream.SequenceHeader, jetstream.SubjectHeader, jetstream.TimeStampHeaer} {
			message.Header.Del(name)
		}
		for name := range message.Header {
			s.addEntry("header %s", name)
		}
	}
}

func (s *survey) addEntry(format string, args ...any) { s.offered[fmt.Sprintf(format, args...)] = true }

// runCommand returns the output of a command that must succeed.
func (s *survey) runCommand(args ...string) string {
	s.t.Helper()
	process := testenv.StartBinary(s.t, s.binary, s.env, args...)
	if code := process.Wait(time.Minute); code != 0 {
		s.t.Fatalf("%q exits with %d", args, code)
	}
	return process.Logs()
}

func (s *survey) startRelay() *testenv.Relay {
	relay := testenv.StartBinary(s.t, s.binary, s.env)
	relay.WaitLog("msg=streaming")
	return relay
}

// publishEvents inserts an event that is parked, and one that is published. The aggregate type of the
// second is too long for a subject, so it gets a header of its own.
func (s *survey) publishEvents() {
	s.execSQL(`insert into events (aggregate_type, aggregate_id, event_type, payload, headers) values
		('order', '1', 'parked', '{}', '{"ce-id": "reserved"}'),
		(repeat('a', 300), '2', 'placed', '{}', '{"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}')`)
	s.awaitOutcomes()
}

func (s *survey) execSQL(sql string) {
	s.t.Helper()
	_, err := s.db.Exec(s.t.Context(), sql)
	requireNoError(s.t, err)
}

func (s *survey) awaitOutcomes() {
	s.t.Helper()
	testenv.Eventually(s.t, "the outcomes of all rows", func() (done bool) {
		requireNoError(s.t, s.db.QueryRow(s.t.Context(), `select not exists (select from events where status = 'pending')`).Scan(&done))
		return done
	})
}

// awaitResponse returns the first body of a route that contains the text.
func (s *survey) awaitResponse(path, text string) (body string) {
	s.t.Helper()
	testenv.Eventually(s.t, text+" in "+path, func() bool {
		body = s.sendRequest(http.MethodGet, path, "").body
		return strings.Contains(body, text)
	})
	return body
}

type httpResponse struct {
	status          int
	mediaType, body string
}

func (s *survey) sendRequest(method, path, body string) httpResponse {
	s.t.Helper()
	request, err := http.NewRequestWithContext(s.t.Context(), method, "http://"+s.env["OUTBOX_HTTP_ADDR"]+path, strings.NewReader(body))
	requireNoError(s.t, err)
	request.Close = true
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Authorization", "Bearer "+s.env["OUTBOX_HTTP_TOKEN"])
	response, err := http.DefaultClient.Do(request)
	requireNoError(s.t, err)
	text, err := io.ReadAll(response.Body)
	requireNoError(s.t, errors.Join(err, response.Body.Close()))
	mediaType, _, _ := strings.Cut(response.Header.Get("Content-Type"), ";")
	return httpResponse{response.StatusCode, mediaType, string(text)}
}

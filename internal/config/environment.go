package config

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"

	"outbox-relay/internal/base/smallfile"

	"github.com/kelseyhightower/envconfig"
)

// environment is what envconfig fills. All fields are texts, since envconfig stops at the first value that
// it can't convert, and prints it. The names of the variables come from the fields by split_words. The
// envconfig tag is not used: envconfig would also read the name that it gives without the prefix, and
// NATS_URL, LOG_LEVEL or SOURCE may belong to another program.
//
// The other tags:
//   - needed: the variable, or the one for its file, must be set.
//   - default: the value of a variable that is not set, or empty.
//   - empty: an empty value means this, and not the default.
//   - desc: the meaning in `outbox-relay help variables`.
//   - group: the heading there, also of the variables that follow. main: it is among those that most users set.
type environment struct {
	PostgresURL           text `group:"Postgres" main:"true" split_words:"true" needed:"true" desc:"URL or DSN of the database; several hosts allowed"`
	PostgresURLFile       text `split_words:"true" desc:"file that contains the URL, read again at each reconnect"`
	Table                 text `split_words:"true" default:"public.events" desc:"the outbox table, or a comma-separated list; all but the first may contain * as a wildcard"`
	TableLayout           text `split_words:"true" default:"managed" desc:"managed (migrate creates the table or adds columns), or as-is (the table stays unchanged, and only named columns are used)"`
	Schema                text `split_words:"true" desc:"with as-is: schema of the relay's own objects, if it isn't outbox_relay"`
	ColumnID              text `split_words:"true" desc:"name of the id column, if it isn't id (with as-is: the primary key)"`
	ColumnAggregateType   text `split_words:"true" desc:"name of the aggregate type column, if it isn't aggregate_type"`
	ColumnAggregateID     text `split_words:"true" desc:"name of the aggregate id column, if it isn't aggregate_id"`
	ColumnEventType       text `split_words:"true" desc:"name of the event type column, if it isn't event_type"`
	ColumnPayload         text `split_words:"true" desc:"name of the payload column, if it isn't payload"`
	ColumnHeaders         text `split_words:"true" desc:"name of the headers column, if it isn't headers"`
	ColumnCreatedAt       text `split_words:"true" desc:"name of the created_at column, if it isn't created_at"`
	ColumnDueAt           text `split_words:"true" desc:"name of a column with the time before which a row isn't published; needs OUTBOX_FOLLOW=rows"`
	ColumnOrder           text `split_words:"true" desc:"with as-is: column by which rows from the table are published, such as a sequence next to a uuid"`
	HeaderColumns         text `split_words:"true" desc:"comma-separated columns that become headers: column, column:name, or column:* for each key of its JSON object; 'text':name is a constant"`
	TimeZone              text `split_words:"true" default:"UTC" desc:"zone of the table's columns of type timestamp, such as Europe/Berlin"`
	PayloadColumns        text `split_words:"true" desc:"with as-is: comma-separated columns that make a JSON object, in place of a payload column: column, or column:name; 'text':name and 2:name are constants"`
	ColumnPublishedAt     text `split_words:"true" desc:"with as-is: column for the time of publishing; without a status column, NULL is pending"`
	ColumnStatus          text `split_words:"true" desc:"with as-is: column that shows whether a row is published"`
	StatusPending         text `split_words:"true" desc:"comma-separated values of that column for a pending row; NULL is pending, too"`
	StatusPublished       text `split_words:"true" desc:"its values for a published row; the relay writes the first"`
	StatusFailed          text `split_words:"true" desc:"its values for a parked row, if it has any; the relay writes the first"`
	StatusIgnored         text `split_words:"true" desc:"its values for a row that is no event, such as a cancelled one"`
	Slot                  text `split_words:"true" default:"outbox_relay" desc:"replication slot; the first run creates it"`
	Publication           text `split_words:"true" default:"outbox_relay" desc:"publication; migrate creates it"`
	NatsURL               text `group:"NATS" main:"true" split_words:"true" default:"nats://127.0.0.1:4222" desc:"comma-separated NATS servers"`
	NatsCreds             text `split_words:"true" desc:"path of a NATS credentials file"`
	NatsCA                text `split_words:"true" desc:"path of the CA certificates to trust"`
	NatsCert              text `split_words:"true" desc:"path of the client certificate"`
	NatsKey               text `split_words:"true" desc:"path of the client certificate's key"`
	NatsNkey              text `split_words:"true" desc:"seed of a NATS user nkey"`
	NatsNkeyFile          text `split_words:"true" desc:"file that contains the seed, read again at each reconnect"`
	NatsUser              text `split_words:"true" desc:"NATS user"`
	NatsPassword          text `split_words:"true" desc:"password of the NATS user"`
	NatsPasswordFile      text `split_words:"true" desc:"file that contains the password, read again at each reconnect"`
	NatsToken             text `split_words:"true" desc:"NATS token"`
	NatsTokenFile         text `split_words:"true" desc:"file that contains the token, read again at each reconnect"`
	NatsTLSFirst          text `split_words:"true" default:"false" desc:"do the TLS handshake before the server sends INFO"`
	NatsDomain            text `split_words:"true" desc:"JetStream domain"`
	NatsInboxPrefix       text `split_words:"true" default:"_INBOX_outbox" desc:"prefix of reply subjects, for restricted accounts"`
	Stream                text `group:"Stream" main:"true" split_words:"true" default:"EVENTS" desc:"name of the stream"`
	StreamMode            text `split_words:"true" default:"own" desc:"own: one stream that only this relay publishes to; any: whichever streams have the subjects, which others may share"`
	OnNoConsumer          text `split_words:"true" default:"wait" desc:"with OUTBOX_STREAM_MODE=any, for an event that no consumer of a stream with interest retention wants: wait for one, or publish, and the stream drops it"`
	StreamCreate          text `split_words:"true" default:"true" desc:"create the stream if it is missing"`
	StreamSubjects        text `split_words:"true" desc:"comma-separated subjects of the stream, if the subject is a column; unset: those of the existing stream"`
	StreamExclusive       text `split_words:"true" default:"false" desc:"only the relay publishes to the stream: send at full speed even if it has other subjects"`
	StreamReplicas        text `split_words:"true" desc:"replicas, 1 to 5; unset: 3, or 1 if NATS can't keep 3, as on a single server; used at creation only"`
	StreamMaxAge          text `split_words:"true" default:"0" desc:"age limit of messages, such as 30d; 0: none; used at creation only"`
	StreamMaxBytes        text `split_words:"true" default:"0" desc:"size limit, such as 10GiB; the relay waits while the stream is full; 0: none; used at creation only"`
	StreamDuplicateWindow text `split_words:"true" default:"2m" desc:"duplicate window; used at creation only"`
	Subject               text `group:"Messages" main:"true" split_words:"true" default:"events.{aggregate_type}.{event_type}" desc:"subject; tokens after the first can be a column's value: {column}; {column>} alone is the column verbatim"`
	Headers               text `split_words:"true" default:"cloudevents" desc:"headers of each message: cloudevents or minimal"`
	MessageID             text `split_words:"true" default:"Nats-Msg-Id" desc:"header for the event's id: Nats-Msg-Id, or Outbox-Id, which JetStream doesn't check for duplicates"`
	Source                text `split_words:"true" default:"/{database}/{slot}" desc:"the CloudEvents source; can contain {database}, {slot}, {schema} and {table}; the first two keep their values from the first start"`
	AfterPublish          text `group:"Publishing" main:"true" split_words:"true" default:"mark" desc:"what happens to a row after publishing: mark (set its status to published), delete, or keep (leave it unchanged)"`
	Follow                text `split_words:"true" default:"inserts" desc:"what an event is: inserts (a pending row as it was inserted), or rows (a row that is pending and due, as it was committed)"`
	PublishPending        text `split_words:"true" default:"false" desc:"the first start with OUTBOX_FOLLOW=rows publishes pending rows that the slot doesn't deliver, and doesn't stop"`
	Retention             text `split_words:"true" default:"0" desc:"remove rows published longer ago than this, such as 7d; 0: off"`
	OnReject              text `split_words:"true" default:"park" desc:"what to do with an event that JetStream can never accept: park it and continue, or halt"`
	OnUnreadableHeader    text `split_words:"true" default:"publish" desc:"for a header that only some clients can read: publish, park, or encode non-ASCII values"`
	RetryAttempts         text `split_words:"true" default:"0" desc:"how many times to retry a parked event once it can be published, at most 100; 0: off"`
	RetryBackoff          text `split_words:"true" default:"1m" desc:"delay before the first retry, doubled for each one after it; at least 1s"`
	Backfill              text `split_words:"true" default:"true" desc:"publish rows that were pending before the slot was created"`
	MaxInflight           text `split_words:"true" default:"8192" desc:"maximum number of unacknowledged messages, 1 to 65536"`
	MaxInflightBytes      text `split_words:"true" default:"64MiB" desc:"maximum size of all unacknowledged messages, at least 1MiB"`
	ConfirmDelay          text `split_words:"true" default:"0" desc:"how long to wait after recording events before confirming their LSN to the slot; set it above the NATS servers' sync_interval to protect events that have no row against a power cut"`
	HTTPAddr              text `group:"HTTP, log and stopping" split_words:"true" default:"127.0.0.1:8080" empty:"off" desc:"address of the status page, metrics and health checks; empty: off"`
	HTTPToken             text `split_words:"true" desc:"token required for changes on the status page; unset: read-only"`
	HTTPTokenFile         text `split_words:"true" desc:"file that contains the token, read again at each use"`
	HTTPDebug             text `split_words:"true" default:"false" desc:"serve profiles under /debug/pprof/"`
	LogLevel              text `split_words:"true" default:"info" desc:"debug, info, warn or error"`
	LogFormat             text `split_words:"true" default:"text" desc:"text or json"`
	ShutdownGrace         text `split_words:"true" default:"10s" desc:"time allowed for a clean stop; up to three quarters of it is spent waiting for acks"`
	OnFatal               text `split_words:"true" default:"exit" desc:"what to do at a fatal error: exit, or wait (stay up and try again; for a sidecar)"`
	EnvFile               text `main:"true" split_words:"true" desc:"file with the other variables, read if no --env-file is given"`
}

// text is a value as it was given, with what is needed to judge and name it. Its Decode never fails.
// envconfig sets value, and environment.name the others.
type text struct {
	name      string // of the variable, with the prefix
	value     string // empty: not given
	mandatory bool   // an empty value is a fault
}

// Decode implements envconfig.Decoder.
func (t *text) Decode(value string) error {
	t.value = value
	return nil
}

func (t text) given() bool { return t.value != "" }

// name gives each text the name of its variable and what its tags say, and returns the table of variables.
func (e *environment) name() []Variable {
	variables, fields := describe()
	for i, field := range fields {
		t := reflect.ValueOf(e).Elem().FieldByIndex(field.Index).Addr().Interface().(*text)
		t.name = variables[i].Name
		t.mandatory = field.Tag.Get("needed") != ""
		if fallback := field.Tag.Get("default"); fallback != "" && strings.TrimSpace(t.value) == "" && field.Tag.Get("empty") == "" {
			t.value = fallback
		}
	}
	return variables
}

// describe lists the variables and, at the same index, their fields. envconfig itself is asked for the
// names, by its template for usage texts, so that those in help and in faults are those that it reads.
func describe() ([]Variable, []reflect.StructField) {
	var names strings.Builder
	const format = `{{range .}}{{.Name}} {{.Key}} {{end}}`
	if err := envconfig.Usagef(prefix, new(environment), &names, format); err != nil {
		panic("config: " + err.Error()) // the format above is wrong
	}
	var variables []Variable
	var fields []reflect.StructField
	group, words := "", strings.Fields(names.String())
	for i := 0; i+1 < len(words); i += 2 {
		field, _ := reflect.TypeFor[environment]().FieldByName(words[i])
		group = cmp.Or(field.Tag.Get("group"), group)
		v := Variable{Name: words[i+1], Default: field.Tag.Get("default"), Meaning: field.Tag.Get("desc"),
			Group: group, Main: field.Tag.Get("main") != ""}
		if field.Tag.Get("needed") != "" {
			v.Default = "required"
		}
		variables, fields = append(variables, v), append(fields, field)
	}
	return variables, fields
}

// faults collects what is wrong. Parsers return errors; only read and the checks add them here, with the
// name of the variable.
type faults []error

// add adds a fault. What the format makes is to be read after the variable's name, and ends with what to
// do.
func (f *faults) add(variable, format string, args ...any) {
	*f = append(*f, &Fault{Variable: variable, Problem: fmt.Sprintf(format, args...)})
}

// read parses a text, without the white space around it. The error of parse is to be read after the
// variable's name. A value that is empty or has a fault is the zero value of T.
func read[T any](f *faults, t text, parse func(string) (T, error)) T {
	var none T
	value := strings.TrimSpace(t.value)
	if value == "" {
		return none
	}
	v, err := parse(value)
	if err != nil {
		f.add(t.name, "%s", err)
		return none
	}
	return v
}

// readPath checks that the file can be read and is not empty, and returns its path. A fault does not print
// the path: whoever takes the variable for that of the secret has put the secret itself there.
func readPath(f *faults, t text) string {
	if !t.given() {
		return ""
	}
	content, err := smallfile.Read(t.value)
	switch {
	case err != nil:
		f.add(t.name, "names a file that cannot be read: %s", reason(err))
	case len(content) == 0:
		f.add(t.name, "names an empty file")
	}
	return t.value
}

// list joins one or more names for a sentence: "a", "a or b", "a, b or c".
func list(names []string) string {
	if len(names) == 1 {
		return names[0]
	}
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " or " + names[last]
}

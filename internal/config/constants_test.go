package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/binding"
)

func TestPayloadWithConstants(t *testing.T) {
	for list, want := range map[string]string{
		`'1.0':specversion,a,2:n,b:data,-0.50e3:x`: `{"specversion":"1.0","a":"a","n":2,"data":"b","x":-0.50e3}`,
		` 'it''s, "a":\' : q , '':empty , a`:       `{"q":"it's, \"a\":\\","empty":"","a":"a"}`,
		"a,'é\n':b,'é\n':c":                        `{"a":"a","b":"é\u000a","c":"é\u000a"}`,
		// These lists have no constant.
		`true,null:n,"2":two,"'x'"`: `{"true":"true","n":"null","two":"2","'x'":"'x'"}`,
		`a:it's,b:o'clock,c:1:2`:    `{"it's":"a","o'clock":"b","1:2":"c"}`,
	} {
		cfg := load(t, map[string]string{"TABLE_LAYOUT": "as-is", "AFTER_PUBLISH": "keep", "PAYLOAD_COLUMNS": list})
		var e event.Event
		bound := binding.New(cfg.Relay.Table.Columns, &e)
		for _, field := range bound.Fields {
			*field.Value = []byte(field.Name)
		}
		bound.Finish()
		equal(t, list, string(e.Payload), want)
	}
}

func TestFaultsOfConstants(t *testing.T) {
	for given, want := range map[string]string{
		"PAYLOAD_COLUMNS=a,'hush":          "no closing single quote",
		"PAYLOAD_COLUMNS=a,'hush'":         "without a name",
		"PAYLOAD_COLUMNS=a,'1:v,'hush':n":  "without a name",
		"PAYLOAD_COLUMNS=a,'1':v 'hush':n": "a comma",
		"HEADER_COLUMNS=text/plain:Type":   "in a shell",
		"PAYLOAD_COLUMNS=a,2":              "without a name",
		"PAYLOAD_COLUMNS=a,'1'::int:n":     "with no cast",
		"PAYLOAD_COLUMNS=a,E'hush':n":      "'text':name is a constant",
		"PAYLOAD_COLUMNS=a,007:n":          "a number like 2",
		"PAYLOAD_COLUMNS=2fa":              "a column in double quotes",
		"PAYLOAD_COLUMNS=a,'\xff':n":       "isn't UTF-8",
		"PAYLOAD_COLUMNS=a,1:a":            "two members named",
		"PAYLOAD_COLUMNS=1:a":              "only constants",
		"HEADER_COLUMNS=a,1:A":             "two headers named",
		"HEADER_COLUMNS='{}':*":            "a constant named *",
		"HEADER_COLUMNS='x':Nats-Msg-Id":   "which NATS or the relay sets",
		"HEADER_COLUMNS='hush\r\nB: b':A":  "control character",
		"HEADER_COLUMNS='soon':Nats-TTL":   "write a duration",
	} {
		t.Run(given, func(t *testing.T) {
			name, value, _ := strings.Cut(given, "=")
			got := faultsOf(t, with(map[string]string{"TABLE_LAYOUT": "as-is", "AFTER_PUBLISH": "keep", name: value}))
			if len(got) != 1 || !strings.Contains(got[0], want) || strings.Contains(got[0], "hush") {
				t.Errorf("got %q, want one fault with %q", got, want)
			}
		})
	}
}

func TestQuotesOfConstantsInEnvFile(t *testing.T) {
	const variable = "OUTBOX_PAYLOAD_COLUMNS"
	const list = `'1.0':specversion,"Id",'it''s #1':n`
	written, _ := quote.EnvValue(list)
	for text, want := range map[string]string{
		written:                list,
		`id,'1.0':specversion`: `id,'1.0':specversion`,
		`'"Id"':id,a`:          `"Id":id,a`,
		`'1.0':specversion,id`: "",
		`'a b':source,id`:      "",
	} {
		path := filepath.Join(t.TempDir(), "outbox.env")
		read := map[string]string{}
		err := errors.Join(os.WriteFile(path, []byte(variable+"="+text), 0o600), readEnvFile(path, read))
		isRefused := err != nil && strings.Contains(err.Error(), QuotingRemedy)
		if read[variable] != want || isRefused != (want == "") {
			t.Errorf("%s gives %q and the error %v", text, read[variable], err)
		}
	}
}

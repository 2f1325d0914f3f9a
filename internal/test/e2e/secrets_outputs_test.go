package e2e

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nkeys"

	"outbox-relay/internal/test/testenv"
)

// setupWithSecrets returns a bundle with secrets for Postgres and HTTP, and with none for NATS yet.
func setupWithSecrets(t *testing.T) *watched {
	t.Parallel()
	b := setupFresh(t)
	b.serveMetrics()
	separator := "?"
	if strings.Contains(b.url, "?") {
		separator = "&"
	}
	b.env = b.with("NATS_USER=", "NATS_PASSWORD=", "HTTP_TOKEN=canary-0123456789abcdef", "POSTGRES_URL="+b.url+separator+"sslpassword=canary")
	return &watched{bundle: b, address: b.env["OUTBOX_HTTP_ADDR"], seen: []string{"canary"}}
}

func (w *watched) requireCommandsHideSecrets() {
	w.Helper()
	for _, command := range []string{"doctor", "doctor --json", "status", "status --json", "adopt --dry-run"} {
		w.requireHidden(command, w.runForTerminal(strings.Fields(command)...))
	}
}

func TestAcceptedSecretsAreHidden(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "token in the URL")
	testenv.OneVersion(t)
	for name, configure := range map[string]func(w *watched, o *server.Options, host string) []string{
		"token in the URL": func(_ *watched, o *server.Options, host string) []string {
			o.Authorization = "canary"
			return []string{"NATS_URL=nats://canary@" + host}
		},
		"user and password in a list": func(_ *watched, o *server.Options, host string) []string {
			o.Username = "canary"
			o.Password = "canary,"
			return []string{"NATS_URL=nats://canary:canary%2C@" + host + ", nats://canary:canary%2C@" + host, "LOG_FORMAT=json"}
		},
		"token in a file": func(w *watched, o *server.Options, _ string) []string {
			o.Authorization = "canary"
			return []string{"NATS_TOKEN_FILE=" + w.file("canary"), "LOG_FORMAT=json"}
		},
		"nkey": func(w *watched, o *server.Options, _ string) []string {
			seed := w.seed()
			pair, err := nkeys.FromSeed([]byte(seed))
			w.must(err)
			public, err := pair.PublicKey()
			w.must(err)
			o.Nkeys = []*server.NkeyUser{{Nkey: public}}
			return []string{"NATS_NKEY=" + seed}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := setupWithSecrets(t)
			w.nats.RestartWith(func(o *server.Options) {
				o.Users = nil
				o.NoAuthUser = ""
				w.env = w.with(configure(w, o, strings.TrimPrefix(w.nats.URL(), "nats://"))...)
			})
			r := w.start()
			r.WaitLog("streaming")
			w.nats.Restart()
			r.WaitLog("connected to NATS again")
			w.requireServesNone(r)
			w.requireCommandsHideSecrets()
			w.requireHidden("the log", r.Logs())
		})
	}
}

// A relay that stays up also serves the errors that would otherwise end it.
func TestRefusedSecretsAreHidden(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	w := setupWithSecrets(t)
	valid := w.env
	host := strings.TrimPrefix(w.nats.URL(), "nats://")
	database, _, _ := strings.Cut(w.url, "?")
	creds := "-----BEGIN NATS USER JWT-----\ncanary.canary.canary\n------END NATS USER JWT------\n" +
		"-----BEGIN USER NKEY SEED-----\n" + w.seed() + "\n------END USER NKEY SEED------\n"
	w.nats.RestartWith(func(o *server.Options) { o.NoAuthUser = "" })
	for i, change := range []string{
		"POSTGRES_URL=" + database + "&password=canary", "POSTGRES_URL=" + database + "?user=relay?sslpassword=canary",
		"POSTGRES_URL=host=" + t.TempDir() + " user= password=canary",
		"NATS_URL=nats://canary@" + host, "NATS_URL=canary@" + host, "NATS_URL=relay:canary@" + host,
		"NATS_URL=nats://canary%@" + host, "NATS_URL=nats://canary,canary@" + host,
		"NATS_TOKEN=canary", "NATS_TOKEN_FILE=canary", "NATS_CREDS=" + creds, "NATS_CREDS=" + w.file(creds), "HTTP_TOKEN=canary",
	} {
		w.env = valid
		w.env = w.with(change, "LOG_FORMAT="+[]string{"text", "json"}[i%2])
		w.requireCommandsHideSecrets()
		r := testenv.StartRelay(t, w.with("ON_FATAL=wait"))
		r.WaitLog("halted; retrying")
		w.requireReady(w.address, http.StatusServiceUnavailable, "halted")
		w.requireServesNone(r)
		r.Kill()
		w.requireHidden("the log", r.Logs())
	}
}

func TestCollectorSecretsAreHidden(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	w := setupWithSecrets(t)
	collector := httptest.NewServer(http.HandlerFunc(func(answer http.ResponseWriter, r *http.Request) {
		http.Error(answer, "unknown key "+strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "), http.StatusUnauthorized)
	}))
	defer collector.Close()
	w.env["OTEL_EXPORTER_OTLP_ENDPOINT"] = strings.Replace(collector.URL, "//", "//canary1:canary2@", 1) + "/canary3?key=canary4"
	w.env["OTEL_EXPORTER_OTLP_HEADERS"] = "Authorization=Bearer%20canary5,canary6,key=canary7%"
	w.env["OTEL_BSP_SCHEDULE_DELAY"] = "50"
	r := w.streaming()
	w.traced(sampledParent, "x")
	r.WaitLog("401 Unauthorized")
	w.requireServesNone(r)
	w.requireHidden("the log", r.Logs())
}

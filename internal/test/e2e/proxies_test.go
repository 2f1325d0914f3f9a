package e2e

import (
	"maps"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/dsn"
	"outbox-relay/internal/test/testenv"
)

// imitateNeon makes a proxy invent the process id, and forward only a few startup parameters.
// Source: set_startup_params in proxy/src/compute/mod.rs of github.com/neondatabase/neon.
func imitateNeon(link *testenv.WireLink) {
	maps.DeleteFunc(link.Parameters, func(name, _ string) bool {
		return !slices.Contains([]string{"user", "database", "application_name", "replication", "options"}, name)
	})
	link.ToClient = func(m testenv.WireMessage) []testenv.WireMessage {
		if m.Kind == 'K' {
			m = testenv.ToWire(&pgproto3.BackendKeyData{ProcessID: 1, SecretKey: []byte("none")})
		}
		return []testenv.WireMessage{m}
	}
}

// The database and the relay's role have defaults with which no relay could work.
func TestProxyThatDropsStartupParameters(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	b.forgetFailures()
	b.env["OUTBOX_POSTGRES_URL"] = testenv.WireProxy(t, b.url, imitateNeon)
	b.migrate()
	ids := b.insert(2)
	r := b.streaming()
	ids = append(ids, b.insert(1)...)
	created := b.text(`select to_char(created_at at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US') from events where id = $1`, ids[2])
	if got := b.requireStream(ids)[2].Header.Get("ce-time"); !sameTime(got, created) {
		t.Errorf("the walsender has printed the time %s as %q", created, got)
	}
	b.requireNothingWrong()
	b.requirePassedCheck("pooler", "none")
	b.requirePassedCheck("read_only", "off")
	b.requireFindings("")
	requireLeaves(t, r)
}

func TestSettingsAreTheSameBehindAProxy(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	own := url.Values{"application_name": {"outbox-relay-test"}, "options": {`-cwork_mem=5MB`}, "app.note": {`it's\`}, "default_transaction_read_only": {"on"}}
	direct := testenv.AsRelay(t, b.url) + "&" + own.Encode()
	readSettings := func(address string) []string {
		config, err := dsn.Parse(address)
		b.must(err)
		conn, err := pgx.ConnectConfig(t.Context(), config)
		b.must(err)
		defer func() { _ = conn.Close(t.Context()) }()
		all, err := postgres.Value[[]string](t.Context(), conn, `select array_agg(name || '=' || setting order by name) || current_setting('app.note') from pg_settings`)
		b.must(err)
		return all
	}
	got := readSettings(testenv.WireProxy(t, direct, imitateNeon))
	for _, want := range append(readSettings(direct), "work_mem=5120") {
		if !slices.Contains(got, want) {
			t.Errorf("behind the proxy, the session lacks %s", want)
		}
	}
}

// useLossyProxy returns a function that makes a proxy lose the server for the present connections of an application_name, or for
// all if that is empty.
func (b *bundle) useLossyProxy() (lose func(application string)) {
	var links sync.Map
	b.env["OUTBOX_POSTGRES_URL"] = testenv.WireProxy(b, b.url, func(link *testenv.WireLink) {
		imitateNeon(link)
		links.Store(link, link.Parameters["application_name"])
	})
	return func(application string) {
		for link, name := range links.Range {
			if application == "" || name == application {
				link.(*testenv.WireLink).LoseServer()
			}
		}
	}
}

const lostConnection = "Postgres no longer has one of the relay's connections"

func TestProxyLosesTheServer(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "spare")
	t.Parallel()
	for name, application := range map[string]string{"walsender": postgres.WalsenderName, "recorder": recorderName, "rows": "outbox-relay commits", "all": ""} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			lose := b.useLossyProxy()
			r := b.streaming(noWindow, "FOLLOW=rows")
			ids := b.insert(3)
			b.requireStatus("published", ids)
			lose(application)
			ids = append(ids, b.insert(3)...)
			r.WaitLog(lostConnection)
			b.requireNothingGivenUp(r, ids)
		})
	}
	t.Run("spare", func(t *testing.T) {
		t.Parallel()
		b := setup(t)
		holder := b.streaming()
		lose := b.useLossyProxy()
		spare := b.start()
		spare.WaitLog("standing by")
		lose("")
		requireLeaves(t, holder)
		b.requireNothingGivenUp(spare, b.insert(3))
	})
}

// Both connections are silent, while Postgres has their processes. The first probe fails, and the second finds them.
func TestSilenceIsNoLostConnection(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	var silence sync.RWMutex
	var probes atomic.Int32
	b.env["OUTBOX_POSTGRES_URL"] = testenv.WireProxy(t, b.url, func(link *testenv.WireLink) {
		if link.Parameters["application_name"] == "outbox-relay probe" {
			if probes.Add(1) == 1 {
				link.Parameters["database"] = "no_such_database"
			}
			return
		}
		link.ToClient = func(m testenv.WireMessage) []testenv.WireMessage {
			silence.RLock()
			defer silence.RUnlock()
			return []testenv.WireMessage{m}
		}
	})
	r := b.streaming()
	silence.Lock()
	endSilence := sync.OnceFunc(silence.Unlock)
	defer endSilence()
	ids := b.insert(3)
	testenv.Eventually(t, "three probes", func() bool { return probes.Load() >= 3 })
	endSilence()
	b.requireNothingGivenUp(r, ids)
	requireNotLogged(t, r, lostConnection, "session ended")
}

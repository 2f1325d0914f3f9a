package checks

import (
	"context"
	"fmt"
	"net"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
)

var serverChecks = []*Check{
	{Name: "connection", judge: withFact(pickPostgres, describeConnection)},
	{Name: "catalogs", Scope: IdleStatus, Kind: problem.StartRefused, needs: []string{"connection"}, judge: judgeCatalogs},
	{Name: "variables", needs: []string{"connection"}, judge: judgeVariables},
	{Kind: problem.OutboxUnread, Scope: EachSurvey, needs: []string{"variables"}, judge: judgeUnreadOutbox},
	{Name: "server_version", Scope: IdleStatus, Kind: problem.StartRefused, needs: []string{"variables"}, judge: withFact(pickPostgres, judgeVersion)},
	{Name: "minor_version", needs: []string{"variables"}, judge: withFact(pickPostgres, judgeMinorVersion)},
	{Name: "primary", needs: []string{"variables"}, judge: withFact(pickPostgres, judgePrimary)},
	{Name: "wal_level", Scope: IdleStatus, Kind: problem.StartRefused, needs: []string{"variables"}, judge: withFact(pickPostgres, judgeWALLevel)},
	{Name: "encoding", needs: []string{"variables"}, judge: withFact(pickPostgres, judgeEncoding)},
	{Name: "read_only", Scope: EachSurvey, Kind: problem.ReadOnly, needs: []string{"variables"}, judge: judgeReadOnly},
	{Name: "pooler", needs: []string{"variables"}, judge: judgePooler},
	{Name: "tls", needs: []string{"variables"}, judge: judgePostgresTLS},
}

func pickPostgres(f *facts.Set) facts.Fact[facts.Postgres] { return f.Postgres }

func describeConnection(p facts.Postgres, _ facts.Settings) Result {
	return pass("%s as %s, database %s", net.JoinHostPort(p.Config.Host, fmt.Sprint(p.Config.Port)), p.Config.User, p.Database)
}

func judgeCatalogs(ctx context.Context, f *facts.Set) (Result, error) {
	err := f.Query(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return inspect.CheckCatalogs(ctx, conn, f.Settings.Relay.Table)
	})
	return sortError(err, "those that the relay needs can be read")
}

func judgeVariables(ctx context.Context, f *facts.Set) (Result, error) {
	err := f.Query(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return provenance.CheckForgottenVariables(ctx, conn, f.Settings.Relay.Table)
	})
	return sortError(err, "none seems to be forgotten")
}

func judgeUnreadOutbox(ctx context.Context, f *facts.Set) (Result, error) {
	var warning *fault.Error
	err := f.Query(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		warning = provenance.WarnOfUnreadOutbox(ctx, conn, f.Settings.Relay.Table)
		return nil
	})
	if warning == nil {
		return report(), err
	}
	return report(warning), nil
}

func judgeVersion(p facts.Postgres, _ facts.Settings) Result {
	return reportRefusal(p.Server.CheckVersion(), "%s", p.Server.Name)
}

func judgeMinorVersion(p facts.Postgres, _ facts.Settings) Result {
	if bugs := postgres.FindDecodingBugs(p.Server.Version); bugs != nil {
		return advise(bugs)
	}
	return pass("no known bug that affects the relay")
}

func judgePrimary(p facts.Postgres, _ facts.Settings) Result {
	return reportRefusal(p.Server.CheckRecovery(), "not in recovery")
}

func judgeWALLevel(p facts.Postgres, _ facts.Settings) Result {
	return reportRefusal(p.Server.CheckWALLevel(), "%s", p.Server.WALLevel)
}

func judgeEncoding(p facts.Postgres, _ facts.Settings) Result {
	if p.Encoding == "UTF8" {
		return pass("UTF8: every text can be sent")
	}
	return advise(&fault.Error{What: p.Encoding + ": a row whose text has invalid characters is parked, since a message is UTF-8",
		Remedy: "move to a database in UTF8"})
}

func judgeReadOnly(ctx context.Context, f *facts.Set) (Result, error) {
	if defaults, err := f.Defaults(ctx); !defaults.IsReadOnly {
		return pass("default_transaction_read_only is off"), err
	}
	return report(&fault.Error{What: "default_transaction_read_only is on: the application may be unable to write; the relay overrides it to free WAL"}), nil
}

func judgePooler(ctx context.Context, f *facts.Set) (Result, error) {
	if link, err := f.Link(ctx); err != nil || !link.Proxied {
		return pass("none: each connection has its own session"), err
	}
	return advise(&fault.Error{What: "a pooler or proxy answers instead of the server: the relay needs a direct connection",
		Remedy: "use the server's own address in OUTBOX_POSTGRES_URL"}), nil
}

func judgePostgresTLS(ctx context.Context, f *facts.Set) (Result, error) {
	server, err := f.Postgres(ctx)
	if err != nil {
		return Result{}, err
	}
	link, err := f.Link(ctx)
	return judgeTLS(server.Config, link.TLS), err
}

// judgeTLS gets the encryption of the connection, which is empty if there is none. Within the machine, neither encryption
// nor a verified certificate is needed.
func judgeTLS(config *pgx.ConnConfig, inUse string) Result {
	const remedy = "add sslmode=verify-full and sslrootcert to OUTBOX_POSTGRES_URL"
	switch {
	case inUse == "" && isLocal(config.Host):
		return pass("none, on this machine")
	case inUse == "":
		return advise(&fault.Error{What: "the connection is not encrypted", Remedy: remedy})
	case !verifiesServer(config) && !isLocal(config.Host):
		return advise(&fault.Error{What: inUse + "; the server's identity isn't verified", Remedy: remedy})
	}
	return pass("%s; %s", inUse, describeBinding(config))
}

// verifiesServer reports whether the server's certificate is verified. For verify-ca, pgx turns Go's own
// verification off and sets a function that does it.
func verifiesServer(config *pgx.ConnConfig) bool {
	tls := config.TLSConfig
	return tls != nil && (!tls.InsecureSkipVerify || tls.VerifyPeerCertificate != nil || tls.VerifyConnection != nil)
}

// describeBinding says what is known of channel binding. The server does not report whether it was used, so only
// what the client requires is certain.
func describeBinding(config *pgx.ConnConfig) string {
	switch config.ChannelBinding {
	case "require":
		return "the password is bound to the TLS connection (channel_binding=require)"
	case "disable":
		return "channel binding is off"
	}
	return "channel binding if the server offers it; channel_binding=require enforces it"
}

// isLocal reports whether the host is this machine: a loopback address, the folder of a Unix socket, or an
// abstract one (@).
func isLocal(host string) bool {
	ip := net.ParseIP(host)
	return strings.HasPrefix(host, "/") || strings.HasPrefix(host, "@") || host == "localhost" || ip != nil && ip.IsLoopback()
}

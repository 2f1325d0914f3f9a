package e2e

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"outbox-relay/internal/base/smallfile"
	"outbox-relay/internal/test/testenv"
)

// requiredArguments has the arguments without which a command doesn't get as far as its variables.
var requiredArguments = map[string]string{
	"show": "1", "retry": "1", "park": "-- -1 --why -not", "replay": "--all", "drop": "outbox_relay", "completion": "bash",
}

// listCommandLines returns a valid line for each command in the program's help.
func listCommandLines(t *testing.T) (lines [][]string) {
	help := testenv.StartRelay(t, nil, "help")
	requireEnd(t, help, 0)
	for _, found := range regexp.MustCompile(`(?m)^  ([a-z]+) `).FindAllStringSubmatch(help.Logs(), -1) {
		lines = append(lines, strings.Fields(found[1]+" "+requiredArguments[found[1]]))
	}
	if len(lines) < 18 {
		t.Fatalf("help lists only %q", lines)
	}
	return lines
}

func writeEnvFile(t testing.TB, name string, variables map[string]string) string {
	var content strings.Builder
	for variable, value := range variables {
		fmt.Fprintf(&content, "%s=%s\n", variable, value)
	}
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(content.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func writeTooLargeFile(t *testing.T) string {
	path := writeEnvFile(t, "a dump", nil)
	if err := os.Truncate(path, smallfile.Limit+1); err != nil {
		t.Fatal(err)
	}
	return path
}

// listenSilently returns the variables for servers that never answer. With acceptsLogin, Postgres falls silent after the login.
func listenSilently(t *testing.T, acceptsLogin bool) map[string]string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for acceptsLogin {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			defer func() { _ = conn.Close() }()
			server := pgproto3.NewBackend(conn, conn)
			server.Send(&pgproto3.AuthenticationOk{})
			server.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
			_ = server.Flush()
		}
	}()
	address := listener.Addr().String()
	return map[string]string{
		"OUTBOX_POSTGRES_URL": "postgres://app@" + address + "/app?sslmode=disable", "OUTBOX_NATS_URL": "nats://" + address, "OUTBOX_HTTP_ADDR": "",
	}
}

func TestEveryCommandHasOneWayIn(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const wasRead = "OUTBOX_POSTGRES_URL is a bare port"
	file := writeEnvFile(t, "outbox.env", map[string]string{"OUTBOX_POSTGRES_URL": "5432"})
	missing := map[string]string{"OUTBOX_ENV_FILE": file + ".missing"}
	lines := listCommandLines(t)
	for name, c := range map[string]struct {
		env           map[string]string
		before, after []string
		code          int
		says          string
	}{
		"variable":     {env: map[string]string{"OUTBOX_ENV_FILE": file}, code: 2, says: wasRead},
		"missing file": {env: missing, code: 2, says: "OUTBOX_ENV_FILE: " + file + ".missing can't be read"},
		"flag first":   {env: missing, before: []string{"--env-file", file}, code: 2, says: wasRead},
		"flag last":    {env: missing, after: []string{"--env-file=" + file}, code: 2, says: wasRead},
		"large secret": {env: map[string]string{"OUTBOX_POSTGRES_URL_FILE": writeTooLargeFile(t)}, code: 2,
			says: "OUTBOX_POSTGRES_URL_FILE names a file that cannot be read: it is larger than 4 MiB"},
		"silent server":      {env: listenSilently(t, false), code: 1, says: "Postgres"},
		"silent after login": {env: listenSilently(t, true), code: 1, says: "Postgres"},
	} {
		t.Run(name, func(t *testing.T) {
			isServerSilent := c.code == 1
			if isServerSilent {
				t.Parallel()
			}
			started := map[string]*testenv.Relay{}
			for _, line := range lines {
				started[line[0]] = testenv.StartRelay(t, c.env, slices.Concat(c.before, line, c.after)...)
			}
			for command, process := range started {
				switch {
				case slices.Contains([]string{"help", "version", "completion"}, command): // they need no variables
					requireEnd(t, process, 0)
				case isServerSilent && (command == "run" || command == "dev"): // they try again
					process.WaitLog("connect to Postgres")
				case isServerSilent && command == "healthcheck": // it asks only the relay
					requireEnd(t, process, 1, "OUTBOX_HTTP_ADDR")
				default:
					requireEnd(t, process, c.code, c.says)
				}
			}
		})
	}
}

func TestLargeFilesAreRefusedByName(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	names := strings.Fields(`OUTBOX_NATS_CA OUTBOX_NATS_CERT OUTBOX_NATS_KEY OUTBOX_NATS_CREDS OUTBOX_NATS_NKEY_FILE OUTBOX_NATS_PASSWORD_FILE
		OUTBOX_NATS_TOKEN_FILE OUTBOX_HTTP_TOKEN_FILE`)
	for _, path := range []string{writeTooLargeFile(t), "/dev/zero"} {
		for _, name := range names {
			env := listenSilently(t, false)
			env[name] = path
			requireEnd(t, testenv.StartRelay(t, env), 2, name+" names", "larger than 4 MiB")
		}
	}
}

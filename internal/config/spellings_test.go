package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"outbox-relay/internal/postgres/dsn"
	"outbox-relay/replication"
)

// describeWith returns everything that the configuration says if one variable has this value.
func describeWith(t *testing.T, name, value string) string {
	t.Helper()
	t.Setenv(name, value)
	c, err := Load(true)
	if err != nil {
		t.Fatal(err)
	}
	r := c.Relay
	return fmt.Sprint(r.Table, r.Table.More, r.Backfill, r.Housekeeping, r.Grace, r.Sink(replication.System{}), c.HTTP.Addr, c.Log)
}

func TestSpellingsMeanTheSame(t *testing.T) {
	for name, spellings := range map[string][]string{
		"LOG_LEVEL":        {"warn", "warning", "WARNING"},
		"BACKFILL":         {"false", "no", "off", "No", "N"},
		"NATS_TLS_FIRST":   {"true", "yes", "ON"},
		"RETENTION":        {"168h", "7 days", "1w", "1 Week", "6d 24h", "6.5d12h", "10080 min"},
		"STREAM_MAX_BYTES": {"10737418240", "10Gi", "10 GiB", "10240Mi"},
		"NATS_URL":         {"nats://a,nats://b", "nats://a, nats://b,", ",nats://a,,nats://b"},
		"TABLE":            {"a,b", "a, b, "},
		"HTTP_ADDR":        {"", "off"},
	} {
		t.Run(name, func(t *testing.T) {
			want := describeWith(t, "OUTBOX_"+name, spellings[0])
			for _, spelling := range spellings[1:] {
				if got := describeWith(t, "OUTBOX_"+name, spelling); got != want {
					t.Errorf("%q gives %s, want %s", spelling, got, want)
				}
			}
		})
	}
}

func TestEmptyMeansUnset(t *testing.T) {
	want := describeWith(t, "OUTBOX_HTTP_ADDR", "")
	for _, v := range Variables() {
		if got := describeWith(t, v.Name, ""); got != want {
			t.Fatalf("an empty %s gives %s, want %s", v.Name, got, want)
		}
	}
}

func TestURLsOfOtherDrivers(t *testing.T) {
	for _, url := range []string{
		"jdbc:postgresql://db:5433/shop?user=relay&password=a+b&ssl=true",
		"postgresql+psycopg://relay:a%20b@db:5433/shop?sslmode=verify-full",
		"postgresql+asyncpg://relay:a%20b@db:5433/shop?ssl=verify-full",
	} {
		c, err := dsn.Parse(url)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintln(c.User, c.Password, c.Host, c.Port, c.Database, c.TLSConfig.InsecureSkipVerify); got != "relay a b db 5433 shop false\n" {
			t.Errorf("%s is read as %s", url, got)
		}
	}
}

func TestAmbiguousFormsAreNamed(t *testing.T) {
	for _, c := range []struct{ name, value, want string }{
		{"OUTBOX_POSTGRES_URL", "Host=db;Username=relay;Password=canary", ".NET connection string: write postgres://"},
		{"OUTBOX_POSTGRES_URL", "host=db;database=shop;pwd=canary", ".NET connection string"},
		{"OUTBOX_POSTGRES_URL", "5432", "bare port"},
		{"OUTBOX_NATS_URL", "4222", "bare port"},
		{"OUTBOX_RETENTION", "1M", "write a duration"},
		{"OUTBOX_RETENTION", "99999w", "292 years"},
		{"DATABASE_URL", "postgres://app:canary@db/shop", "DATABASE_URL is set"},
	} {
		t.Run(c.want, func(t *testing.T) {
			t.Setenv(c.name, c.value)
			if _, err := Load(false); err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "canary") {
				t.Errorf("the error is %v", err)
			}
		})
	}
}

func TestEnvFilesReadTheSame(t *testing.T) {
	const plain = "OUTBOX_TABLE=app.\"Outbox\"\nOUTBOX_NATS_TOKEN=a#b$HOME\nOUTBOX_SLOT=file\n"
	utf16, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(plain)
	if err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{
		"plain":    plain,
		"Windows":  "\ufeff" + strings.ReplaceAll(plain, "\n", "\r\n"),
		"UTF-16":   utf16,
		"export":   strings.ReplaceAll(plain, "OUTBOX", "  export OUTBOX"),
		"comments": "# it's\n; so\n\nOUTBOX_STREAM= # none\n" + strings.ReplaceAll(plain, "\n", " # see #1\n"),
		"others":   "KEY=\"-----BEGIN\nab \\\"c=\n\n-----END\"\nJSON='{\n \"a\": 1\n}' # note\nDIR=\"C:\\dir\"\nNODE=`a\nb`\nOPTS=-a \\\n  -b\n" + plain,
		"quotes":   `OUTBOX_TABLE="app.\"Outbox\""` + "\nOUTBOX_NATS_TOKEN = 'a#b$HOME' # note",
	} {
		t.Run(name, func(t *testing.T) {
			for variable, value := range map[string]string{"OUTBOX_TABLE": "", "OUTBOX_NATS_TOKEN": "", "OUTBOX_STREAM": "", "OUTBOX_SLOT": "exported"} {
				t.Setenv(variable, value)
			}
			if err := loadEnvText(t, content); err != nil {
				t.Fatal(err)
			}
			if got := os.ExpandEnv("$OUTBOX_TABLE|$OUTBOX_NATS_TOKEN|$OUTBOX_STREAM|$OUTBOX_SLOT"); got != `app."Outbox"|a#b$HOME||exported` {
				t.Errorf("got %s", got)
			}
		})
	}
}

func loadEnvText(t *testing.T, content string) error {
	path := filepath.Join(t.TempDir(), "env")
	unwritten := os.WriteFile(path, []byte(content), 0o600)
	_, err := LoadEnvFiles([]string{path})
	return errors.Join(unwritten, err)
}

func TestEnvFileLosesNothing(t *testing.T) {
	for content, want := range map[string]string{
		"OUTBOX_NATS_TOKEN='café' # note":                 "café",
		`OUTBOX_NATS_TOKEN="# \"é"# it's`:                 `# "é`,
		"OUTBOX_NATS_TOKEN=café # note":                   "café",
		"DIR=C:\\\nOUTBOX_NATS_TOKEN=kept":                "kept",
		"A='unclosed\nOUTBOX_NATS_TOKEN='hidden'":         "line 1 of",
		"OUTBOX_NATS_TOKEN='two\nlines'":                  "line 1 of",
		"OUTBOX_NATS_TOKEN=" + strings.Repeat("x", 1<<16): "longer than 60 KiB",
		strings.Repeat("#\n", 3<<20):                      "larger than 4 MiB",
	} {
		t.Setenv("OUTBOX_NATS_TOKEN", "")
		t.Setenv("DIR", "")
		err := loadEnvText(t, content)
		if got := os.Getenv("OUTBOX_NATS_TOKEN"); got != want && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%.50q gives %q and %v, want %q", content, got, err, want)
		}
	}
}

func TestCalendarUnitsAreRefusedWithDays(t *testing.T) {
	for text, want := range map[string]string{"1y": "365d", "6 months": "180d"} {
		if _, err := ParseDuration(text); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

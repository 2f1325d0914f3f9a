package repo

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

var (
	includeLine  = regexp.MustCompile(`(?m)^    -- include (\S+)\n`)
	nonEmptyLine = regexp.MustCompile(`(?m)^.`)
)

// Migration tools need the inbox's SQL as one statement, and bundlers need it as JavaScript.
//
// go test ./internal/test/repo -run TestInboxSQLIsAssembled -update
func TestInboxSQLIsAssembled(t *testing.T) {
	t.Parallel()
	readPart := func(name string) string {
		text, err := os.ReadFile("inbox/sql/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	sql := includeLine.ReplaceAllStringFunc(readPart("install.sql"), func(line string) string {
		return nonEmptyLine.ReplaceAllString(readPart(includeLine.FindStringSubmatch(line)[1]), "    $0")
	})
	script := "// Generated from ../sql by: go test ./internal/test/repo -update\nexports.installSQL = `" +
		strings.NewReplacer(`\`, `\\`, "`", "\\`", "${", `\${`).Replace(sql) + "`\n"

	for path, want := range map[string]string{"inbox/inbox.sql": sql, "inbox/js/sql.js": script} {
		if *update {
			if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != want {
			t.Errorf("%s differs from the files in inbox/sql; -update writes it (%v)", path, err)
		}
	}
}

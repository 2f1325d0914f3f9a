package examples

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// Each tool brings the database to its model. It sees no difference after migrate, and can widen a column while the relay runs.
func TestSchemaToolsStayQuiet(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const models = "testdata/schematools"
	dir := filepath.Dir(nodeModules(t, models))
	if err := os.CopyFS(dir, os.DirFS(models)); err != nil {
		t.Fatal(err)
	}
	for name, command := range map[string]func(*shop) []string{
		"drizzle-kit": func(s *shop) []string {
			return []string{"node", "node_modules/drizzle-kit/bin.cjs", "push", "--force", "--dialect=postgresql", "--schema=drizzle.js", "--url=" + s.url}
		},
		"TypeORM": func(*shop) []string { return []string{"node", "typeorm.js"} },
		"Alembic": func(s *shop) []string { return []string{s.python(), "model.py"} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := setupWithoutOutbox(t)
			apply := func(width int, wantChanges bool) {
				t.Helper()
				args := command(s)
				cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
				cmd.Dir = dir
				cmd.Env = append(os.Environ(), "DATABASE_URL="+s.url, fmt.Sprint("WIDTH=", width))
				if out, err := cmd.CombinedOutput(); err != nil || strings.Contains(string(out), "No changes detected") == wantChanges {
					t.Fatalf("width %d: %v\n%s", width, err, out)
				}
			}
			apply(6, true)
			env := s.initialize()
			s.command(env, "migrate")
			s.relay(env).WaitLog("msg=streaming")
			s.exec(`insert into outbox (type, payload) values ('placed', '1')`)
			apply(6, false)
			apply(20, true)
			s.exec(`insert into outbox (type, payload) values ('delivered', '2')`)
			if got := s.messages("EVENTS", 2)[1].Subject(); got != "events.delivered" {
				t.Errorf("the event after the change is on %s", got)
			}
			testenv.Eventually(t, "both rows to be marked", func() bool { return s.count(`select count(*) from outbox where processed`) == 2 })
		})
	}
}

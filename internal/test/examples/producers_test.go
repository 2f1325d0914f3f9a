package examples

import (
	"context"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// patience is the limit of a wait for a process. On a busy machine, the start of Spring alone can take a minute.
const patience = 3 * time.Minute

// The trigger fills in what ORMs leave out, and they read the id back: all that as a role that may do no more than
// outbox_writer.
func TestORMs(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, command := range map[string]func(s *shop) *exec.Cmd{
		"gorm":    func(s *shop) *exec.Cmd { return exec.Command(build(s, "gorm")) },
		"typeorm": func(s *shop) *exec.Cmd { return s.node("typeorm", "place") },
		"sqlalchemy": func(s *shop) *exec.Cmd {
			return exec.Command(s.python(), filepath.Join(folder, "sqlalchemy", "place.py"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := setup(t)
			cmd := command(s)
			url := s.asWriter()
			if name == "sqlalchemy" {
				url = strings.Replace(url, "postgres:", "postgresql+psycopg:", 1)
			}
			cmd.Env = append(os.Environ(), "DATABASE_URL="+url)
			out, err := cmd.CombinedOutput()
			if err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			s.require(1, `select count(*) from orders as o join events as e on e.aggregate_id = o.id::text
				where e.aggregate_type = 'order' and e.event_type = 'placed' and e.status = 'pending' and e.id = $1
					and e.payload = jsonb_build_object('order', o.id, 'customer', 'Ada', 'product', 'tea pot', 'quantity', 1)`,
				strings.TrimSpace(string(out)))
		})
	}
}

// python returns an interpreter with the libraries that the tests use.
func (s *shop) python() string {
	s.Helper()
	return filepath.Join(findPython(s), "python")
}

// asWriter is the URL of a role that may place orders, and write events as outbox_writer.
func (s *shop) asWriter() string {
	s.Helper()
	testenv.GrantRoles(s, s.url)
	u, err := url.Parse(s.url)
	s.must(err)
	name := strings.TrimPrefix(u.Path, "/") + "_writer"
	u.User = url.User(name)
	quoted := pgx.Identifier{name}.Sanitize()
	s.exec(`create role ` + quoted + ` login in role outbox_writer`)
	s.Cleanup(func() {
		conn, err := pgx.Connect(context.Background(), s.url)
		s.must(err)
		defer conn.Close(context.Background())
		s.must(postgres.Each(context.Background(), conn, `drop owned by `+quoted, `drop role `+quoted))
	})
	s.exec(`grant insert, select on orders to ` + quoted)
	return u.String()
}

// The README's transaction does what it shows.
func TestReadmeTransaction(t *testing.T) {
	t.Parallel()
	readme, err := os.ReadFile(filepath.Join("..", "..", "..", "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	block := regexp.MustCompile("(?s)```sql\n(BEGIN;\n.*?)```").FindSubmatch(readme)
	if block == nil {
		t.Fatal("README.md shows no transaction")
	}
	s := setup(t)
	s.exec(`drop table stock; create table stock (sku text primary key, count int); insert into stock values ('A-1', 10)`)
	s.exec(string(block[1]))
	s.require(9, `select count from stock`)
	s.require(1, `select count(*) from events where aggregate_id = 'o-42' and id like 'event%' and status = 'pending'`)
}

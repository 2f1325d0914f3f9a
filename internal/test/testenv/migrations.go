package testenv

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Migration is one transaction of an application's schema tool. First takes a lock, and Rest a stronger one, or one on
// another relation. Together they leave the schema as it was, so they can run again.
type Migration struct{ Name, First, Rest string }

// PrepareMigrations returns ordinary migrations of the outboxes, and creates the objects that they need. The names have
// their schemas, and need no quotes. Each table has a column id.
func PrepareMigrations(ctx context.Context, conn *pgx.Conn, outboxes ...string) ([]Migration, error) {
	table := outboxes[0]
	schema, _, _ := strings.Cut(table, ".")
	_, err := conn.Exec(ctx, `create table if not exists public.accounts_of_tool (id int primary key);
		alter table `+table+` add if not exists account_of_tool int;
		create index if not exists index_of_tool on `+table+` (account_of_tool)`)
	if err != nil {
		return nil, err
	}
	createIndex := func(on string) string { return `create index new_of_tool on ` + on + ` (account_of_tool)` }
	dropIndex := `drop index ` + schema + `.new_of_tool`
	migrations := []Migration{{
		Name:  "swap an index",
		First: createIndex(table),
		Rest:  `drop index ` + schema + `.index_of_tool; alter index ` + schema + `.new_of_tool rename to index_of_tool`,
	}, {
		Name:  "index and add a column",
		First: createIndex(table),
		Rest:  addAndDropColumn(table) + `; ` + dropIndex,
	}, {
		Name:  "add a trigger and alter",
		First: `create trigger of_tool before update on ` + table + ` for each row execute function suppress_redundant_updates_trigger()`,
		Rest:  addAndDropColumn(table) + `; drop trigger of_tool on ` + table,
	}, {
		Name:  "add a foreign key and alter",
		First: `alter table ` + table + ` add constraint of_tool foreign key (account_of_tool) references public.accounts_of_tool`,
		Rest:  `alter table ` + table + ` drop constraint of_tool`,
	}}
	for _, other := range outboxes[1:] {
		migrations = append(migrations,
			Migration{"change two outboxes", addAndDropColumn(table), addAndDropColumn(other)},
			Migration{"change two outboxes in the other order", addAndDropColumn(other), addAndDropColumn(table)})
	}

	var partition, bound string
	err = conn.QueryRow(ctx, `select format('%s.%I', relnamespace::regnamespace, relname), pg_get_expr(relpartbound, c.oid)
		from pg_inherits join pg_class c on c.oid = inhrelid where inhparent = $1::regclass order by relname limit 1`, table).Scan(&partition, &bound)
	if errors.Is(err, pgx.ErrNoRows) {
		return append(migrations, Migration{"rebuild an index and alter", `reindex index ` + schema + `.index_of_tool`, addAndDropColumn(table)}), nil
	}
	return append(migrations, Migration{"swap a partition's index", createIndex(partition), dropIndex}, Migration{
		Name:  "detach and attach a partition",
		First: `alter table ` + partition + ` add constraint of_tool check (id is not null)`,
		Rest: fmt.Sprintf(`alter table %[1]s detach partition %[2]s; alter table %[1]s attach partition %[2]s %[3]s;
			alter table %[2]s drop constraint of_tool`, table, partition, bound),
	}), err
}

func addAndDropColumn(table string) string {
	return `alter table ` + table + ` add note_of_tool text; alter table ` + table + ` drop note_of_tool`
}

package examples

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// harmfulExamples is a release whose example models damage the outbox. It shows that the test below notices such damage.
const harmfulExamples = "462289d5"

// syncSchema has, for each example, a file that lets the schema tool bring the database to the example's models, and the command for it.
var syncSchema = map[string]struct{ file, code, command string }{
	"gorm": {"sync.go", `package main

import (
	"os"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

func init() {
	db, err := gorm.Open(postgres.Open(os.Getenv("DATABASE_URL")))
	if err == nil {
		err = db.AutoMigrate(&Order{}, &Event{})
	}
	if err != nil {
		panic(err)
	}
}
`, "go run ."},
	"typeorm": {"sync.js", `import { DataSource } from 'typeorm'

const initialize = DataSource.prototype.initialize
DataSource.prototype.initialize = function () { return initialize.call(this.setOptions({ synchronize: true })) }
`, "tsc && node --import ./sync.js dist/place.js"},
	"sqlalchemy": {"sync.py", `import place
from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import create_engine

with create_engine("postgresql+psycopg://").begin() as connection:
    context = MigrationContext.configure(connection, opts={"include_name": getattr(place, "include_name", None)})
    for change in produce_migrations(context, place.Base.metadata).upgrade_ops.ops:
        for operation in getattr(change, "ops", [change]):
            Operations(context).invoke(operation)
`, "python sync.py"},
}

func TestFrameworksLeaveTheOutboxAloneInOurExamples(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	cluster := startClusterWithRoles(t)
	python := findPython(t)
	modules := nodeModules(t, filepath.Join(folder, "typeorm"))
	released := filepath.Join(testenv.ReleaseSource(t, harmfulExamples), "examples")
	for example, sync := range syncSchema {
		for version, examples := range map[string]string{"today": folder, "released": released} {
			t.Run(example+"/"+version, func(t *testing.T) {
				t.Parallel()
				p := newProject(t, cluster, python, filepath.Join(modules, ".bin"))
				files, err := filepath.Glob(filepath.Join(examples, example, "*.*"))
				p.must(err)
				for _, file := range files {
					p.copyFiles(filepath.Dir(file), filepath.Base(file))
				}
				p.copyFiles(folder, "go.mod", "go.sum")
				p.must(os.Symlink(modules, filepath.Join(p.dir, "node_modules")))
				p.appendTo(sync.file, sync.code)
				s := p.createDatabase()
				p.run(s, "owner", `OUTBOX_POSTGRES_URL=$OWNER_URL outbox-relay migrate`)
				before := p.dumpOutbox(s)
				output, err := p.try(s, "owner", sync.command)
				isHarmed := p.dumpOutbox(s) != before
				switch {
				case version == "today" && (isHarmed || err != nil):
					t.Errorf("the outbox was changed: %t; error: %v\n%s", isHarmed, err, output)
				case version == "released" && !isHarmed && !strings.Contains(output, "table events"): // Postgres can refuse the harm
					t.Errorf("the test doesn't notice the harm of the released example:\n%s", output)
				}
			})
		}
	}
}

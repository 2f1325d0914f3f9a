package testenv

import (
	"context"
	"errors"
	"sync"
	"testing"

	"outbox-relay/internal/test/testenv/pgserver"
)

// seed is a data directory that is created once per run, and of which tests get copies. A copy costs a fraction of initdb.
// All copies of a seed have its system identifier, so tests that need two identifiers take two seeds.
type seed struct {
	name string
	// hasTemplates is true if the seed has the templates of SeasonedDatabase and InhabitedDatabase.
	hasTemplates bool
}

var (
	pooledSeed   = seed{name: "pooled", hasTemplates: true}   // for Postgres
	seasonedSeed = seed{name: "seasoned", hasTemplates: true} // for SeasonedPostgres
	blankSeed    = seed{name: "blank"}                        // for OwnPostgres
)

var findPostgres = sync.OnceValues(func() (pgserver.Installation, error) {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	return pgserver.Find(ctx, pgserver.Options{Logf: logToStderr})
})

// start starts a copy of the seed, with settings for its postgresql.conf.
func (s seed) start(ctx context.Context, tb testing.TB, settings map[string]string) (*pgserver.Cluster, error) {
	installation, err := findPostgres()
	if err != nil {
		return nil, err
	}
	saved, err := createOncePerRun(s.name, installation.Bin, func(path string) error { return s.create(ctx, tb, path) })
	if err != nil {
		return nil, err
	}
	return installation.StartSaved(ctx, pgserver.Options{Settings: settings, InMemory: true}, saved)
}

// create writes the seed's data directory to path.
func (s seed) create(ctx context.Context, tb testing.TB, path string) (err error) {
	original, err := pgserver.Start(ctx, pgserver.Options{InMemory: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, original.Close()) }()
	if s.hasTemplates {
		if err := makeTemplates(tb, original); err != nil {
			return err
		}
	}
	return original.Save(ctx, path)
}

// Command findpostgres prints which Postgres the tests will use, and downloads one if necessary.
// `make test` runs it first, so that a missing server is one error instead of one for each test.
package main

import (
	"context"
	"log"

	"outbox-relay/internal/test/testenv/pgserver"
)

func main() {
	log.SetFlags(0)
	found, err := pgserver.Find(context.Background(), pgserver.Options{Logf: log.Printf})
	if err != nil {
		log.Fatal(err)
	}
	log.Printf("using Postgres %d in %s", found.Major, found.Bin)
}

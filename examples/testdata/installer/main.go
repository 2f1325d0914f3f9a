// Command installer installs the SQL that the Go library embeds. Unlike the file, that has the changes of a mutant.
package main

import (
	"context"
	"log"
	"os"

	"github.com/jackc/pgx/v5/pgxpool"

	"outbox-relay/inbox"
)

func main() {
	ctx := context.Background()
	db, err := pgxpool.New(ctx, os.Args[1])
	if err == nil {
		err = inbox.Install(ctx, db, "")
	}
	if err != nil {
		log.Fatal(err)
	}
}

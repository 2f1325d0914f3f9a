package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay-examples/db"
)

func main() {
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	id, err := db.New(conn).RecordEvent(ctx, db.RecordEventParams{
		AggregateType: "order", AggregateID: pgtype.Text{String: "42", Valid: true}, EventType: "placed", Payload: []byte(`{"order": 42}`)})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(id)
}

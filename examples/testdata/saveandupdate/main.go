// Command saveandupdate is an application for the tests. It writes as many events as its argument says, by GORM: it saves
// each row to get its id, and then fills in the payload in the same transaction.
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

// Event is a row of the application's own outbox table.
type Event struct {
	ID          int64
	Topic       string
	Payload     string
	ProcessedAt *time.Time
}

// TableName is GORM's way to name the table.
func (Event) TableName() string { return "outbox" }

func saveAndUpdate(tx *gorm.DB) error {
	event := Event{Topic: "orders.placed", Payload: "{}"}
	if err := tx.Save(&event).Error; err != nil {
		return err
	}
	event.Payload = fmt.Sprintf(`{"event": %d}`, event.ID)
	return tx.Save(&event).Error
}

func main() {
	events, err := strconv.Atoi(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	db, err := gorm.Open(postgres.Open(os.Getenv("DATABASE_URL")))
	if err != nil {
		log.Fatal(err)
	}
	for range events {
		if err := db.Transaction(saveAndUpdate); err != nil {
			log.Fatal(err)
		}
	}
}

package main

import (
	"fmt"
	"log"
	"os"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

type Order struct {
	ID int
	// NEXT Note *string
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func open() *gorm.DB {
	db, err := gorm.Open(postgres.Open(os.Getenv("DATABASE_URL")))
	must(err)
	return db
}

func place(db *gorm.DB) {
	must(db.Transaction(func(tx *gorm.DB) error {
		id, err := RecordPlaced(tx, 42)
		fmt.Println(id)
		return err
	}))
}

func main() {
	switch db := open(); os.Args[1] {
	case "migrate":
		must(db.AutoMigrate(&Order{}))
	case "migrate-all": // the mistake against which the tags guard
		must(db.AutoMigrate(&Order{}, &Event{}))
	default:
		place(db)
	}
}

package main

import "testing"

func TestPlace(t *testing.T) {
	db := open()
	must(db.AutoMigrate(&Order{}))
	must(installOutbox(db))
	place(db)
}

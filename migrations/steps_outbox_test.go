package migrations

import (
	"slices"
	"testing"

	"outbox-relay/internal/postgres"
)

// The warning about other publications relies on that list.
func TestAddedColumnsAreListed(t *testing.T) {
	var added []string
	for _, column := range addedColumns {
		added = append(added, column.usual)
	}
	if !slices.Equal(added, postgres.AddedColumns) {
		t.Errorf("migrate adds %v, and postgres.AddedColumns has %v", added, postgres.AddedColumns)
	}
}

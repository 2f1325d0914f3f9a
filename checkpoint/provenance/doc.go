// Package provenance stores the relay's history in the checkpoint: since when it has published each table, what each table was called, and
// which messages were lost. The command verify reads this history instead of guessing it.
//
// facts.go defines the values, and store.go reads and writes them. rows.go decides whether a row is older or newer than a recorded moment.
// gaps.go lists the open gaps, and gaps_write.go records and closes them. leftout.go records which pending rows the relay has skipped on
// purpose.
//
// The history includes each table's mappings. Each fact is dated in three ways: by time, by transaction id, and by the stream's
// sequence. status, verify, the page and the metrics all read the one list of gaps, and one guarded write records and closes gaps.
//
// age.go of package mapping has the rule that dates a row by its xmin. A newer xmin can come from an update or a restore, so the row
// counts as newer only if its timestamps say so, too. A pending row that can't be dated is reported, and a parked one stays parked.
package provenance

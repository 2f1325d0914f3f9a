package measure

import (
	"slices"
	"strings"
	"testing"
)

func TestSpread(t *testing.T) {
	for text, rounds := range map[string]Spread{"2": {2}, "2 (1-9)": {9, 1, 2}, "3 (1-9)": {9, 4, 1, 2}} {
		if got := Over(rounds, func(v float64) float64 { return v }).Show(0); got != text {
			t.Errorf("%v: got %s, want %s", rounds, got, text)
		}
	}
}

// Lines stay in the order in which they came first, and each round adds to them.
func TestSheet(t *testing.T) {
	sheet := Sheet{Columns: []string{"reader", "events/s", "share"}}
	for round := range 3 {
		sheet.Add("relay", float64(1000+round), 1)
		sheet.Add("another", 50, 0.5*float64(round))
	}
	var out strings.Builder
	if err := sheet.Write(&out); err != nil {
		t.Fatal(err)
	}
	want := "reader   events/s          share\nrelay    1001 (1000-1002)  1.00\nanother  50.00             0.50 (0.00-1.00)\n"
	if out.String() != want {
		t.Errorf("got\n%s", &out)
	}
}

func TestTurns(t *testing.T) {
	if got := slices.Collect(Turns(3, 4)); !slices.Equal(got, []int{1, 2, 0}) {
		t.Errorf("got %v", got)
	}
}

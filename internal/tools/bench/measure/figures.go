package measure

import (
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

// Turns goes through n variants. Who comes first moves on each round: what else the machine does
// falls on all of them.
func Turns(n, round int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i := range n {
			if !yield((i + round) % n) {
				return
			}
		}
	}
}

// Spread is a figure in all rounds.
type Spread []float64

// Over takes a figure of each round.
func Over[T any](rounds []T, figure func(T) float64) (s Spread) {
	for _, r := range rounds {
		s = append(s, figure(r))
	}
	return s
}

// Median of an even number of rounds is the mean of the two in the middle.
func (s Spread) Median() float64 {
	sorted := slices.Sorted(slices.Values(s))
	return (sorted[(len(s)-1)/2] + sorted[len(s)/2]) / 2
}

// Show is the median, and the least and the greatest where they differ.
func (s Spread) Show(digits int) string {
	least, greatest := slices.Min(s), slices.Max(s)
	if least == greatest {
		return fmt.Sprintf("%.*f", digits, least)
	}
	return fmt.Sprintf("%.*f (%.*f-%.*f)", digits, s.Median(), digits, least, digits, greatest)
}

// String is Show with digits that fit the size.
func (s Spread) String() string {
	if median := s.Median(); median >= 100 || median == 0 {
		return s.Show(0)
	}
	return s.Show(2)
}

// Sheet is a table with a line for each variant that is measured, and a column for each figure.
type Sheet struct {
	Columns []string            // the first is that of the variants' names
	Names   []string            // of the lines, in order
	Figures map[string][]Spread // of each line
}

// Add adds the figures of a round. Lines are in the order in which they came first.
func (s *Sheet) Add(name string, figures ...float64) {
	if s.Figures == nil {
		s.Figures = map[string][]Spread{}
	}
	if s.Figures[name] == nil {
		s.Names = append(s.Names, name)
		s.Figures[name] = make([]Spread, len(figures))
	}
	for i, figure := range figures {
		s.Figures[name][i] = append(s.Figures[name][i], figure)
	}
}

// Write prints the table.
func (s *Sheet) Write(out io.Writer) error {
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, strings.Join(s.Columns, "\t"))
	for _, name := range s.Names {
		fmt.Fprint(table, name)
		for _, figure := range s.Figures[name] {
			fmt.Fprintf(table, "\t%s", figure)
		}
		fmt.Fprintln(table)
	}
	return table.Flush()
}

// Each is a time for each of n, in microseconds.
func Each(d time.Duration, n int) float64 { return float64(d.Nanoseconds()) / 1e3 / float64(n) }

// Quantile is of sorted times, in milliseconds.
func Quantile(sorted []time.Duration, q float64) float64 {
	return float64(sorted[int(q*float64(len(sorted)-1))].Microseconds()) / 1e3
}

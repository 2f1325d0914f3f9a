// Package seqset has sets of stream sequences, stored as ranges. It is pure.
package seqset

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Range has the sequences from First to Last, both included.
type Range struct{ First, Last uint64 }

// Set is a sorted list of ranges that neither overlap nor touch. The zero value is empty. No method changes a set.
type Set []Range

// Between returns the sequences from first to last. The set is empty if last is lower.
func Between(first, last uint64) Set {
	if last < first {
		return nil
	}
	return Set{{first, last}}
}

// Of returns the set of some sequences, which must be sorted.
func Of(sequences ...uint64) (s Set) {
	for _, sequence := range sequences {
		s = s.extend(Range{sequence, sequence})
	}
	return s
}

// extend appends a range that doesn't begin before the set's last one.
func (s Set) extend(next Range) Set {
	if last := len(s) - 1; last >= 0 && next.First <= s[last].Last+1 {
		s[last].Last = max(s[last].Last, next.Last)
		return s
	}
	return append(s, next)
}

// Union returns the sequences that are in either set.
func (s Set) Union(other Set) (union Set) {
	all := slices.Concat(s, other)
	slices.SortFunc(all, func(a, b Range) int { return cmp.Compare(a.First, b.First) })
	for _, r := range all {
		union = union.extend(r)
	}
	return union
}

// Minus returns the sequences that are not in the other set.
func (s Set) Minus(other Set) (rest Set) {
	for _, r := range s {
		for len(other) > 0 && other[0].Last < r.First {
			other = other[1:]
		}
		for _, cut := range other {
			if cut.First > r.Last {
				break
			}
			if cut.First > r.First {
				rest = append(rest, Range{r.First, cut.First - 1})
			}
			r.First = cut.Last + 1
		}
		rest = append(rest, Between(r.First, r.Last)...)
	}
	return rest
}

// Intersect returns the sequences that are in both sets.
func (s Set) Intersect(other Set) Set { return s.Minus(s.Minus(other)) }

// Has reports whether the set contains a sequence.
func (s Set) Has(sequence uint64) bool { return !Of(sequence).Intersect(s).IsEmpty() }

// IsEmpty reports whether the set has no sequence.
func (s Set) IsEmpty() bool { return len(s) == 0 }

// Count returns the number of sequences.
func (s Set) Count() (count uint64) {
	for _, r := range s {
		count += r.Last - r.First + 1
	}
	return count
}

// Sample returns up to limit sequences at even distances. It begins with the highest, and goes down.
func (s Set) Sample(limit uint64) (samples []uint64) {
	step := (s.Count() + limit - 1) / limit
	// skip is the number of sequences to pass before the next sample.
	var skip uint64
	for _, r := range slices.Backward(s) {
		length := r.Last - r.First + 1
		for ; skip < length; skip += step {
			samples = append(samples, r.Last-skip)
		}
		skip -= length
	}
	return samples
}

// LastRange returns the range with the highest sequences, or the zero value for an empty set.
func (s Set) LastRange() Range {
	if s.IsEmpty() {
		return Range{}
	}
	return s[len(s)-1]
}

// String returns the set as Postgres writes an int8multirange: "{[1,4),[7,8)}" has 1, 2, 3 and 7.
func (s Set) String() string {
	ranges := make([]string, len(s))
	for i, r := range s {
		ranges[i] = fmt.Sprintf("[%d,%d)", r.First, r.Last+1)
	}
	return "{" + strings.Join(ranges, ",") + "}"
}

var rangeText = regexp.MustCompile(`\[(\d+),(\d+)\)`)

// Parse reads the result of String.
func Parse(text string) (s Set, _ error) {
	for _, bounds := range rangeText.FindAllStringSubmatch(text, -1) {
		// A number that is too large fails the comparison below.
		first, _ := strconv.ParseUint(bounds[1], 10, 63)
		end, _ := strconv.ParseUint(bounds[2], 10, 63)
		s = s.extend(Range{first, end - 1})
	}
	if s.String() != text {
		return nil, fmt.Errorf("parse the sequences %.100q: want ranges such as {[1,4),[7,8)}", text)
	}
	return s, nil
}

package seqset

import (
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"
)

func fromBits(mask uint32) Set {
	var sequences []uint64
	for bit := range uint64(32) {
		if mask>>bit&1 == 1 {
			sequences = append(sequences, bit)
		}
	}
	return Of(sequences...)
}

func TestSetsBehaveLikeBitMasks(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 5000 {
		a := random.Uint32() | random.Uint32()&random.Uint32()
		b := random.Uint32() & random.Uint32() >> random.IntN(33)
		first := fromBits(a)
		second := fromBits(b)
		for _, c := range []struct {
			name string
			got  Set
			want uint32
		}{
			{"union", first.Union(second), a | b},
			{"minus", first.Minus(second), a &^ b},
			{"reversed minus", second.Minus(first), b &^ a},
			{"intersect", first.Intersect(second), a & b},
			{"unchanged operand", first, a},
		} {
			parsed, err := Parse(c.got.String())
			if err != nil || !slices.Equal(parsed, fromBits(c.want)) || c.got.Count() != uint64(bits.OnesCount32(c.want)) || c.got.Has(5) != (c.want>>5&1 == 1) {
				t.Fatalf("%s of %s and %s is %s, and is read as %s (%v)", c.name, first, second, c.got, parsed, err)
			}
		}
	}
}

func TestParseRefusesOtherText(t *testing.T) {
	for _, text := range []string{"", "[1,2)", "{[1,)}", "{[3,4),[1,2)}", "{[1,99999999999999999999)}"} {
		if s, err := Parse(text); err == nil {
			t.Errorf("%q is read as %s", text, s)
		}
	}
}

func TestSample(t *testing.T) {
	set := Between(1, 4).Union(Of(7)).Union(Between(10, 13))
	for limit, want := range map[uint64][]uint64{1: {13}, 3: {13, 10, 3}, 5: {13, 11, 7, 3, 1}, 100: {13, 12, 11, 10, 7, 4, 3, 2, 1}} {
		if got := set.Sample(limit); !slices.Equal(got, want) {
			t.Errorf("up to %d samples are %v, want %v", limit, got, want)
		}
	}
	if got := Set(nil).Sample(5); got != nil {
		t.Errorf("the empty set has the samples %v", got)
	}
}

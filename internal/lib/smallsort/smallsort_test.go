package smallsort_test

import (
	"cmp"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/lib/smallsort"
)

func TestOrderMatchesPackageSlices(t *testing.T) {
	type item struct{ key, position int }
	byKey := func(a, b item) int { return cmp.Compare(a.key, b.key) }
	for _, n := range []int{0, 1, 5, 200} {
		var items []item
		for i := range n {
			items = append(items, item{key: i * 7 % 11, position: i})
		}
		got := slices.Clone(items)
		smallsort.Func(got, byKey)
		if want := slices.SortedFunc(slices.Values(items), byKey); !slices.Equal(got, want) {
			t.Errorf("Func: got %v, want %v", got, want)
		}
		got = slices.Clone(items)
		smallsort.StableFunc(got, byKey)
		if want := slices.SortedStableFunc(slices.Values(items), byKey); !slices.Equal(got, want) {
			t.Errorf("StableFunc: got %v, want %v", got, want)
		}
	}
}

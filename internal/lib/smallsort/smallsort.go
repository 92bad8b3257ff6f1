// Package smallsort sorts like package slices, but adds little machine code.
//
// The compiler copies slices.SortFunc, about 12 KB, for each struct type that it sorts, and the Lambda functions have
// size limits. These functions share one implementation. They are slower and allocate, so use package slices on the
// paths that produce, claim and ack. Also use it for pointers, which all share one copy.
package smallsort

import "sort"

// Func sorts s like slices.SortFunc.
func Func[E any](s []E, compare func(a, b E) int) {
	sort.Slice(s, func(i, j int) bool { return compare(s[i], s[j]) < 0 })
}

// StableFunc sorts s like slices.SortStableFunc.
func StableFunc[E any](s []E, compare func(a, b E) int) {
	sort.SliceStable(s, func(i, j int) bool { return compare(s[i], s[j]) < 0 })
}

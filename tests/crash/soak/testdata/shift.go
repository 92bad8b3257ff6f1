// An overlay (see clock_test.go) adds this file to the standard library's package time in the soak server, and
// renames the original Now to unshifted.
package time

import "sync/atomic"

// Shift points to the number of seconds to add to the wall clock. Nil adds nothing.
var Shift atomic.Pointer[int64]

// Now returns the current local time, on the shifted wall clock. Its monotonic reading is the real one, as it is when
// the machine's clock is set.
func Now() Time {
	t := unshifted()
	if at := Shift.Load(); at != nil {
		t.addSec(atomic.LoadInt64(at))
	}
	return t
}

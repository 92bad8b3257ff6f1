package segment

import (
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Whatever the length of a segment's pages, about one roll in queue.WorkRolls puts a work record, and there is no long
// stretch without one.
func TestWorkRecordsAreSpreadOverRolls(t *testing.T) {
	for _, step := range []queue.Offset{1, 32, 64, 100, 320, 3200, 32_000, 320_000} {
		n, gap, longestGap := 0, 0, 0
		for i := range queue.Offset(8000) {
			gap++
			if needsWorkRecord(i * step) {
				n, gap = n+1, 0
			}
			longestGap = max(longestGap, gap)
		}
		if n < 800 || n > 1200 || longestGap > 120 {
			t.Errorf("with pages of %d: %d of 8000 rolls put a work record, with a gap of up to %d; want about 1000 and at most 120", step, n, longestGap)
		}
	}
}

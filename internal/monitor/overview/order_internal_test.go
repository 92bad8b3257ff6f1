package overview

import "testing"

func TestErrorFilterOmitsEveryWarning(t *testing.T) {
	f := &filter{severity: filterErrors, order: sortByHarm}
	for r, want := range map[rank]int{rankFailed: 1, lastErrorRank: 1, lastErrorRank + 1: 0, lastWarningRank: 0, rankHealthy: 0} {
		if got := len(f.arrange([]row{{key: sortKey{rank: r}}}, topicIndex{})); got != want {
			t.Errorf("rank %d: got %d rows, want %d", r, got, want)
		}
	}
}

package jobqueues

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/bench/internal/result"
)

func TestJournalMustHaveEveryJob(t *testing.T) {
	for want, ids := range map[string][]int{"": {2, 0, 1, 1}, "job 1 has left": {0, 2, 2}, "job 3 was handled": {0, 1, 2, 3}} {
		var text []byte
		for _, id := range ids {
			text = fmt.Appendf(text, "{\"id\": %d}\n", id)
		}
		path := filepath.Join(t.TempDir(), "journal")
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := readJournal(path, 3); (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("the jobs %v of 3 give the error %v, want %q", ids, err, want)
		}
	}
}

func TestRatesLeaveOutTheWarmUp(t *testing.T) {
	// The last call ends after the load, when it no longer competes with the other caller.
	calls := []call{{Begin: 0, End: 1.5}, {Begin: 1.5, End: 2}, {Begin: 2, End: 2.5}, {Begin: 2.95, End: 3.05}}
	if got := callRate(calls, load{Callers: 2, Seconds: 3}, 2).Out; got != 4 {
		t.Errorf("the rate of the calls is %g, want 4", got)
	}
	// The first jobs are slow, and the last one waits for its retry.
	journal := make([]handled, 100)
	for i := range journal {
		journal[i].End = float64(min(i, 20)) + float64(i)/8
	}
	journal[99].End += 60
	if got := drainRate(journal, 99); got.Out != 8 || got.Twice != 1 {
		t.Errorf("the drain has the rate %g and %d duplicates, want 8 and 1", got.Out, got.Twice)
	}
}

func TestLostNotificationsAreCountedApart(t *testing.T) {
	calls := []call{{Begin: 0, End: 0.25}, {Begin: 0.25, End: 2, Lost: true}, {Begin: 2, End: 2.25}}
	if got := callRate(calls, load{Callers: 1, Seconds: 3}, 0); got.Out != 4 || got.Unnotified != 1 || got.Sent != 3 {
		t.Errorf("the rate is %g, and %d of %d are lost, want 4, and 1 of 3", got.Out, got.Unnotified, got.Sent)
	}
}

func TestRatiosCompareWithTheSameLanguage(t *testing.T) {
	var runs []result.Run
	for name, rate := range map[string]float64{"spillway-typescript": 8, "bullmq": 2, "spillway-python": 3, "celery": 6} {
		runs = append(runs, result.Run{Workload: Drain, Peer: name, Scale: 1, Status: result.OK, Out: rate})
	}
	ratios := map[string]float64{}
	for _, row := range Medians(runs, 1) {
		ratios[row.Peer] = row.RatioOut.Median
	}
	if ratios["bullmq"] != 4 || ratios["celery"] != 0.5 {
		t.Errorf("the ratios are %v, want 4 for BullMQ and 0.5 for Celery", ratios)
	}
}

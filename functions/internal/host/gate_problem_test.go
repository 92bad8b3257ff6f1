package host_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/bucketowner"
)

// The standard stack's alarm counts the compactor's failures, and the lean one's the metric Problems.
func TestClosedGateRaisesTheAlarmsAndIsAProblem(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		gateOf := func(table string) *bucketowner.Gate {
			return (&bucketowner.Stores{Meta: a.deps.Meta, Blob: a.deps.Blob, Clock: time.Now, Table: table, Bucket: "bucket"}).Gate()
		}
		if err := gateOf("original").TakeOver(t.Context()); err != nil {
			t.Fatal(err)
		}
		var log bytes.Buffer
		a.env, a.deps.Gate = map[string]string{"SPILLWAY_METRICS": "bulk", "SPILLWAY_PROBLEM_METRIC": "true"}, gateOf("table")
		compactor := a.start("compactor", &log)
		for run := range 3 {
			if err := compactor.Compact(t.Context()); err == nil || !strings.Contains(metricsIn(t, &log), "Problems=1") {
				t.Errorf("run %d returned %v and wrote %s, want an error and a problem", run, err, &log)
			}
			time.Sleep(5 * time.Minute)
		}
		const command = "spillway takeover --aws --table table --bucket bucket"
		if got := call(t, a.consume, event("GET", "/v1/overview", "", nil)); !strings.Contains(got.Body, `"gate_closed"`) || !strings.Contains(got.Body, command) {
			t.Errorf("the overview lacks the problem: %s", got.Body)
		}
	})
}

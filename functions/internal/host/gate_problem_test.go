package host_test

import (
	"bytes"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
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

// No compactor runs on the copy, and each dispatcher has a process of its own.
func TestFunctionsOnACopyHoldBackTriggers(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		must := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		records := memmeta.New(t)
		original := &bucketowner.Stores{Meta: records, Blob: a.deps.Blob, Clock: time.Now, Table: "original", Bucket: "bucket"}
		must(original.Gate().Maintain(t.Context()))
		copied := original.With(records.Clone(), a.deps.Blob)
		copied.Table = "table"
		time.Sleep(bucketowner.RotationInterval)
		must(original.Gate().Maintain(t.Context()))

		a.deps.Meta, a.deps.Gate = copied.Meta, copied.Gate()
		a.declare(declarations(`{"topics":{"t":{"subscriptions":{"s":{"trigger":{"function":"handler"}}}}}}`))
		send := func(want int64) {
			t.Helper()
			call(t, a.start("produce", io.Discard), event("POST", "/v1/topics/t/messages", `{"messages":[{"body":"job"}]}`, nil))
			time.Sleep(time.Minute)
			if got := a.handled.Load(); got != want || a.dispatchers.Load() == 0 {
				t.Errorf("%d dispatchers have handled %d messages, want %d", a.dispatchers.Load(), got, want)
			}
		}
		send(0)
		if got := call(t, a.start("leader", io.Discard), event("GET", "/v1/overview", "", nil)); !strings.Contains(got.Body, `"deliveries_held"`) {
			t.Errorf("the overview lacks the problem: %s", got.Body)
		}
		must(copied.Gate().ResumeDeliveries(t.Context()))
		send(2)
	})
}

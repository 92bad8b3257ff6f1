package host_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/host"
	stack "github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// metricsIn empties a log and returns the metrics that it declared, as "Calls=1 Faults=0; Problems=1" for two lines. It
// leaves out the durations and sizes of requests, but checks that there is a duration for each.
func metricsIn(t *testing.T, log *bytes.Buffer) string {
	t.Helper()
	var lines []string
	for line := range bytes.Lines(log.Bytes()) {
		var values map[string]any
		var declared struct {
			AWS struct {
				CloudWatchMetrics []struct{ Metrics []struct{ Name string } }
			} `json:"_aws"`
		}
		if json.Unmarshal(line, &values) != nil || json.Unmarshal(line, &declared) != nil {
			t.Fatalf("invalid log line %s", line)
		}
		if durations, ok := values["Duration"].([]any); ok && float64(len(durations)) != values["Calls"] {
			t.Errorf("the durations do not match the calls in %s", line)
		}
		for _, directive := range declared.AWS.CloudWatchMetrics {
			var metrics []string
			for _, m := range directive.Metrics {
				if m.Name != "Duration" && m.Name != "Received" && m.Name != "Sent" {
					metrics = append(metrics, fmt.Sprint(m.Name, "=", values[m.Name]))
				}
			}
			lines = append(lines, strings.Join(metrics, " "))
		}
	}
	log.Reset()
	return strings.Join(lines, "; ")
}

func wantMetrics(t *testing.T, log *bytes.Buffer, want string) {
	t.Helper()
	if got := metricsIn(t, log); got != want {
		t.Fatalf("metrics = %q, want %q", got, want)
	}
}

// inLeanAccount runs test with the settings of the lean stack, and a leader that writes to log.
func inLeanAccount(t *testing.T, test func(t *testing.T, a *account, log *bytes.Buffer)) {
	inAccount(t, func(t *testing.T, a *account) {
		a.env = map[string]string{
			"SPILLWAY_METRICS": "bulk", "SPILLWAY_PROBLEM_METRIC": "true", "SPILLWAY_OLDEST_MESSAGE_AGE": "150s", "SPILLWAY_AGES": "orders/audit",
		}
		var log bytes.Buffer
		a.leader = a.start("leader", &log)
		a.want(a.consume, "PUT ", "{}", "201 ")
		test(t, a, &log)
	})
}

func TestBulkMetricsSumRequests(t *testing.T) {
	inLeanAccount(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		get := func(n int) {
			for range n {
				a.want(a.leader, "GET /subscriptions", "", "200 ")
			}
		}
		get(1)
		wantMetrics(t, log, "Calls=1")
		get(99)
		wantMetrics(t, log, "")
		a.want(a.leader, "GET /subscriptions/none", "", "404 ")
		wantMetrics(t, log, "Calls=1 Faults=0 Refused=1")
		get(3)
		wantMetrics(t, log, "Calls=100")
		time.Sleep(10 * time.Second)
		get(3)
		wantMetrics(t, log, "Calls=3")

		// Requests from before a pause keep their time.
		before := fmt.Sprint(`"Timestamp":`, time.Now().UnixMilli())
		time.Sleep(time.Hour)
		get(2)
		if strings.Count(log.String(), before) != 1 {
			t.Errorf("want one line with %s:\n%s", before, log)
		}
		wantMetrics(t, log, "Calls=2; Calls=1")
		a.tick(nil)
		wantMetrics(t, log, "Calls=1")
	})
}

func TestIdleLeanStackWritesNothing(t *testing.T) {
	inLeanAccount(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		compactor := a.start("compactor", log)
		for range 3 {
			a.settle(billing(10))
			if err := compactor.Compact(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if log.Len() > 0 {
			t.Errorf("the log is not empty:\n%s", log)
		}
	})
}

func TestOldMessageIsAProblem(t *testing.T) {
	inLeanAccount(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		a.want(a.consume, "PUT /subscriptions/audit", "{}", "201 ")
		a.settle(nil)
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		a.tick(nil)
		wantMetrics(t, log, "OldestMessageAge=60; OldestMessageAge=60")
		a.settle(nil)
		log.Reset()
		a.tick(nil)
		if !strings.Contains(log.String(), `"subscription orders/audit has the error no_consumer"`) {
			t.Errorf("the log does not describe the problem:\n%s", log)
		}
		wantMetrics(t, log, "OldestMessageAge=540; SubscriptionErrors=1; Problems=1; OldestMessageAge=540")
	})
}

func TestExpiredClaimIsNoticedAtTheNextTick(t *testing.T) {
	inLeanAccount(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		a.want(a.consume, "PUT /subscriptions/s", `{"max_latency":3600}`, "201 ") // more than the stack's default
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		a.want(a.consume, "POST /subscriptions/s/claims", `{"visibility_timeout":630}`, `"receipt"`)
		for range 10 {
			a.tick(nil)
		}
		wantMetrics(t, log, "")
		a.tick(nil)
		wantMetrics(t, log, "OldestMessageAge=660")
	})
}

func TestHungHandlerIsAProblem(t *testing.T) {
	inLeanAccount(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		a.want(a.consume, "PUT /subscriptions/s", "{}", "201 ")
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		a.want(a.consume, "POST /subscriptions/s/claims", `{"visibility_timeout":630}`, `"receipt"`)
		for range 2 {
			a.tick(nil)
		}
		wantMetrics(t, log, "")
		a.tick(nil)
		wantMetrics(t, log, "SubscriptionErrors=1; Problems=1")
	})
}

func TestFaultsAreProblems(t *testing.T) {
	inLeanAccount(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		broken := a.startBroken("leader", log, func(meta.Key) bool { return true })
		a.want(broken, "GET ", "", "503 ")
		wantMetrics(t, log, "Calls=1 Faults=1 Refused=0; Problems=1")
		if broken.Run(t.Context(), stack.Leader{Source: stack.Tick}) == nil {
			t.Error("the tick did not fail")
		}
		wantMetrics(t, log, "Faults=1; Problems=1")
		if broken.Compact(t.Context()) == nil {
			t.Error("the compactor did not fail")
		}
		wantMetrics(t, log, "Faults=1; Problems=1")

		a.env = nil
		a.want(a.startBroken("leader", log, func(meta.Key) bool { return true }), "GET ", "", "503 ")
		wantMetrics(t, log, "Calls=1 Faults=1 Refused=0")
	})
}

func TestDeadLettersAreAProblem(t *testing.T) {
	inLeanAccount(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		call(t, a.consume, event("PUT", "/v1/topics/dead", "{}", nil))
		a.want(a.consume, "PUT /subscriptions/s", `{"max_deliveries":1,"dead_letter_topic":"dead"}`, "201 ")
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		a.want(a.consume, "POST /subscriptions/s/claims", "{}", `"receipt"`)
		time.Sleep(time.Hour)
		a.want(a.start("consume", log), "POST /subscriptions/s/claims", "{}", "200 ")
		wantMetrics(t, log, "DeadLetters=1; Problems=1; Calls=1")
	})
}

func TestOverdueCompactionIsAProblem(t *testing.T) {
	inLeanAccount(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		work := &record.RetentionWork{Due: queue.MillisOf(time.Now().Add(-3 * time.Hour)), Topic: seed.IDs(t).Topic()}
		if _, err := a.deps.Meta.Apply(t.Context(), meta.Put{Record: work, Version: 1}); err != nil {
			t.Fatal(err)
		}
		for range 15 {
			a.tick(nil)
		}
		wantMetrics(t, log, "")
		time.Sleep(time.Minute)
		if err := a.leader.Run(t.Context(), stack.Leader{Source: stack.Tick}); err == nil || !strings.Contains(err.Error(), "overdue: compaction") {
			t.Errorf("the tick ended with %v", err)
		}
		wantMetrics(t, log, "Faults=1; Problems=1")
		if err := a.start("compactor", io.Discard).Compact(t.Context()); err != nil {
			t.Fatal(err)
		}
		a.tick(nil)
		wantMetrics(t, log, "")
		a.wantTicks(1, nil, map[string]int64{"query": 1})
	})
}

func TestInvalidMetricsSettings(t *testing.T) {
	invalid := map[string]string{"SPILLWAY_METRICS": "some", "SPILLWAY_PROBLEM_METRIC": "1", "SPILLWAY_OLDEST_MESSAGE_AGE": "900"}
	for name, value := range invalid {
		env := map[string]string{"SPILLWAY_TABLE": "table", "SPILLWAY_BUCKET": "bucket", "AWS_REGION": "eu-west-1", name: value}
		if _, err := host.FromEnvironment("leader", func(k string) string { return env[k] }); !strings.Contains(fmt.Sprint(err), name) {
			t.Errorf("%s=%s: error = %v", name, value, err)
		}
	}
}

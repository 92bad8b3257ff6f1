package host_test

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	stack "github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// inStandardStack runs test with the metrics of a standard stack, which has all alarms and no metric Problems. The leader
// and consume write to log.
func inStandardStack(t *testing.T, test func(t *testing.T, a *account, log *bytes.Buffer)) {
	inAccount(t, func(t *testing.T, a *account) {
		a.env = map[string]string{
			"SPILLWAY_METRICS": preset.Defaults(preset.Standard).Metrics, "SPILLWAY_OLDEST_MESSAGE_AGE": "150s", "SPILLWAY_AGES": "orders/s",
		}
		var log bytes.Buffer
		a.leader, a.consume = a.start("leader", &log), a.start("consume", &log)
		a.want(a.consume, "PUT ", "{}", "201 ")
		test(t, a, &log)
	})
}

// breachingMinutes returns the minutes in which a log has a value above 0 for a metric with the dimensions Table and one more.
func breachingMinutes(t *testing.T, log *bytes.Buffer, metric, dimension, value string) (minutes []int64) {
	t.Helper()
	for line := range bytes.Lines(log.Bytes()) {
		var fields map[string]any
		var declared struct {
			AWS struct {
				Timestamp         int64
				CloudWatchMetrics []struct {
					Dimensions [][]string
					Metrics    []struct{ Name string }
				}
			} `json:"_aws"`
		}
		if json.Unmarshal(line, &fields) != nil || json.Unmarshal(line, &declared) != nil {
			t.Fatalf("invalid log line %s", line)
		}
		n, _ := fields[metric].(float64)
		for _, d := range declared.AWS.CloudWatchMetrics {
			if n > 0 && fields[dimension] == value && slices.Contains(d.Metrics, struct{ Name string }{metric}) &&
				slices.Equal(d.Dimensions[0], []string{emf.Table, dimension}) {
				minutes = append(minutes, declared.AWS.Timestamp/time.Minute.Milliseconds())
			}
		}
	}
	return slices.Compact(minutes)
}

// OldestMessageTooOld and the alarms of subscriptionAges need a value in five consecutive minutes, even without any traffic.
func TestBulkMetricsReportALateMessageEveryMinute(t *testing.T) {
	inStandardStack(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		a.want(a.consume, "PUT /subscriptions/s", "{}", "201 ")
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		a.settle(nil)
		log.Reset()
		const ticks = 30
		for range ticks {
			a.tick(nil)
		}
		for _, series := range [][3]string{{emf.SubscriptionErrors, emf.Function, "leader"}, {emf.OldestMessageAge, emf.Subscription, "orders/s"}} {
			if got := breachingMinutes(t, log, series[0], series[1], series[2]); len(got) != ticks {
				t.Errorf("%v has a value in %d of %d minutes", series, len(got), ticks)
			}
		}
	})
}

func TestBulkMetricsReportDeadLettersAtOnce(t *testing.T) {
	inStandardStack(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		call(t, a.consume, event("PUT", "/v1/topics/dead", "{}", nil))
		a.want(a.consume, "PUT /subscriptions/s", `{"max_deliveries":1,"dead_letter_topic":"dead"}`, "201 ")
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		a.want(a.consume, "POST /subscriptions/s/claims", "{}", `"receipt"`)
		time.Sleep(time.Hour)
		a.want(a.consume, "POST /subscriptions/s/claims", "{}", "200 ")
		if got := breachingMinutes(t, log, emf.DeadLetters, emf.Function, "consume"); len(got) != 1 {
			t.Errorf("DeadLetters has a value in %d minutes, want 1:\n%s", len(got), log)
		}
	})
}

// Wake-ups keep LeaderNotRun quiet, so they must raise LeaderErrors if the schedule has stopped.
func TestWakeUpFailsIfTicksHaveStopped(t *testing.T) {
	inStandardStack(t, func(t *testing.T, a *account, _ *bytes.Buffer) {
		wake := func() error { return a.leader.Run(t.Context(), stack.Leader{Source: stack.Wake, ScaleOnly: true}) }
		a.settle(nil)
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		if err := wake(); err != nil {
			t.Fatalf("with a working schedule: %v", err)
		}
		time.Sleep(16 * time.Minute)
		if err := wake(); err == nil || !strings.Contains(err.Error(), "background work is overdue") {
			t.Errorf("after 16 minutes without a tick: %v", err)
		}
		a.settle(nil)
		if err := wake(); err != nil {
			t.Errorf("after the schedule has resumed: %v", err)
		}
	})
}

func TestBulkMetricsKeepTheAuditTrail(t *testing.T) {
	inStandardStack(t, func(t *testing.T, a *account, log *bytes.Buffer) {
		log.Reset()
		a.want(a.consume, "PATCH ", `{"max_delay":60}`, "200 ")
		a.want(a.consume, "PUT /subscriptions/s", "{}", "201 ")
		a.want(a.consume, "DELETE /subscriptions/s", "", "20")
		for _, operation := range []string{"updateTopic", "createSubscription", "deleteSubscription"} {
			if strings.Count(log.String(), `"operation":"`+operation+`"`) != 1 {
				t.Errorf("want one line for %s:\n%s", operation, log)
			}
		}
	})
}

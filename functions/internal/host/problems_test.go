package host_test

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	stack "github.com/spillway-mq/spillway/internal/aws/event"
)

// alarmed is an account whose leader writes its metrics to log.
type alarmed struct {
	*account
	log bytes.Buffer
}

func inAlarmedAccount(t *testing.T, test func(t *testing.T, a *alarmed)) {
	inAccount(t, func(t *testing.T, account *account) {
		a := &alarmed{account: account}
		a.recycleLeader()
		test(t, a)
	})
}

func (a *alarmed) recycleLeader() { a.leader = a.start("leader", &a.log) }

// breaches runs n ticks, and returns an x for each that wrote SubscriptionErrors and a dot for each other.
func (a *alarmed) breaches(n int) string {
	var ticks strings.Builder
	for range n {
		ticks.WriteString(a.breachAfter(time.Minute))
	}
	return ticks.String()
}

// breachAfter is breaches for one tick after the given pause.
func (a *alarmed) breachAfter(pause time.Duration) string {
	time.Sleep(pause)
	a.log.Reset()
	if err := a.leader.Run(a.t.Context(), stack.Leader{Source: stack.Tick, Dispatcher: "consume"}); err != nil {
		a.t.Fatal(err)
	}
	a.running.Wait()
	if strings.Contains(metricsIn(a.t, &a.log), "SubscriptionErrors=") {
		return "x"
	}
	return "."
}

func (a *alarmed) wantBreaches(want string) {
	a.t.Helper()
	if got := a.breaches(len(want)); got != want {
		a.t.Fatalf("ticks with errors:\n got %s\nwant %s", got, want)
	}
}

func (a *alarmed) compact() {
	a.t.Helper()
	if err := a.start("compactor", io.Discard).Compact(a.t.Context()); err != nil {
		a.t.Fatal(err)
	}
}

// holdDeadLetters leaves two messages in the subscription s of the topic dead, which has the given settings.
func (a *alarmed) holdDeadLetters(settings string) {
	call(a.t, a.consume, event("PUT", "/v1/topics/dead", settings, nil))
	call(a.t, a.consume, event("PUT", "/v1/topics/dead/subscriptions/s", "{}", nil))
	a.want(a.consume, "PUT ", "{}", "201 ")
	a.want(a.consume, "PUT /subscriptions/s", `{"max_deliveries":1,"dead_letter_topic":"dead"}`, "201 ")
	a.want(a.produce, "POST /messages", `{"messages":[{},{}]}`, `"id"`)
	a.want(a.consume, "POST /subscriptions/s/claims", `{"max_messages":2}`, `"receipt"`)
	time.Sleep(time.Minute)
	a.want(a.consume, "POST /subscriptions/s/claims", "{}", "200 ")
}

func TestLossWithoutBacklogIsAnError(t *testing.T) {
	for name, c := range map[string]struct{ topic, subscription, ticks string }{
		"dropped by retention": {`{"retention":{"age":60}}`, "{}", "xxxxxxxxxx"},
		"expired":              {`{"default_ttl":20}`, "{}", "xxxxxxxxxx"},
		"excluded by a filter": {`{"retention":{"age":60}}`, `{"filter":{"headers":{"kind":["other"]}}}`, ".........."},
	} {
		t.Run(name, func(t *testing.T) {
			inAlarmedAccount(t, func(_ *testing.T, a *alarmed) {
				a.want(a.consume, "PUT ", c.topic, "201 ")
				a.want(a.consume, "PUT /subscriptions/s", c.subscription, "201 ")
				a.wantBreaches("..........")
				a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
				time.Sleep(2 * time.Hour) // no tick sees the backlog
				a.compact()
				a.wantBreaches(c.ticks)
				a.recycleLeader()
				a.wantBreaches(c.ticks)
			})
		})
	}
}

func TestDismissingALossEndsTheAlarm(t *testing.T) {
	inAlarmedAccount(t, func(_ *testing.T, a *alarmed) {
		a.want(a.consume, "PUT ", `{"retention":{"age":60}}`, "201 ")
		a.want(a.consume, "PUT /subscriptions/s", "{}", "201 ")
		a.wantBreaches(".")
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		a.wantBreaches("xxxxxxxxxxxx")
		if _, err := a.consume.System.Diagnose.Dismiss(a.t.Context(), "orders", "s", "dropped"); err != nil {
			a.t.Fatal(err)
		}
		a.wantBreaches("..........")
		a.wantTicks(3, nil, map[string]int64{"query": 3})
	})
}

func TestLastingErrorSurvivesNewLeaders(t *testing.T) {
	inAlarmedAccount(t, func(_ *testing.T, a *alarmed) {
		a.want(a.consume, "PUT ", "{}", "201 ")
		a.want(a.consume, "PUT /subscriptions/s", `{"max_latency":150}`, "201 ")
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		for _, want := range "..xxxxxx" {
			a.recycleLeader()
			a.wantBreaches(string(want))
		}
	})
}

func TestDeadLetteringEveryMessageIsAnError(t *testing.T) {
	inAlarmedAccount(t, func(t *testing.T, a *alarmed) {
		a.holdDeadLetters("{}")
		var got string
		for i := range 12 {
			a.want(a.produce, "POST /messages", `{"messages":[{},{},{},{},{}]}`, `"id"`)
			a.want(a.consume, "POST /subscriptions/s/claims", `{"max_messages":5,"visibility_timeout":1}`, `"receipt"`)
			time.Sleep(2 * time.Second)
			a.want(a.consume, "POST /subscriptions/s/claims", `{"max_messages":5}`, "200 ")
			if i == 8 {
				a.recycleLeader()
			}
			got += a.breachAfter(58 * time.Second)
		}
		if want := "..xxxxxxxxxx"; got != want { // an error once the dead letters span two minutes
			t.Errorf("ticks with errors = %s, want %s", got, want)
		}
	})
}

// The subscription itself does not change, and has no message.
func TestDeletedQueueOfAnSNSSubscriptionIsAnError(t *testing.T) {
	inAlarmedAccount(t, func(_ *testing.T, a *alarmed) {
		f := a.startSNS()
		f.post("sns", "CreateTopic&Name=orders", "TopicArn")
		f.post("sqs", "CreateQueue&QueueName=jobs", "QueueUrl")
		f.post("sns", "Subscribe&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:jobs"+ordersTopic, "SubscriptionArn")
		a.wantBreaches(strings.Repeat(".", 40))
		f.post("sqs", "DeleteQueue&QueueUrl=https://queues.example/000000000000/jobs", "DeleteQueueResponse")
		a.wantBreaches("xxxxxxxxxx")
	})
}

// The dead-letter topic and its source, which has a warning, are checked every ten minutes.
func TestOldDeadLettersStoreCalls(t *testing.T) {
	inAlarmedAccount(t, func(t *testing.T, a *alarmed) {
		a.holdDeadLetters("{}")
		a.wantBreaches(strings.Repeat(".", 124)) // until after a scan
		a.wantTicks(30, nil, map[string]int64{
			"query activity": 30, "query": 2, "query topic": 9, "get all head": 6, "get head": 12, "get cursor": 3, "get": 12, "put activity": 6,
		})
		a.log.Reset()
		a.tick(nil)
		if got := metricsIn(t, &a.log); !strings.Contains(got, fmt.Sprint("OldestMessageAge=", 155*60)) {
			t.Errorf("a tick wrote %s, want the age of the dead letters", got)
		}
	})
}

func TestIdleLeaderNoticesAHungHandlerOfDeadLetters(t *testing.T) {
	inAlarmedAccount(t, func(t *testing.T, a *alarmed) {
		a.env = map[string]string{"SPILLWAY_OLDEST_MESSAGE_AGE": "150s"}
		a.recycleLeader()
		a.holdDeadLetters("{}")
		a.wantBreaches("..........")
		call(t, a.consume, event("POST", "/v1/topics/dead/subscriptions/s/claims", `{"max_messages":2,"visibility_timeout":3600}`, nil))
		a.wantBreaches("..xxxx")
	})
}

func TestIdleLeaderNoticesTheLossOfDeadLetters(t *testing.T) {
	for settings, want := range map[string]int{
		`{"retention":{"age":7200}}`: 90, // a quarter of the age remains
		`{"default_ttl":5400}`:       90,
	} {
		inAlarmedAccount(t, func(t *testing.T, a *alarmed) {
			a.holdDeadLetters(settings)
			if got := strings.Index(a.breaches(want+5), "xxx") + 1; got < want || got >= want+3 {
				t.Errorf("%s: the first error is in tick %d, want %d to %d", settings, got, want, want+2)
			}
		})
	}
}

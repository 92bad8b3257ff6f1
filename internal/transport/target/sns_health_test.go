package target

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func (f *snsFixture) wantProblems(name string, want ...string) []wire.Problem {
	f.t.Helper()
	m, err := f.Catalog.Reload(f.ctx, snsTopic)
	f.Must(err)
	report, err := f.Diagnose.Subscription(f.ctx, m, m.Subscriptions[name], snsTopic)
	f.Must(err)
	var got []string
	for _, p := range report.Problems {
		got = append(got, fmt.Sprintf("%s %s %d", p.Severity, p.Code, p.Messages))
	}
	f.want("problems", got, want)
	return report.Problems
}

func TestSNSDeadLettersAreAProblemForADayOrUntilDismissed(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.createQueue("dead", topics.Config{})
		f.subscribe("q", record.SNSSubscription{RedrivePolicy: toDeadJSON})
		f.publish("a", "b", "c")
		f.dispatch("q")
		f.Must(f.Diagnose.Dismiss(f.ctx, snsTopic, "q", wire.ProblemDropped))
		const noQueue = "error trigger_failing 0"
		for _, p := range f.wantProblems("q", noQueue, "warning dead_letters 3")[1:] {
			f.want(p.Cause, strings.Contains(p.Cause, "the queue does not exist"), true)
			f.want("command", p.Command, "spillway redrive dead --subscription sqs --source-subscription q --filter sqs:sns-topic="+string(f.Topic(snsTopic).ID()))
		}
		f.Must(f.Diagnose.Dismiss(f.ctx, snsTopic, "q", wire.ProblemDeadLetters))
		for range 2 {
			f.wantProblems("q", noQueue)
			time.Sleep(time.Minute)
			f.publish("d")
			f.dispatch("q")
			f.wantProblems("q", noQueue, "warning dead_letters 1")
			time.Sleep(24 * time.Hour)
		}
	})
}

func TestSNSUndeliveredMessagesAreCountedAndAreNoSuccess(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.subscribe("q", record.SNSSubscription{RedrivePolicy: toDeadJSON})
		f.publish("a", "b")
		f.want("last success after drops", f.dispatch("q").LastSuccess, queue.Millis(0))
		f.createQueue("dead", topics.Config{})
		f.publish("c", "d")
		f.want("last success after dead letters", f.dispatch("q").LastSuccess, queue.Millis(0))
		f.createQueue("q", topics.Config{MaxMessageBytes: 2000})
		f.publish("e", strings.Repeat("x", 2001))
		f.want("a mixed batch is a success", f.dispatch("q").LastSuccess > 0, true)
		m := f.metrics
		f.want("metrics", []int64{m.acknowledged.Load(), m.dropped.Load(), m.deadLettered.Load(), m.finishedDead.Load()}, []int64{1, 2, 3, 3})
	})
}

func TestSNSFailingEndpointIsAProblemDespiteFilteredMessages(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.createQueue("dead", topics.Config{})
		e := f.subscribeHTTP(500, record.SNSSubscription{FilterPolicy: `{"n":[1]}`, FilterPolicyScope: "MessageBody", RedrivePolicy: toDeadJSON})
		f.Must(f.confirm(f.Process))
		f.publish(`{"n":1}`)
		var dispatcher sync.WaitGroup
		dispatcher.Go(func() { f.want("error", f.dispatchIn(f.Process), nil) })
		for range 3 { // the failures last less than a minute, so they only explain the wait
			time.Sleep(2 * time.Second)
			f.publish("filtered")
			time.Sleep(16 * time.Second)
			f.wantProblems("h", "info trigger_failing 1", "info backoff 1")
		}
		dispatcher.Wait()
		f.want("last success", f.dispatch("h").LastSuccess, queue.Millis(0))
		e.status = http.StatusOK
		f.publish(`{"n":1}`)
		f.dispatch("h")
		f.wantProblems("h", "warning dead_letters 1")
	})
}

func TestSNSDropsAreLoggedWithACommandThatRecoversThem(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		var log bytes.Buffer
		f.Triggers.Logger = slog.New(slog.NewTextHandler(&log, nil))
		f.createQueue("q", topics.Config{})
		f.subscribe("q", record.SNSSubscription{RawMessageDelivery: true})
		f.publish("delivered")
		f.dispatch("q")
		f.Must(f.Topics.Delete(f.ctx, "q"))
		time.Sleep(time.Until(time.Now().Truncate(time.Hour).Add(time.Hour)))

		// A message that is older than the first drop is still in flight, and the seek must not skip it.
		from := f.Millis()
		f.publish("payload")
		f.Claim(snsTopic, "q", 1)
		time.Sleep(time.Second)
		for range 5 {
			next := time.Now().Add(4 * time.Minute)
			f.publish("payload")
			f.Must(f.dispatchIn(f.Process))
			time.Sleep(time.Until(next))
		}
		command := "spillway subscription seek t.sns q --to " + from.String()
		f.want("commands in "+log.String(), strings.Count(log.String(), command), 2)
		f.want("payload in the log", strings.Contains(log.String(), "payload"), false)

		f.createQueue("q", topics.Config{})
		f.want("command", f.wantProblems("q", "error dropped 6")[0].Command, command)
		f.Must(f.Topics.Seek(f.ctx, snsTopic, "q", topics.Start{Kind: topics.StartTime, Time: from}))
		f.dispatch("q")
		f.want("recovered", len(f.receive("q")), 6)
		f.want("command", f.wantProblems("q", "warning dropped 6")[0].Command, "spillway subscription dismiss t.sns q dropped")
	})
}

func (f *snsFixture) wantAdvice(p wire.Problem, action, command string) {
	f.t.Helper()
	if !strings.Contains(p.Action, action) || !strings.HasPrefix(p.Command, "spillway "+command) {
		f.t.Errorf("the advice is %q with %q, want %q with %q", p.Action, p.Command, action, command)
	}
}

func TestSNSDropsOfAnOlderVersionAreRecoveredOnce(t *testing.T) {
	for newDrops, want := range []string{"If that was a seek", "A seek has moved"} {
		simulateSNS(t, func(f *snsFixture) {
			f.ordering = record.OrderingKey
			f.subscribe("q", record.SNSSubscription{})
			time.Sleep(time.Second)
			f.PutRecord(&record.TriggerState{
				Trigger: f.Topic(snsTopic).Subscriptions["q"].Trigger.ID, Expires: f.Millis().Add(time.Hour),
				Drops: record.TriggerDrops{Messages: 1, Last: f.Millis()},
			})
			for range newDrops {
				f.publishOrder("open")
				f.dispatch("q")
			}
			f.createQueue("q", topics.Config{})
			time.Sleep(time.Minute)
			dropped := fmt.Sprint("error dropped ", 1+newDrops)
			f.wantAdvice(f.wantProblems("q", dropped)[0], "or redriven since. The recovered messages arrive after", "subscription seek")
			f.Must(f.Topics.Seek(f.ctx, snsTopic, "q", topics.Start{}))
			f.dispatch("q")
			if newDrops > 0 { // its recovery has ended the loss
				dropped = "warning dropped 2"
			}
			f.wantAdvice(f.wantProblems("q", dropped)[0], want, "subscription dismiss")
		})
	}
}

func TestSNSRedriveIsAdvisedWhileDeadLettersRemain(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Minute} {
		simulateSNS(t, func(f *snsFixture) {
			f.createQueue("dead", topics.Config{DefaultDelay: delay})
			f.subscribe("q", record.SNSSubscription{RedrivePolicy: toDeadJSON})
			f.publish("a", "b")
			f.dispatch("q")
			f.createQueue("q", topics.Config{})
			problem := func() wire.Problem { return f.wantProblems("q", "warning dead_letters 2")[0] }
			awaitDelay := func() {
				time.Sleep(5 * time.Minute)
				f.Must(delaytest.PromoteAll(f.ctx, f.Delay))
			}
			f.wantAdvice(problem(), "Then redrive", "redrive")
			awaitDelay()
			f.Ack("dead", record.SQSSubscription, testsys.Receipts(f.Claim("dead", record.SQSSubscription, 1))...) // half of a batch
			f.wantAdvice(problem(), "Then redrive", "redrive")
			f.wantRedriven(1)
			f.dispatch("q")
			f.wantAdvice(problem(), "is empty now", "subscription dismiss")
			f.Send("dead", produce.Message{Body: []byte("other")})
			awaitDelay()
			f.wantAdvice(problem(), "older versions have no source", "subscription dismiss")
		})
	}
}

func TestSNSPausedSubscriberIsNotToldToPause(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.subscribe("q", record.SNSSubscription{})
		f.Must(f.Topics.PauseSubscription(f.ctx, snsTopic, "q", true))
		f.wantAdvice(f.wantProblems("q", "error trigger_failing 0", "info paused 0")[0], "before you resume", "trigger show")
	})
}

func TestSNSHTTPSubscriberShowsTheTimeoutOfItsRequests(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.subscribeHTTP(http.StatusOK, record.SNSSubscription{})
		got, err := f.Triggers.Get(f.ctx, snsTopic, "h")
		f.Must(err)
		f.want("timeout", got.Timeout, 15*time.Second)
	})
}

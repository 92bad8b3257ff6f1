package diagnose_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// traffic produces and finishes the given numbers of messages every 10 seconds, each time in a new process.
func (f *fixture) traffic(d time.Duration, produced, finished int) {
	for range d / (10 * time.Second) {
		f.Advance(10 * time.Second)
		f.Restart()
		if produced > 0 {
			f.Send(f.topic, slices.Repeat([]produce.Message{{Body: []byte("x")}}, produced)...)
		}
		f.Ack(f.topic, "worker", f.claim(finished)...)
	}
}

func (f *fixture) wantCause(problem, text string) {
	f.T.Helper()
	if cause := f.want(problem).Problems[0].Cause; !strings.Contains(cause, text) {
		f.T.Errorf("got the cause %q, want it to contain %q", cause, text)
	}
}

func (f *fixture) dismiss(code string) error {
	_, err := f.Diagnose.Dismiss(f.T.Context(), f.topic, "worker", code)
	return err
}

func TestFallingBehind(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.traffic(2*time.Minute, 100, 10)
		f.wantCause("info falling_behind 1080", "being measured")
		f.traffic(30*time.Second, 100, 10)
		f.wantCause("info falling_behind 1350",
			"waited for 2 minutes. In the last 30 seconds, messages arrived at 10 per second and were finished at 1 per second.")
		f.traffic(30*time.Second, 100, 10)
		f.want("info falling_behind 1620")
		f.traffic(time.Minute, 10, 11)
		f.wantCause("info falling_behind 1614", "shrinking")
		f.traffic(30*time.Second, 10, 100)
		f.want()
	})
}

func TestDrainingBurstIsHealthy(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.traffic(10*time.Second, 500, 10)
		for range 4 {
			f.traffic(70*time.Second, 0, 10)
			f.want()
		}
	})
}

func TestHistoryIsWrittenOnceAMinute(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		modified := f.want().Subscription.Modified
		var writes []int
		for seconds := 10; seconds <= 180; seconds += 10 {
			f.traffic(10*time.Second, 100, 10)
			if strings.Contains(teststore.Ops(f.Count(func() { f.report(f.NewProcess()) })), "put subscription") {
				writes = append(writes, seconds)
			}
		}
		if want := []int{40, 100, 160}; !slices.Equal(writes, want) || f.report(f.NewProcess()).Subscription.Modified != modified {
			t.Errorf("got writes after %v seconds, want them after %v, with an unchanged modification time", writes, want)
		}
	})
}

func TestDiagnosisSurvivesAFailedWrite(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.traffic(2*time.Minute, 100, 10)
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put subscription", Fault: fault.FailBefore})
		if got := f.report(f.NewProcess(testsys.WithFaults(plan))).Problems; len(got) != 1 {
			t.Errorf("got %+v, want one problem", got)
		}
		f.traffic(30*time.Second, 100, 10)
		f.wantCause("info falling_behind 1350", "being measured")
	})
}

func TestDropped(t *testing.T) {
	setup{topic: topics.Config{Retention: record.Retention{Age: time.Hour}}}.run(t, func(f *fixture) {
		lose := func(n int) {
			f.send(slices.Repeat([]string{"a"}, n)...)
			f.Advance(time.Hour)
		}
		f.traffic(10*time.Second, 5, 5)
		lose(100)
		f.want("error dropped 100")
		f.claim(1) // counts the same messages, and shows that the consumer is back
		f.want("warning dropped 100")
		f.Must(f.dismiss(wire.ProblemDropped))
		f.want()

		lose(2)
		f.want("error dropped 2")
		f.Advance(24*time.Hour - time.Second)
		f.Must(f.Compact.Run(f.T.Context()))
		if aged := f.want("warning dropped 2").Aged; aged != 0 {
			t.Errorf("got %d recoverable messages after the compactor ran, want 0", aged)
		}
		f.Advance(time.Second)
		f.want()
		lose(3)
		if total := f.want("error dropped 3").Dropped; total != 105 {
			t.Errorf("got %d dropped messages in total, want 105", total)
		}

		f.Advance(time.Second)
		f.Must(f.Topics.DeleteSubscription(f.T.Context(), "orders", "worker"))
		f.Subscribe("orders", "worker", topics.SubscriptionConfig{})
		f.want() // the messages were gone before it existed
	})
}

func TestMessagesFromBeforeASubscriptionAreNotItsLoss(t *testing.T) {
	setup{topic: topics.Config{Retention: record.Retention{Age: 10 * time.Minute}}}.run(t, func(f *fixture) {
		f.send("a", "b")
		f.Advance(9*time.Minute + 50*time.Second)
		f.Must(f.Topics.DeleteSubscription(f.T.Context(), "orders", "worker"))
		f.Subscribe("orders", "worker", topics.SubscriptionConfig{})
		f.want("info retention 0")
		f.Advance(20 * time.Second)
		if dropped := f.want().Dropped; dropped != 2 {
			t.Errorf("got %d dropped messages, want 2", dropped)
		}
		f.send("c")
		f.Advance(10 * time.Minute)
		f.want("error dropped 1")
	})
}

func TestLongerRetentionRecoversDroppedMessages(t *testing.T) {
	setup{topic: topics.Config{Retention: record.Retention{Age: time.Hour}}}.run(t, func(f *fixture) {
		f.send("a", "b")
		f.Advance(time.Hour)
		f.want("error dropped 2")
		f.Must(f.dismiss(wire.ProblemDropped))
		f.Must(f.Topics.Update(f.T.Context(), "orders", wire.TopicPatch{Retention: &wire.Retention{Age: new(7200.0)}}))
		if ready := f.want("error no_consumer 2").Ready; ready != 2 {
			t.Errorf("got %d ready messages, want 2", ready)
		}
		f.Advance(time.Hour)
		f.want("error dropped 2")
	})
}

func TestDeadLettersOnTheirSource(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	setup{sub: sub}.run(t, func(f *fixture) {
		failAll := func(f *fixture, reasons ...string) {
			f.Advance(time.Second)
			for _, reason := range reasons {
				f.send("a")
				f.fail(reason)
			}
		}
		f.CreateTopic("other", topics.Config{})
		f.Subscribe("other", "worker", sub)
		failAll(f, "declined", "Timeout: order 1001", "Timeout: order 1002", "Timeout: order 1003", "declined")
		failAll(&fixture{f.System, "other"}, slices.Repeat([]string{"unrelated"}, 40)...)
		f.Advance(time.Hour)
		f.Must(f.Compact.Run(f.T.Context()))
		f.Must(f.Topics.Rename(f.T.Context(), "orders", "renamed", false))
		f.topic = "renamed"
		report := f.want("warning dead_letters 5")
		if got := report.DeadLettered.Reported.Reason; !strings.HasPrefix(got, "Timeout: order") {
			t.Errorf("got the most common reason %q, want the timeout", got)
		}
		if got := report.Problems[0].Command; got != "spillway dead-letters dead --source-subscription worker --by-pattern" {
			t.Errorf("got the command %q, want one that also finds the dead letters with the topic's former name", got)
		}
		if p := diagnose.Problems(&report.Facts, f.topic, record.NewScope([]string{f.topic}))[0]; p.Command != "" || p.Messages != 0 {
			t.Errorf("got %+v, want nothing about a dead-letter topic outside the scope", p)
		}
		f.Must(f.dismiss(wire.ProblemDeadLetters))
		f.want()

		failAll(f, "declined")
		f.Subscribe("dead", "worker", topics.SubscriptionConfig{})
		f.Must(f.Backlog.Purge(f.T.Context(), "dead", "worker"))
		failAll(f, "declined")
		f.want("warning dead_letters 1") // the purged one does not remain
		f.Advance(5 * time.Minute)
		f.want("warning dead_letters 1")
		f.Advance(24 * time.Hour)
		f.want()
	})
}

func TestKeyHeld(t *testing.T) {
	held := setup{sub: topics.SubscriptionConfig{Ordering: record.OrderingKey, VisibilityTimeout: time.Hour}}
	t.Run("alone", func(t *testing.T) {
		held.run(t, func(f *fixture) {
			f.send(slices.Repeat([]string{"group"}, 20)...)
			f.claim(1)
			f.Advance(backlog.HeldAfter - time.Second)
			f.want()
			f.Advance(10 * time.Minute)
			report := f.want("info key_held 19")
			f.wantMessage(report.MessageOf(wire.ProblemKeyHeld), "0 group in_flight 1")
		})
	})
	t.Run("while other messages flow", func(t *testing.T) {
		held.run(t, func(f *fixture) {
			f.send("group", "group", "group")
			first := f.claim(1)
			f.traffic(30*time.Second, 1, 1)
			f.want()
			f.traffic(backlog.HeldAfter, 1, 1)
			f.want("info key_held 2")
			f.Ack("orders", "worker", first...)
			f.claim(1)
			f.want() // the next message is old, but its claim is new
		})
	})
}

func TestTopicChangeKeepsTheTimeWithoutAConsumer(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.send("a")
		f.Advance(7 * time.Minute)
		f.Must(f.Topics.Update(f.T.Context(), "orders", wire.TopicPatch{Retention: &wire.Retention{Age: new(7200.0)}}))
		f.Advance(time.Minute)
		f.wantCause("info no_consumer 1", "8 minutes")
	})
}

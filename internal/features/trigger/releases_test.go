package trigger_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type releaseOptions = consume.ReleaseOptions

func postponeFor(delay time.Duration) releaseOptions {
	return releaseOptions{Delay: delay, HasDelay: true, Uncounted: true, Reason: queue.ReasonPostponed}
}

// releaseOnce makes the target release the messages for which choose returns options, on their first call. The returned function lists
// the deliveries as BODY/ATTEMPT.
func (f *fixture) releaseOnce(choose func(number int) *releaseOptions) (deliveries func() []string) {
	var seen []string
	released := make(map[int]bool)
	f.setHandler(func(b trigger.Batch) (r trigger.Result) {
		f.locked(func() {
			for i, m := range b.Messages {
				seen = append(seen, fmt.Sprintf("%s/%d", m.Body, m.Attempt))
				if opts := choose(numberOf(m)); opts != nil && !released[numberOf(m)] {
					released[numberOf(m)] = true
					r.Failed, r.Releases = append(r.Failed, i), append(r.Releases, trigger.MessageRelease{Index: i, ReleaseOptions: *opts})
				}
			}
		})
		return r
	})
	return func() (list []string) {
		f.locked(func() { list = slices.Clone(seen) })
		return list
	}
}

func onlyNumber(number int, opts releaseOptions) func(int) *releaseOptions {
	return func(n int) *releaseOptions {
		if n != number {
			return nil
		}
		return &opts
	}
}

// deadReasons lists the dead letters as "BODY: REASON: TRACE".
func (f *fixture) deadReasons() (list []string) {
	for _, m := range f.receiveAll("dead") {
		headers := m.Headers.Map()
		list = append(list, fmt.Sprintf("%s: %s: %s", m.Body, headers[queue.HeaderDeadReason], headers[queue.HeaderDeadStackTrace]))
	}
	return list
}

func TestTargetChoosesTheDelayAndWhetherItCounts(t *testing.T) {
	for name, c := range map[string]struct {
		opts           releaseOptions
		retry, lastErr string
		failures       int
	}{
		"retry":        {releaseOptions{Delay: 20 * sec, HasDelay: true, Reason: "busy"}, "0/2", "reported as failed: busy", 1},
		"postponement": {postponeFor(20 * sec), "0/1", "", 0},
		"the worker's own fault": {
			releaseOptions{Delay: 20 * sec, HasDelay: true, Uncounted: true, Reason: "no folder"}, "0/1", "reported as failed: no folder", 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{}, func(f *fixture) {
				defer f.serve()()
				deliveries := f.releaseOnce(onlyNumber(0, c.opts))
				f.send(1)
				f.after(19 * sec)
				f.want("deliveries within the delay", deliveries(), "[0/1]")
				f.want("health", []any{f.health().Failures, f.health().LastError}, []any{c.failures, c.lastErr})
				f.after(3 * sec)
				f.want("deliveries, left", []any{deliveries(), f.remaining("t")}, []any{[]string{"0/1", c.retry}, 0})
			})
		})
	}
}

func TestReleasedMessageIsNotOvertakenInItsKey(t *testing.T) {
	sub := byKey
	sub.MaxDeliveries, sub.DeadLetterTopic = 1, "dead"
	onEachPath(t, setup{sub: sub}, func(f *fixture) {
		deliveries := f.releaseOnce(func(n int) *releaseOptions {
			return map[int]*releaseOptions{1: new(postponeFor(3 * sec)), 2: {DeadLetter: true}}[n]
		})
		var messages []produce.Message
		for i, key := range "aaaab" {
			messages = append(messages, produce.Message{Key: []byte{byte(key)}, Body: fmt.Append(nil, i)})
		}
		f.produce(messages...)
		f.after(2 * sec)
		f.want("deliveries, left", []any{slices.Sorted(slices.Values(deliveries())), f.remaining("t")}, "[[0/1 1/1 2/1 3/1 4/1] 3]")
		f.runMinutes(2)
		f.want("later deliveries, left, dead", []any{deliveries()[5:], f.remaining("t"), f.deadReasons()}, "[[1/1 2/1 3/1] 0 []]")
	})
}

func TestTargetDeadLettersWithItsReasonAndTrace(t *testing.T) {
	const url = "https://b.example/o?X-Amz-Signature=0a1b&x=1"
	for name, c := range map[string]struct {
		maxDeliveries int
		opts          releaseOptions
		want          string
	}{
		"requested":      {5, releaseOptions{DeadLetter: true, Reason: "bad", StackTrace: "at f"}, "1: bad: at f"},
		"last attempt":   {1, releaseOptions{Reason: "bad", StackTrace: "at f"}, "1: bad: at f"},
		"without reason": {1, releaseOptions{}, "1: reported as failed: "},
		"a long reason":  {1, releaseOptions{Reason: strings.Repeat("é", 200)}, "1: " + strings.Repeat("é", 128) + ": "},
		"a body's URL": {
			1, releaseOptions{Reason: url, StackTrace: url}, "1: https://b.example/o?X-Amz-Signature=***&x=1: https://b.example/o?X-Amz-Signature=***&x=1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			onEachPath(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: c.maxDeliveries, DeadLetterTopic: "dead"}}, func(f *fixture) {
				f.releaseOnce(onlyNumber(1, c.opts))
				f.send(3)
				f.after(2 * sec)
				f.want("dead letters, left", []any{f.deadReasons(), f.remaining("t")}, []any{[]string{c.want}, 0})
			})
		})
	}
}

func TestEachMessageOfALargeBatchKeepsItsOwnReason(t *testing.T) {
	const n = 300
	s := setup{sub: topics.SubscriptionConfig{MaxDeliveries: 5, DeadLetterTopic: "dead"}, trigger: trigger.Config{BatchSize: n}, awsLatency: true}
	simulate(t, s, func(f *fixture) {
		deliveries := f.releaseOnce(func(n int) *releaseOptions {
			return &releaseOptions{DeadLetter: true, Reason: fmt.Sprint("reason ", n)}
		})
		f.send(n)
		f.runMinutes(2)
		dead := f.deadReasons()
		f.want("deliveries, dead letters, the one of 7", []any{len(deliveries()), len(dead), slices.Contains(dead, "7: reason 7: ")}, []any{n, n, true})
	})
}

func TestDeadLetterWithoutAUsableTopicIsAnOrdinaryFailure(t *testing.T) {
	for name, sub := range map[string]topics.SubscriptionConfig{"none": {}, "deleted": {MaxDeliveries: 5, DeadLetterTopic: "dead"}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{sub: sub}, func(f *fixture) {
				f.Must(f.Topics.Delete(f.ctx, "dead"))
				defer f.serve()()
				deliveries := f.releaseOnce(onlyNumber(0, releaseOptions{DeadLetter: true, Uncounted: true}))
				f.send(1)
				f.after(3 * sec)
				f.want("deliveries, left", []any{deliveries(), f.remaining("t")}, "[[0/1 0/2] 0]")
			})
		})
	}
}

func TestErrorOfATargetHasNoWorkingURL(t *testing.T) {
	simulate(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}, func(f *fixture) {
		f.setHandler(func(trigger.Batch) trigger.Result {
			err := &queue.StackTraceError{Err: errors.New("?signature=a"), StackTrace: "?X-Amz-Credential=b"}
			return trigger.Result{Err: err, Response: "?X-Amz-Security-Token=c"}
		})
		f.send(1)
		f.after(10 * sec)
		f.want("dead letters", f.deadReasons(), "[0: ?signature=***: ?X-Amz-Credential=***]")
		f.want("last error", f.health().LastError, "?signature=***: ?X-Amz-Security-Token=***")
	})
}

package trigger_test

import (
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
)

func fairSetup() setup {
	return setup{sub: topics.SubscriptionConfig{Fair: true}, trigger: trigger.Config{BatchSize: 1}}
}

// sendInterleaved produces n messages with one body that cycle through the keys k0, k1 and so on.
func (f *fixture) sendInterleaved(n, keys int, body string) {
	messages := make([]produce.Message, n)
	for i := range messages {
		messages[i] = produce.Message{Key: []byte("k" + strconv.Itoa(i%keys)), Body: []byte(body)}
	}
	f.produce(messages...)
}

// staggered is like byBody, but its calls do not end at the same instant, as with a real target.
func staggered() func(trigger.Batch) trigger.Result {
	var calls atomic.Int64
	return func(b trigger.Batch) trigger.Result {
		time.Sleep(time.Duration(calls.Add(1)%10) * ms)
		return byBody(b)
	}
}

func TestKeysThatTimeOutLeaveCallsForOtherKeys_Slow(t *testing.T) {
	for _, keys := range []int{2, 4} {
		inServerAndLambda(t, fmt.Sprint(keys, " keys"), fairSetup(), func(f *fixture) {
			f.setHandler(staggered())
			f.sendInterleaved(100, keys, "hang")
			for i := range 3 {
				f.after(8 * sec)
				f.sendBodies(1, fmt.Sprint("early", i), "good")
			}
			f.want("handled after the first timeout", f.after(8*sec).handled, 3)
			for i := range 20 {
				f.wantPrompt(1, fmt.Sprint("late", i), 2*sec)
				f.after(6 * sec)
			}
		})
	}
}

// The quick successes make the dispatcher prefetch before it knows that the key hangs.
func TestPrefetchedJobsBecomeSuspectAfterATimeout(t *testing.T) {
	inServerAndLambda(t, "one key", fairSetup(), func(f *fixture) {
		f.setHandler(staggered())
		f.sendBodies(30, "good", "good")
		f.after(100 * ms)
		f.sendBodies(100, "bad", "hang")
		f.after(10 * sec)
		f.sendBodies(1, "waiting", "good")
		f.want("handled after the first timeout", f.after(22*sec).handled, 31)
	})
}

func TestHealthyKeyKeepsItsConcurrencyAfterATimeout(t *testing.T) {
	s := fairSetup()
	s.callTime, s.sub.MaxDeliveries, s.sub.DeadLetterTopic = 2*sec, 1, "dead"
	inServerAndLambda(t, "busy key", s, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(1, "bad", "hang")
		f.after(29 * sec)
		f.sendBodies(1, "other", "good") // keeps the dispatcher running beyond the timeout
		f.after(1500 * ms)
		f.sendBodies(100, "busy", "good")
		f.want("handled", f.after(23*sec).handled, 101) // ten rounds of ten calls, and one more for the key's first success
	})
}

func TestFairProbesPreferRecentMessagesOfFailingKeys(t *testing.T) {
	for _, c := range []struct{ messages, keys int }{{20, 1}, {500, 1}, {60, 2}} {
		inServerAndLambda(t, fmt.Sprint(c), fairSetup(), func(f *fixture) {
			f.setHandler(byBody)
			f.sendInterleaved(c.messages, c.keys, "500")
			f.after(8 * sec)
			f.sendInterleaved(c.keys, c.keys, "good")
			wantBetween(f, "handled by the probe at 15 s", f.after(8*sec).handled, 1, c.keys)
		})
	}
}

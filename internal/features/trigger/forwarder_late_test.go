package trigger_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

const shortWindow = 10 * sec

// publishRepeats sends the messages 0 to n-1 with one dedup ID, a window apart. Each is followed by a true duplicate.
func (f *fixture) publishRepeats(topic string, n int) {
	for i := range 2 * n {
		f.Send(topic, produce.Message{Key: []byte("a"), Body: []byte(strconv.Itoa(i / 2)), DedupID: "same"})
		time.Sleep(shortWindow / 2)
	}
}

func (f *fixture) publishRepeatsWhilePaused(topic string, n int) {
	f.Must(f.Topics.PauseSubscription(f.ctx, topic, "s", true))
	f.publishRepeats(topic, n)
	time.Sleep(time.Hour)
	f.Must(f.Compact.Run(f.ctx))
	f.Must(f.Topics.PauseSubscription(f.ctx, topic, "s", false))
}

func TestLateForwardSuppressesAndCountsOnlyTrueDuplicates(t *testing.T) {
	for name, delay := range map[string]time.Duration{"immediate": 0, "delayed": sec} {
		t.Run(name, func(t *testing.T) {
			simulateForward(t, setup{}, topics.Config{DedupWindow: shortWindow, DefaultDelay: delay}, func(f *fixture) {
				f.publishRepeatsWhilePaused("t", 150)
				f.runMinutes(2)
				f.wantForwarded(150)
				f.want("duplicates", f.health().Duplicates, 150)
				f.sweepAndAudit()
			})
		})
	}
}

func TestLateForwardWithAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateForward(t, setup{}, topics.Config{DedupWindow: shortWindow}, func(f *fixture) {
			f.injectFaults(plan)
			f.publishRepeatsWhilePaused("t", 3)
			time.Sleep(45 * sec)
			f.locked(func() { f.wrap = nil })
			f.runMinutes(2)
			f.wantForwarded(3)
			f.want("duplicates", f.health().Duplicates, 3)
		})
	})
}

// addUpstream adds the topic "first", which forwards to "t".
func (f *fixture) addUpstream() {
	f.CreateTopic("first", topics.Config{})
	f.Subscribe("first", "s", byKey)
	f.Must(f.Triggers.Put(f.ctx, "first", "s", trigger.Config{Topic: "t"}))
}

func TestPublishTimeSurvivesAChainOfForwards(t *testing.T) {
	simulateForward(t, setup{}, topics.Config{DedupWindow: shortWindow}, func(f *fixture) {
		f.addUpstream()
		f.publishRepeatsWhilePaused("first", 3)
		f.runMinutes(2)
		received := f.receiveAll("to")
		f.want("messages", len(received), 3)
		f.want("headers at the end of the chain", received[0].Headers.Map(), map[string]string{queue.HeaderHops: "2"})
	})
}

func TestPublishTimeDoesNotOverflowTheHeaders(t *testing.T) {
	simulateForward(t, setup{}, topics.Config{DedupWindow: shortWindow}, func(f *fixture) {
		f.addUpstream()
		m := produce.Message{Body: []byte("0"), DedupID: "d", Headers: map[string]string{record.HeaderPublished: "invalid"}}
		for i := range queue.MaxHeaders - 1 {
			m.Headers["h"+strconv.Itoa(i)] = "v"
		}
		f.Send("first", m)
		f.runMinutes(2)
		f.wantForwarded(1)
	})
}

func TestPublishTimeSurvivesARedrive(t *testing.T) {
	simulateForward(t, setup{}, topics.Config{DedupWindow: shortWindow}, func(f *fixture) {
		f.CreateTopic("parked", topics.Config{})
		f.Subscribe("parked", "s", topics.SubscriptionConfig{})
		f.publishRepeats("parked", 3)
		f.Must(f.Redrive.Start(f.ctx, "parked", record.RedriveConfig{Subscription: "s", To: "t"}))
		f.Must(f.Redrive.Run(f.ctx))
		f.runMinutes(2)
		f.wantForwarded(3)
	})
}

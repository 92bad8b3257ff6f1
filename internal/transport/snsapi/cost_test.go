package snsapi_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// costCounter counts the records that processes read, and the dispatchers that they wake.
type costCounter struct {
	meta.Store
	records, wakes atomic.Int64
}

func (c *costCounter) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	c.records.Add(1)
	return c.Store.Get(ctx, key)
}

func (c *costCounter) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	c.records.Add(int64(len(keys)))
	return c.Store.GetAll(ctx, keys)
}

func (c *costCounter) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := c.Store.Query(ctx, q)
	c.records.Add(int64(len(page.Items)))
	return page, err
}

// counted starts a process that has a configuration file to review, and that has read the topic "t".
func (f *fixture) counted(c *costCounter) *fixture {
	p := f.process(testsys.WithMeta(c), func(d *system.Deps) {
		d.Profile = system.Embedded()
		d.Triggers.Wake = func(trigger.Event) { c.wakes.Add(1) }
	})
	p.handler = rest.New(p.System, rest.Deps{SQS: p.api, Review: func(context.Context, rest.Change) string { return "" }})
	p.Topic("t.sns")
	return p
}

// largeTopic creates the topic "t" with n subscribers that have filter policies.
func (f *fixture) largeTopic(n int) string {
	topic := f.topic("t")
	f.subscribe(topic, "first", "FilterPolicy", policyOf(20))
	first := f.Topic("t.sns").Triggered()[0]
	for i := 1; i < n; i++ {
		sub := *first
		sub.Name = fmt.Sprint("s", i)
		sub.ID = f.shared.IDs.Subscription()
		sub.Trigger = new(*first.Trigger)
		sub.Trigger.ID = f.shared.IDs.ID()
		f.shared.PutRecord(&sub)
	}
	f.Topic("t.sns")
	return topic
}

func policyOf(bytes int) string {
	const policy = `{"a":["b"]}`
	return policy + strings.Repeat(" ", bytes-len(policy))
}

func TestCostDoesNotDependOnOtherSubscribers(t *testing.T) {
	for _, n := range []int{20, 400} {
		simulate(t, func(f *fixture) {
			topic, counter := f.largeTopic(n), &costCounter{Store: f.shared.Meta}
			f.call("Publish", topic, "Message=earlier")
			a, b := f.counted(counter), f.counted(counter)
			want := func(records int64, p *fixture, action string, parameters ...string) response {
				f.Helper()
				counter.records.Store(0)
				r := p.call(action, parameters...)
				if got := counter.records.Load(); got != records {
					f.Errorf("%s with %d subscribers read %d records, want %d", action, n, got, records)
				}
				return r
			}
			sub := "SubscriptionArn=" + want(15, a, "Subscribe", topic, toQueue("plain")).text("SubscriptionArn")
			want(15, b, "Subscribe", topic, toQueue("filtered"), attributes("FilterPolicy", policyOf(20)))
			want(12, a, "Subscribe", topic, toQueue("plain"))
			want(22, a, "SetSubscriptionAttributes", sub, setting("FilterPolicy", policyOf(20)))
			want(20, b, "SetSubscriptionAttributes", sub, setting("RawMessageDelivery", "true"))
			want(4, a, "GetSubscriptionAttributes", sub)
			want(15, a, "Unsubscribe", sub)
			want(15, b, "Subscribe", topic, toQueue("plain"))
			f.wantEqual(counter.wakes.Load(), int64(0))
			a.call("Publish", topic, "Message=fills the cache")
			want(0, a, "Publish", topic, "Message=m")
		})
	}
}

func TestDeleteTopicCostIsLinear(t *testing.T) {
	cost := func(n int) (records int64) {
		simulate(t, func(f *fixture) {
			topic, counter := f.largeTopic(n), &costCounter{Store: f.shared.Meta}
			p := f.counted(counter)
			counter.records.Store(0)
			p.call("DeleteTopic", topic)
			records = counter.records.Load()
		})
		return records
	}
	if got := cost(220) - cost(20); got != 200*4 {
		t.Errorf("200 more subscribers took %d more records, want 4 each", got)
	}
}

func TestSubscribeWakesALargeTopicForAMissedMessage(t *testing.T) {
	simulate(t, func(f *fixture) {
		topic := f.largeTopic(20)
		counter := &costCounter{Store: interrupted{f.shared.Meta, sync.OnceFunc(func() { f.call("Publish", topic, "Message=missed") })}}
		f.counted(counter).call("Subscribe", topic, toQueue("q"))
		f.wantEqual(counter.wakes.Load(), int64(1))
	})
}

func TestDeleteTopicWakesTheDispatcherOnce(t *testing.T) {
	simulate(t, func(f *fixture) {
		topic, counter := f.largeTopic(20), &costCounter{Store: f.shared.Meta}
		f.call("Publish", topic, "Message=waiting")
		f.counted(counter).wantError("503 ServiceUnavailable", "DeleteTopic", topic)
		f.wantEqual(counter.wakes.Load(), int64(1))
	})
}

func TestNewSubscriberOfALargeTopicNeedsNoWake(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.dispatch(0)
		topic := f.largeTopic(20)
		time.Sleep(5 * time.Second) // for the dispatcher of the first subscriber to exit
		for _, name := range []string{"dispatcher-asleep", "dispatcher-awake"} {
			f.subscribe(topic, name)
			f.call("Publish", topic, "Message="+name)
			f.wantEqual(f.receive(name).text("Body"), name)
		}
	})
}

func TestFilterBudgetHoldsAcrossProcesses(t *testing.T) {
	const exceeded = "403 FilterPolicyLimitExceeded"
	simulate(t, func(f *fixture) {
		topic, other, large := f.largeTopic(20), f.process(), policyOf(130<<10)
		first, second := f.subscribe(topic, "a"), f.subscribe(topic, "b")
		grow := sync.OnceFunc(func() { other.call("SetSubscriptionAttributes", first, setting("FilterPolicy", large)) })
		f.process(testsys.WithMeta(interrupted{f.shared.Meta, grow})).wantError(exceeded, "SetSubscriptionAttributes", second, setting("FilterPolicy", large))
		f.wantError(exceeded, "Subscribe", topic, toQueue("c"), attributes("FilterPolicy", large))
		other.call("Unsubscribe", first)
		f.subscribe(topic, "c", "FilterPolicy", large)
		other.wantError(exceeded, "SetSubscriptionAttributes", second, setting("FilterPolicy", large))
	})
}

func TestSubscriptionLimit(t *testing.T) {
	simulate(t, func(f *fixture) {
		topic := f.largeTopic(queue.MaxSubscriptions - 1)
		f.wantEqual(f.subscribe(topic, "last"), f.subscribe(topic, "last"))
		f.wantError("403 SubscriptionLimitExceeded", "Subscribe", topic, toQueue("more"))
	})
}

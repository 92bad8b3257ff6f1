package redrive_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/consume/framing"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// rig is a system with the topics "orders" and "dead". The subscription "worker" of "orders" sends its failures to "dead".
type rig struct {
	*system.System
	t *testing.T
}

func withRig(t *testing.T, test func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		ids := queue.NewIDs(rand.NewChaCha8([32]byte{1}))
		r := &rig{system.New(system.Deps{Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{IDs: ids}), IDs: ids}), t}
		r.createTopic("dead")
		r.createTopic("orders")
		r.ok(r.Topics.CreateSubscription(t.Context(), "orders", "worker", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}, topics.Start{}))
		test(r)
	})
}

// ok takes the results of a call, of which the last is its error.
func (r *rig) ok(results ...any) {
	r.t.Helper()
	if err, _ := results[len(results)-1].(error); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) createTopic(name string) { r.ok(r.Topics.Create(r.t.Context(), name, topics.Config{})) }

func (r *rig) filter(conditions string) queue.Filter {
	f, err := queue.ParseFilter(strings.Fields(conditions))
	r.ok(err)
	return f
}

func (r *rig) setFilter(conditions string) {
	r.ok(r.Topics.UpdateSubscription(r.t.Context(), "orders", "worker", wire.SubscriptionConfig{Filter: new(r.filter(conditions))}))
}

// message has its kind as body and as header.
func message(kind string) produce.Message {
	return produce.Message{Body: []byte(kind), Headers: map[string]string{"kind": kind}}
}

func (r *rig) produce(topic string, messages ...produce.Message) {
	r.ok(r.Produce.Produce(r.t.Context(), produce.Request{Topic: topic, Messages: messages}))
}

// claim returns the sorted bodies and the receipts of all messages that a subscription has.
func (r *rig) claim(topic, subscription string) (bodies []string, receipts []queue.Receipt) {
	claimed, err := r.Consume.Claim(r.t.Context(), consume.ClaimRequest{Topic: topic, Subscription: subscription, MaxMessages: 1000})
	r.ok(err)
	for i := range claimed.Deliveries {
		for m, err := range framing.FromDelivery(&claimed.Deliveries[i]).Messages() {
			r.ok(err)
			bodies, receipts = append(bodies, string(m.Body)), append(receipts, m.Receipt)
		}
	}
	slices.Sort(bodies)
	return bodies, receipts
}

// fail makes dead letters of messages.
func (r *rig) fail(messages ...produce.Message) {
	r.produce("orders", messages...)
	_, receipts := r.claim("orders", "worker")
	r.ok(r.Consume.Release(r.t.Context(), "orders", "worker", receipts, consume.ReleaseOptions{DeadLetter: true}))
}

func (r *rig) receives(topic, subscription string, want ...string) {
	r.t.Helper()
	if got, _ := r.claim(topic, subscription); !slices.Equal(got, want) {
		r.t.Errorf("%s/%s receives %q, want %q", topic, subscription, got, want)
	}
}

// redrive runs a redrive to its end, and compares the beginning of its summary.
func (r *rig) redrive(cfg record.RedriveConfig, want string) {
	r.t.Helper()
	started, _, err := r.Redrive.Start(r.t.Context(), "dead", cfg)
	r.ok(err)
	r.ok(r.Redrive.Run(r.t.Context()))
	end, err := r.Redrive.Get(r.t.Context(), "dead", started.ID)
	r.ok(err)
	if got := fmt.Sprintf("%s, moved %d, skipped %d: %s", end.State, end.Moved, end.Skipped, end.Reason); !strings.HasPrefix(got, want) {
		r.t.Errorf("got %q, want %q", got, want)
	}
	if (end.Cause != "") != (end.Skipped > 0) { // the SQS API reports a task as failed by its cause
		r.t.Errorf("%d skipped, with the cause %q", end.Skipped, end.Cause)
	}
}

func TestMessageThatItsSubscriptionExcludesStays(t *testing.T) {
	withRig(t, func(r *rig) {
		r.fail(message("order"), message("refund"))
		r.ok(r.Topics.CreateSubscription(r.t.Context(), "orders", "other", topics.SubscriptionConfig{}, topics.Start{}))
		r.setFilter("kind!=refund")
		r.redrive(record.RedriveConfig{}, `done, moved 1, skipped 1: the filter of the subscription "worker"`)
		r.receives("orders", "worker", "order")
		r.setFilter("")
		r.redrive(record.RedriveConfig{}, "done, moved 1, skipped 0")
		r.receives("orders", "worker", "refund")
	})
}

// A redrive replaces the headers of a dead letter, and the filter sees the new ones.
func TestFilterSeesTheHeadersAfterTheMove(t *testing.T) {
	withRig(t, func(r *rig) {
		r.fail(message("order"))
		r.setFilter(queue.HeaderDeadSubscription + "=worker")
		r.redrive(record.RedriveConfig{}, "done, moved 0, skipped 1")
		r.setFilter(queue.HeaderRedriveSubscription + "=worker")
		r.redrive(record.RedriveConfig{}, "done, moved 1, skipped 0")
		r.receives("orders", "worker", "order")
	})
}

func TestTargetTopicNeedsOneRecipient(t *testing.T) {
	for name, c := range map[string]struct {
		filters []string
		want    string
		stored  []string
		skipped []string
	}{
		"no subscription":    {nil, "done, moved 2, skipped 0", []string{"order", "refund"}, nil},
		"one without filter": {[]string{"kind=none", ""}, "done, moved 2, skipped 0", []string{"order", "refund"}, nil},
		"one for each":       {[]string{"kind=order", "kind=refund"}, "done, moved 2, skipped 0", []string{"order", "refund"}, nil},
		"all exclude one":    {[]string{"kind=none", "kind=order"}, "done, moved 1, skipped 1: the filters of all", []string{"order"}, []string{"refund"}},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(r *rig) {
				r.fail(message("order"), message("refund"))
				r.createTopic("target")
				for i, f := range c.filters {
					r.ok(r.Topics.CreateSubscription(r.t.Context(), "target", fmt.Sprint("s", i), topics.SubscriptionConfig{Filter: r.filter(f)}, topics.Start{}))
				}
				r.redrive(record.RedriveConfig{To: "target"}, c.want)
				r.ok(r.Topics.CreateSubscription(r.t.Context(), "target", "later", topics.SubscriptionConfig{}, topics.Start{}))
				r.receives("target", "later", c.stored...)
				r.receives("dead", "redrive", c.skipped...)
			})
		})
	}
}

func TestMessageOfADeletedSubscriptionStays(t *testing.T) {
	withRig(t, func(r *rig) {
		r.fail(message("order"))
		r.ok(r.Topics.DeleteSubscription(r.t.Context(), "orders", "worker"))
		r.redrive(record.RedriveConfig{}, `done, moved 0, skipped 1: the subscription "worker"`)
		r.receives("dead", "redrive", "order")
	})
}

func TestExpiredMessageIsNotMoved(t *testing.T) {
	withRig(t, func(r *rig) {
		brief := message("expired")
		brief.TTL = time.Minute
		r.produce("dead", brief, message("alive"))
		time.Sleep(time.Minute)
		r.redrive(record.RedriveConfig{To: "orders"}, "done, moved 1, skipped 0")
		r.receives("orders", "worker", "alive")
	})
}

func TestMovedMessageOutlivesItsFirstTimeToLive(t *testing.T) {
	withRig(t, func(r *rig) {
		brief := message("brief")
		brief.TTL = time.Minute
		r.fail(brief, message("lasting"))
		time.Sleep(time.Hour)
		r.redrive(record.RedriveConfig{}, "done, moved 2, skipped 0")
		r.receives("orders", "worker", "brief", "lasting")
	})
}

package target

import (
	"cmp"
	"context"
	"encoding/json"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	snsTopic   = "t.sns"
	topicARN   = "arn:aws:sns:us-east-1:000000000000:t"
	queueARN   = "arn:aws:sqs:us-east-1:000000000000:"
	toDeadJSON = `{"deadLetterTargetArn":"` + queueARN + `dead"}`
)

// sharedKey saves each test the time to generate one.
var sharedKey struct {
	sync.Once
	*record.SigningKey
}

// snsFixture has an SNS topic, whose dispatchers run only when a test starts them.
type snsFixture struct {
	*testsys.System
	t       *testing.T
	ctx     context.Context
	targets *Targets
	// ordering applies to new subscribers and queues.
	ordering record.Ordering
	metrics  *snsMetrics
}

// snsMetrics has the counters of the process.
type snsMetrics struct{ acknowledged, finishedDead, deadLettered, dropped atomic.Int64 }

func simulateSNS(t *testing.T, test func(*snsFixture)) {
	t.Helper()
	sharedKey.Do(func() {
		s := teststore.New(t, teststore.Options{})
		s.Must(new(snsmsg.Keyring).LoadOrCreate(t.Context(), s.Meta, s.IDs))
		sharedKey.SigningKey, _, _ = meta.Fetch[*record.SigningKey](t.Context(), s.Meta, new(record.SigningKey).Key())
	})
	targets := New(Options{BaseURL: "http://localhost:1/", Allow: prefixes("127.0.0.0/8")})
	hooks := trigger.Hooks{Wake: func(trigger.Event) {}, Target: targets.Target, Check: targets.Check}
	metrics := &snsMetrics{}
	deps := system.Deps{
		Triggers:     hooks,
		DeadLettered: func(n int) { metrics.deadLettered.Add(int64(n)) },
		Dropped:      func(_ map[record.DropReason]record.Dropped, n uint64) { metrics.dropped.Add(int64(n)) },
		Finished: func(_ *record.Subscription, acknowledged, dead int) {
			metrics.acknowledged.Add(int64(acknowledged))
			metrics.finishedDead.Add(int64(dead))
		},
	}
	testsys.Simulate(t, deps, func(s *testsys.System) {
		s.PutRecord(sharedKey.SigningKey)
		s.CreateTopic(snsTopic, topics.Config{})
		test(&snsFixture{System: s, t: t, ctx: context.Background(), targets: targets, metrics: metrics})
	})
}

func (f *snsFixture) want(what string, got, want any) {
	f.t.Helper()
	if !reflect.DeepEqual(got, want) {
		f.t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func (f *snsFixture) createQueue(name string, c topics.Config) {
	f.CreateTopic(name, c)
	f.Subscribe(name, record.SQSSubscription, topics.SubscriptionConfig{Ordering: f.ordering})
}

// subscribe creates a subscription, by default for the queue of the same name.
func (f *snsFixture) subscribe(name string, s record.SNSSubscription) {
	s.Protocol, s.Endpoint, s.TopicARN = cmp.Or(s.Protocol, "sqs"), cmp.Or(s.Endpoint, queueARN+name), topicARN
	f.Subscribe(snsTopic, name, topics.SubscriptionConfig{Ordering: f.ordering})
	f.Must(f.Triggers.Put(f.ctx, snsTopic, name, trigger.Config{SNS: s}))
}

func (f *snsFixture) publish(bodies ...string) {
	var messages []produce.Message
	for _, body := range bodies {
		messages = append(messages, produce.Message{Body: []byte(body)})
	}
	f.Send(snsTopic, messages...)
}

func (f *snsFixture) dispatchIn(p *testsys.Process) error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	return p.Triggers.Dispatch(ctx, trigger.Event{TopicID: f.Topic(snsTopic).ID(), Topic: snsTopic})
}

// dispatch runs the topic's dispatcher, which must finish all messages of a subscription, and returns its health.
func (f *snsFixture) dispatch(name string) trigger.Health {
	f.t.Helper()
	f.Must(f.dispatchIn(f.Process))
	status, err := f.Backlog.Status(f.ctx, snsTopic, name)
	f.Must(err)
	f.want("unfinished messages", status.Ready+status.InFlight+status.Delayed, uint64(0))
	got, err := f.Triggers.Get(f.ctx, snsTopic, name)
	f.Must(err)
	return got.Health
}

func (f *snsFixture) receive(name string) (all []wire.Delivered) {
	for {
		claimed := f.Claim(name, record.SQSSubscription, 100)
		if len(claimed.Deliveries) == 0 {
			return all
		}
		for i := range claimed.Deliveries {
			framing.EachMessage(framing.FromDelivery(&claimed.Deliveries[i]), func(m wire.Delivered, err error) {
				f.Must(err)
				all = append(all, m)
			})
		}
		f.Ack(name, record.SQSSubscription, testsys.Receipts(claimed)...)
	}
}

func (f *snsFixture) parse(body []byte) (e snsmsg.Envelope) {
	f.Must(json.Unmarshal(body, &e))
	return e
}

// wantMessages receives a queue's envelopes and compares their sorted messages, since a standard topic keeps no order.
func (f *snsFixture) wantMessages(name string, want ...string) {
	f.t.Helper()
	var got []string
	for _, m := range f.receive(name) {
		got = append(got, f.parse(m.Body).Message)
	}
	slices.Sort(got)
	f.want("messages in "+name, got, want)
}

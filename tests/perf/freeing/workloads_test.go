package freeing

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	queueURL = "http://localhost/000000000000/"
	queueARN = "arn:aws:sqs:us-east-1:000000000000:"
	topicARN = "arn:aws:sns:us-east-1:000000000000:"
)

var (
	small = produce.Message{Body: []byte("small")}
	// consumed is a retention under which no store expires payload records by itself.
	consumed = topics.Retention{Consumed: time.Hour}
)

// workload is one way to use a deployment.
type workload struct {
	name string
	// setup defaults to a native topic "q".
	setup func(f *fixture)
	// request makes one unit of the load. id is unique. finish, unless nil, consumes n units.
	request func(f *fixture, id string)
	finish  func(f *fixture, n int)
	// roundTrips limits the sequential round trips that free 100 units, for each of the deployments.
	roundTrips [3]float64
}

func (f *fixture) createNative(name string, config topics.Config, sub topics.SubscriptionConfig) {
	f.CreateTopic(name, config)
	f.Subscribe(name, "sqs", sub)
}

func (f *fixture) sendDelayed(d time.Duration) queue.DelayedID {
	return *f.Send("q", produce.Message{Body: small.Body, Delay: d, HasDelay: true}).Runs[0].Delayed
}

func (f *fixture) upload() string {
	expected := blob.Expected{Size: int64(len(small.Body))}
	uploads, err := f.Produce.Uploads(f.ctx, "q", []blob.Expected{expected})
	f.Must(err)
	f.Must(f.Objects.Put(f.ctx, uploads[0].Object, bytes.NewReader(small.Body), expected))
	return uploads[0].Object
}

func drainQueue(f *fixture, n int) { f.drain("q", n) }

var workloads = []workload{{
	name:       "single SQS sends",
	roundTrips: [3]float64{5, 10, 12},
	setup:      func(f *fixture) { f.call(sqs, "CreateQueue", "QueueName", "q") },
	request:    func(f *fixture, id string) { f.call(sqs, "SendMessage", "QueueUrl", queueURL+"q", "MessageBody", id) },
	finish:     drainQueue,
}, {
	name:       "objects",
	roundTrips: [3]float64{5, 10, 15},
	request: func(f *fixture, _ string) {
		incompressible := make([]byte, 9000)
		f.Must(rand.NewChaCha8([32]byte{}).Read(incompressible))
		f.Send("q", produce.Message{Body: incompressible})
	},
	finish: drainQueue,
}, {
	name:       "FIFO and deduplication",
	roundTrips: [3]float64{5, 10, 12},
	setup: func(f *fixture) {
		f.call(sqs, "CreateQueue", "QueueName", "q.fifo", "Attribute.1.Name", "FifoQueue", "Attribute.1.Value", "true")
	},
	request: func(f *fixture, id string) {
		f.call(sqs, "SendMessage", "QueueUrl", queueURL+"q.fifo", "MessageBody", id, "MessageGroupId", id, "MessageDeduplicationId", id)
	},
	finish: func(f *fixture, n int) { f.drain("q.fifo", n) },
}, {
	name:       "delayed",
	roundTrips: [3]float64{5, 10, 12},
	request:    func(f *fixture, _ string) { f.sendDelayed(time.Minute) },
	finish:     drainQueue,
}, {
	name:       "brought forward",
	roundTrips: [3]float64{8, 15, 25},
	request: func(f *fixture, _ string) {
		f.Must(f.Delay.Edit(f.ctx, "q", f.sendDelayed(queue.DefaultMaxDelay), delay.Edit{Delay: new(time.Minute)}))
	},
	finish: drainQueue,
}, {
	name:       "cancelled",
	roundTrips: [3]float64{5, 10, 40},
	request: func(f *fixture, id string) {
		f.Must(f.Delay.Cancel(f.ctx, "q", f.sendDelayed(queue.DefaultMaxDelay), id))
	},
}, {
	name:       "named and replaced",
	roundTrips: [3]float64{8, 10, 45},
	request: func(f *fixture, id string) {
		for _, d := range []time.Duration{queue.DefaultMaxDelay, time.Minute} {
			f.Must(f.Named.Replace(f.ctx, "q", produce.Message{Body: small.Body, DedupID: id, Delay: d, HasDelay: true}, ""))
		}
	},
	finish: drainQueue,
}, {
	name:       "dead letters",
	roundTrips: [3]float64{10, 40, 60},
	setup: func(f *fixture) {
		f.createNative("q", topics.Config{Retention: consumed}, topics.SubscriptionConfig{})
		f.createNative("source", topics.Config{Retention: consumed}, topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "q"})
	},
	request: func(f *fixture, _ string) {
		f.Send("source", small)
		f.Must(f.Consume.Release(f.ctx, "source", "sqs", testsys.Receipts(f.Claim("source", "sqs", 1)), consume.ReleaseOptions{DeadLetter: true}))
	},
	finish: drainQueue,
}, {
	name:       "SNS",
	roundTrips: [3]float64{15, 30, 45},
	setup: func(f *fixture) {
		f.call(sns, "CreateTopic", "Name", "events")
		for _, name := range []string{"a", "b"} {
			f.call(sqs, "CreateQueue", "QueueName", name)
			f.call(sns, "Subscribe", "TopicArn", topicARN+"events", "Protocol", "sqs", "Endpoint", queueARN+name)
		}
	},
	request: func(f *fixture, id string) {
		f.call(sns, "Publish", "TopicArn", topicARN+"events", "Message", id)
		time.Sleep(time.Second) // each message is forwarded by itself
	},
	finish: func(f *fixture, n int) {
		f.drain("a", n)
		f.drain("b", n)
	},
}, {
	name:       "submitted uploads",
	roundTrips: [3]float64{8, 10, 25},
	request: func(f *fixture, _ string) {
		f.Must(f.Produce.References(f.ctx, produce.ReferencesRequest{Topic: "q", References: []produce.Reference{{Object: f.upload()}}}))
	},
	finish: drainQueue,
}, {
	name:       "abandoned uploads",
	roundTrips: [3]float64{8, 12, 25},
	request:    func(f *fixture, _ string) { f.upload() },
}, {
	name:       "short-lived producers",
	roundTrips: [3]float64{5, 10, 15},
	request: func(f *fixture, id string) {
		f.Must(f.TrySend(produce.Request{Topic: "q", Messages: []produce.Message{small}, Idempotency: produce.Idempotency{ProducerID: id, Sequence: 1}}))
	},
	finish: drainQueue,
}, {
	name:       "temporary queues",
	roundTrips: [3]float64{300, 750, 300},
	request: func(f *fixture, id string) {
		f.call(sqs, "CreateQueue", "QueueName", id)
		f.call(sqs, "SendMessage", "QueueUrl", queueURL+id, "MessageBody", id)
		f.call(sqs, "ReceiveMessage", "QueueUrl", queueURL+id)
		f.call(sqs, "DeleteQueue", "QueueUrl", queueURL+id)
	},
}}

// week runs n units of a workload, and then the background tasks for a week, which is how long tombstones are kept. It returns
// how long the jobs took.
func (f *fixture) week(w workload, n int) (busy time.Duration) {
	began := time.Now()
	for i := range n {
		w.request(f, fmt.Sprintf("id-%d-%d", began.Unix(), i))
	}
	time.Sleep(2 * time.Minute)
	if w.finish != nil {
		w.finish(f, n)
	}
	for _, hours := range []float64{0.5, 1, 1.5, 3, 4.5, 6, 7.5, 9, 10.5, 30, 32, 60, 170} {
		time.Sleep(time.Until(began.Add(time.Duration(hours * float64(time.Hour)))))
		start := time.Now()
		f.maintain()
		f.compact()
		f.Must(f.leader.Compact.Repack(f.ctx))
		f.Must(f.leader.Compact.Sweep(f.ctx))
		busy += time.Since(start)
		f.Records.Sweep(f.Millis())
	}
	return busy
}

func TestStorageLevelsOffAndFreeingIsBatched_Slow(t *testing.T) {
	const (
		roundTrip = 100 * time.Millisecond
		few, many = 100, 600
	)
	for i, d := range deployments {
		for _, w := range workloads {
			t.Run(d.name+"/"+w.name, func(t *testing.T) {
				simulate(t, d, d.uniform(roundTrip), func(t *testing.T, f *fixture) {
					ctx, cancel := context.WithCancel(f.ctx)
					var dispatchers sync.WaitGroup
					defer dispatchers.Wait()
					defer cancel()
					dispatchers.Go(func() { f.Triggers.Run(ctx) })
					if w.setup != nil {
						w.setup(f)
					} else {
						f.createNative("q", topics.Config{Retention: consumed, DedupWindow: time.Hour, Delays: record.DelaysAllowed}, topics.SubscriptionConfig{})
					}
					f.week(w, few)
					before := f.stored()
					loaded := f.week(w, many)
					// The difference leaves out what the jobs need without any load.
					got := float64(loaded-f.week(w, few)) / float64(roundTrip) * 100 / (many - few)
					t.Logf("%.1f sequential round trips free 100 units", got)
					if got > w.roundTrips[i] {
						t.Errorf("want at most %v round trips", w.roundTrips[i])
					}
					for kind, n := range f.stored() {
						if n > before[kind]+2 { // a periodic job may be at another step
							t.Errorf("the kind %q has grown from %d to %d in two weeks", kind, before[kind], n)
						}
					}
				})
			})
		}
	}
}

package target

import (
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/cputime"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// BenchmarkFanOut measures what a function spends on delivering a message to queues, apart from its store requests. Run it with
// -cpu 1. The constants of internal/aws/lambdacpu come from it.
func BenchmarkFanOut(b *testing.B) {
	for _, raw := range []bool{true, false} {
		for _, c := range []struct{ queues, size int }{{1, 1000}, {10, 1000}, {10, 10_000}} {
			b.Run(fmt.Sprintf("raw=%t/queues=%d/bytes=%d", raw, c.queues, c.size), func(b *testing.B) { benchmarkFanOut(b, raw, c.queues, c.size) })
		}
	}
}

func benchmarkFanOut(b *testing.B, raw bool, queues, size int) {
	const batchSize = 100
	targets := New(Options{BaseURL: "http://localhost:1/"})
	f := &snsFixture{ctx: b.Context(), System: testsys.New(teststore.New(b, teststore.Options{RealTime: true}), system.Deps{
		Profile: system.Lambda(), Triggers: trigger.Hooks{Wake: func(trigger.Event) {}, Target: targets.Target},
	})}
	f.CreateTopic(snsTopic, topics.Config{})
	for i := range queues {
		f.createQueue(fmt.Sprint("q", i), topics.Config{Retention: record.Retention{Age: time.Hour}})
		f.subscribe(fmt.Sprint("q", i), record.SNSSubscription{RawMessageDelivery: raw})
	}
	f.publish("the first message creates the signing key and the cursor group")
	f.Must(f.dispatchIn(f.Process))
	messages := make([]produce.Message, batchSize)
	for i := range messages {
		for len(messages[i].Body) < size {
			messages[i].Body = append(messages[i].Body, rand.Text()...)
		}
	}
	var used time.Duration
	for b.Loop() {
		f.Send(snsTopic, messages...)
		before := cputime.Used()
		f.Must(f.dispatchIn(f.Process))
		used += cputime.Used() - before
	}
	b.ReportMetric(float64(used.Microseconds())/float64(b.N*batchSize), "cpu-µs/message")
}

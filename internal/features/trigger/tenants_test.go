package trigger_test

import (
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// sendToTenants sends n messages, each with a random one of the keys.
func (f *fixture) sendToTenants(n, keys int) {
	random := rand.New(rand.NewPCG(1, 1))
	messages := make([]produce.Message, n)
	for i := range messages {
		messages[i] = produce.Message{Key: []byte(strconv.Itoa(random.IntN(keys))), Body: []byte("job")}
	}
	f.produce(messages...)
}

// The pace allows 50 jobs a second. Finding the last free keys must not take much longer.
func TestJobsOfManyTenantsStartAtThePace(t *testing.T) {
	for name, c := range map[string]struct {
		sub  topics.SubscriptionConfig
		keys int
	}{
		"ordered": {topics.SubscriptionConfig{Ordering: record.OrderingKey}, 400},
		"limited": {topics.SubscriptionConfig{MaxInFlightPerKey: 2}, 200},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{trigger: asyncTrigger(1000), sub: c.sub, awsLatency: true}, func(f *fixture) {
				j := f.acceptJobs()
				f.sendToTenants(5000, c.keys)
				wantBetween(f, "jobs after 4 s", f.after(4*sec).handled, 150, 213)
				f.want("jobs after 11 s", f.after(7*sec).handled, 400)
				j.wantOpen("all keys at their limit", 20*sec, 400)
				for range 200 {
					m := j.take(0)
					f.goroutines.Go(func() { j.ack(m.Receipt) })
				}
				wantBetween(f, "jobs 3 s after the acks", f.after(3*sec).handled, 510, 563)
				j.wantOpen("all keys at their limit again", 20*sec, 400)
			})
		})
	}
}

package resultload

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// The names of the backfill's topics and subscription.
const (
	JobTopic        = "backfill"
	ResultTopic     = "backfill-results"
	DeadLetterTopic = "backfill-dead"
	CompletionTopic = "backfill-done"
	Subscription    = "work"
)

// Load is a running backfill.
type Load struct {
	driver
	// lastClaim is the claim of the worker that dies.
	lastClaim client.Receipt
	jobs      []job
}

// Start creates the topics and starts the load. No fault may be injected until it returns.
func Start(t *testing.T, o Options) *Load {
	t.Helper()
	if o.Ordered && o.LastWorkerDies {
		t.Fatal("Ordered excludes LastWorkerDies")
	}
	l := new(Load)
	l.init(t, o, names{jobs: JobTopic, subscription: Subscription, results: ResultTopic, completion: CompletionTopic}, l)
	l.jobs = newJobs(o.Jobs, l.newRandom(0))
	if err := l.createTopics(); err != nil {
		t.Fatal(err)
	}
	if o.LastWorkerDies {
		if err := l.holdLastAttempt(); err != nil {
			t.Fatal(err)
		}
	}
	l.start(func() {
		l.sendInStages()
		l.seal()
	}, l.work, l.watch)
	return l
}

func (l *Load) createTopics() error {
	for _, name := range []string{JobTopic, ResultTopic, DeadLetterTopic, CompletionTopic} {
		if _, err := l.Client.CreateTopic(l.ctx, name, client.TopicConfig{Delays: new(wire.DelaysAllowed)}); err != nil {
			return err
		}
	}
	config := client.SubscriptionConfig{
		VisibilityTimeout: new(Visibility.Seconds()), MaxDeliveries: new(maxDeliveries), DeadLetterTopic: new(DeadLetterTopic),
		ResultTopic: new(ResultTopic), ResultLookup: new((24 * time.Hour).Seconds()), CompletionTopic: new(CompletionTopic),
	}
	if l.Ordered {
		config.Ordering = new("key")
	}
	_, err := l.Client.CreateSubscription(l.ctx, JobTopic, Subscription, config)
	return err
}

// AwaitWorkers waits until the topic is sealed, and all workers have finished or died.
func (l *Load) AwaitWorkers() {
	l.t.Helper()
	l.sending.Wait()
	if l.LastWorkerDies {
		l.retry(l.onlyLastJobRemains)
		l.stopping.Store(true)
	}
	l.working.Wait()
	l.stopping.Store(true)
	l.waitForClients()
	if l.LastWorkerDies {
		l.retry(l.abandonLastAttempt)
	}
	l.check()
}

func (l *Load) onlyLastJobRemains() error {
	sub, err := l.Client.GetSubscription(l.ctx, JobTopic, Subscription)
	if err != nil {
		return err
	}
	// The status could miss a job that is being promoted, or whose dead letter is not stored yet. The totals cannot.
	if s := sub.Status; s.Totals == nil || sum(*s.Totals) < uint64(l.Jobs-1) {
		return fmt.Errorf("%d jobs are ready, %d in flight and %d delayed, with the totals %+v", s.Ready, s.InFlight, s.Delayed, s.Totals)
	}
	return nil
}

func sum(t wire.Totals) uint64 { return t.Succeeded + t.DeadLettered + t.Removed }

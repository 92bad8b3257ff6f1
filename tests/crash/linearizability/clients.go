package linearizability

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/leases"
)

// The topics that the clients use: a normal one and one with a delay.
const (
	Topic = "history.orders"
	Later = "history.later"
)

// Subscriptions returns the subscriptions that the clients use, by topic.
func Subscriptions() map[string][]string {
	return map[string][]string{Topic: {"workers", "audit"}, Later: {"workers"}}
}

// Options configures the clients.
type Options struct {
	Seed uint64
	// Endpoint returns the URL for the next request of the given client. HTTPClient, if set, sends the requests.
	Endpoint   func(client int) string
	HTTPClient *http.Client
	// Interval is the pause between two requests of a client, Timeout limits a request, and Visibility is how long
	// claims last.
	Interval, Timeout, Visibility time.Duration
	// MaxMessages limits the messages per claim. The default is 12.
	MaxMessages int
	// NameLifetime is how long clients use a name. It keeps the history of each name short.
	NameLifetime time.Duration
}

// Clients are the clients of one run.
type Clients struct {
	o     Options
	rec   *history.Recorder
	began time.Time
	stop  chan struct{}
	all   sync.WaitGroup
	// grouped counts the produce requests that are known to have shared a group commit.
	grouped atomic.Int64
	// probes counts the calls of Probe.
	probes atomic.Int64

	mu sync.Mutex // guards what follows
	// violations lists responses that a correct server never returns.
	violations []string
	// accepted maps acknowledged messages to their topics. delivered holds the messages that a claim returned, prefixed
	// with the topic and subscription.
	accepted  map[string]string
	delivered map[string]bool
	counts    map[string]int
	// rejections lists, with timestamps, the errors after which a request is assumed to have had no effect.
	rejections []string
}

// New returns clients that have not been started.
func New(o Options) *Clients {
	o.MaxMessages = cmp.Or(o.MaxMessages, 12)
	began := time.Now()
	return &Clients{
		o: o, rec: history.New(func() time.Duration { return time.Since(began) }), began: began,
		stop: make(chan struct{}), accepted: make(map[string]string), delivered: make(map[string]bool), counts: make(map[string]int),
	}
}

// Now returns the current time of the history.
func (c *Clients) Now() time.Duration { return c.rec.Now() }

// Calls returns how many produce and settle requests the clients have begun.
func (c *Clients) Calls() (produces, settles int) {
	h := c.rec.History()
	return len(h.Produces), len(h.Settles)
}

// user is one client.
type user struct {
	*Clients
	number int
	rng    *rand.Rand
	sdk    map[string]*client.Client
}

func (c *Clients) user(number int) *user {
	rng := rand.New(rand.NewPCG(c.o.Seed, uint64(number))) // #nosec G404 -- must be repeatable, not secret
	return &user{c, number, rng, make(map[string]*client.Client)}
}

// client returns the SDK client for the next request. It does not retry, so the outcome of each attempt is recorded.
func (u *user) client() *client.Client {
	at := u.o.Endpoint(u.number)
	if u.sdk[at] == nil {
		o := client.Options{HTTPClient: u.o.HTTPClient, Retry: client.RetryPolicy{Attempts: 1, AttemptTimeout: u.o.Timeout}}
		c, err := client.New(at, o)
		if err != nil {
			u.violation("make a client: %v", err)
			return nil
		}
		u.sdk[at] = c
	}
	return u.sdk[at]
}

func (u *user) close() {
	for _, c := range u.sdk {
		c.Close()
	}
}

func (c *Clients) violation(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.violations = append(c.violations, fmt.Sprintf(format, args...))
}

func (c *Clients) count(what string, a history.Outcome) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[what+" "+[...]string{"unknown", "ok", "rejected", "void"}[a]]++
}

// noteError records rejections, and errors that the injected faults cannot explain.
func (u *user) noteError(what string, err error) {
	if err != nil && history.OutcomeOf(err) == history.NoEffect && !errors.Is(err, client.ErrClaimLost) {
		u.mu.Lock()
		u.rejections = append(u.rejections, fmt.Sprintf("%.6f client %d: %s: %v", time.Since(u.began).Seconds(), u.number, what, err))
		u.mu.Unlock()
	}
	api, ok := errors.AsType[*client.APIError](err)
	if ok && (api.Code == queue.CodeInternal || api.Code == queue.CodeCorrupt || api.Code == queue.CodeInvalidArgument) {
		u.violation("%s: %v", what, err)
	}
}

func configOf(segments int) client.TopicConfig {
	return client.TopicConfig{Scaling: &client.Scaling{MinSegments: &segments}}
}

// SetUp creates the topics and subscriptions.
func (c *Clients) SetUp(ctx context.Context, t *testing.T, segments int) {
	t.Helper()
	u := c.user(0)
	defer u.close()
	for topic, subs := range Subscriptions() {
		config := configOf(segments)
		if topic == Later {
			config.DefaultDelay = client.Seconds(time.Second)
		}
		err := u.retry(ctx, func() error {
			_, err := u.client().CreateTopic(ctx, topic, config)
			for _, sub := range subs {
				if err == nil {
					_, err = u.client().CreateSubscription(ctx, topic, sub, client.SubscriptionConfig{VisibilityTimeout: client.Seconds(c.o.Visibility)})
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

// Kinds is the number of clients in each set that Start starts.
const Kinds = 9

// Start starts the given number of client sets. A set has Kinds clients: producers of messages, references and delayed
// messages, a consumer for each subscription, and clients that read, create and delete topics and subscriptions.
func (c *Clients) Start(ctx context.Context, each int) {
	number := 1
	run := func(do func(context.Context, *user)) {
		u := c.user(number)
		number++
		c.all.Go(func() {
			defer u.close()
			for u.pause(ctx, 1) {
				do(ctx, u)
			}
		})
	}
	for range each {
		for _, p := range []*producer{{topic: Topic}, {topic: Topic, upload: true}, {topic: Later}} {
			p.id = fmt.Sprintf("p%d", number)
			run(p.call)
		}
		for topic, subs := range Subscriptions() {
			for _, sub := range subs {
				run((&consumer{topic: topic, sub: sub}).call)
			}
		}
		run((&reader{topic: Topic}).call)
		run((*namer)(nil).call)
		run((&subscriber{}).call)
	}
}

// pause waits for about the given number of intervals. It returns false if the client must stop.
func (u *user) pause(ctx context.Context, intervals int) bool {
	d := time.Duration(intervals) * u.o.Interval
	select {
	case <-u.stop:
		return false
	case <-ctx.Done():
		return false
	case <-time.After(d/2 + time.Duration(u.rng.Int64N(int64(d)))):
		return true
	}
}

// Stop waits for the clients' last calls.
func (c *Clients) Stop() {
	close(c.stop)
	c.all.Wait()
}

// Split splits the topic's first open segment.
func (c *Clients) Split(ctx context.Context, t *testing.T) {
	t.Helper()
	u := c.user(0)
	defer u.close()
	err := u.retry(ctx, func() error {
		for seg, err := range u.client().OpenSegments(ctx, Topic) {
			if err != nil {
				return err
			}
			_, err = u.client().Split(ctx, Topic, seg.ID, client.SplitOptions{})
			u.noteError("split", err)
			return err
		}
		return errors.New("no segment is open")
	})
	if err != nil {
		t.Errorf("no segment was split: %v", err)
	}
}

// retryTimeouts is how long a failing request is retried once the faults have stopped, as a multiple of
// Options.Timeout.
const retryTimeouts = 10

// retry repeats call until it succeeds. If it keeps failing, retry returns the last error.
func (c *Clients) retry(ctx context.Context, call func() error) error {
	for end := time.Now().Add(retryTimeouts * c.o.Timeout); ; {
		err := call()
		if err == nil || ctx.Err() != nil || time.Now().After(end) {
			return err
		}
		leases.Sleep(ctx, c.o.Interval)
	}
}

// drain claims and acks until nothing is left.
func (u *user) drain(ctx context.Context, topic, sub string) error {
	last := &consumer{topic: topic, sub: sub, all: true}
	for empty := 0; empty < 3; {
		// A claim that fails does not show that nothing is left.
		if err := u.retry(ctx, func() error { return last.claim(ctx, u) }); err != nil {
			return err
		}
		if last.got > 0 {
			empty = 0
			continue
		}
		empty++
		leases.Sleep(ctx, u.o.Visibility)
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}

// Verify reads and consumes the remaining messages, without faults, and checks the whole history against the models.
func (c *Clients) Verify(ctx context.Context, t *testing.T, o history.Options, repeat string) *history.History {
	t.Helper()
	var last sync.WaitGroup
	for topic, subs := range Subscriptions() {
		for _, sub := range subs {
			last.Go(func() {
				u := c.user(0)
				defer u.close()
				if err := u.drain(ctx, topic, sub); err != nil {
					t.Errorf("%s/%s is not drained: %v\n%s", topic, sub, err, repeat)
				}
			})
		}
	}
	last.Wait()
	h := c.CheckHistory(ctx, t, o, repeat)
	for body, topic := range c.accepted {
		for _, sub := range Subscriptions()[topic] {
			if !c.delivered[topic+"/"+sub+" "+body] {
				t.Errorf("%s was acknowledged and never delivered to %s/%s\n%s", body, topic, sub, repeat)
			}
		}
	}
	return h
}

// CheckHistory is the part of Verify that reads the topics to their ends and checks the history against the models.
func (c *Clients) CheckHistory(ctx context.Context, t testing.TB, o history.Options, repeat string) *history.History {
	t.Helper()
	u := c.user(0)
	defer u.close()
	for topic := range Subscriptions() {
		if err := (&reader{topic: topic}).toEnd(ctx, u); err != nil {
			t.Errorf("the final read of %s did not finish: %v\n%s", topic, err, repeat)
		}
	}
	h := c.rec.History()
	rep, err := history.Check(h, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%v; %s", c.counts, rep)
	for _, v := range rep.Violations {
		t.Errorf("%s%s", v, repeat)
	}
	for _, f := range c.violations {
		t.Errorf("%s", f)
	}
	if t.Failed() {
		for _, r := range c.rejections {
			t.Log(r)
		}
	}
	return h
}

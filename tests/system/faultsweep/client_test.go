package faultsweep

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// pollInterval is how long a worker pauses after an empty response.
const pollInterval = 15 * time.Second

// subscription is one that the worker serves.
type subscription struct {
	topic, name string
	// With blocksKeys, a message in flight holds back the later ones of its key.
	ordered, blocksKeys bool
}

// message is what the producer knows of a message. Its body begins with its number, which counts all messages of the run.
type message struct {
	topic, key string
	delay      time.Duration
}

// delivery is one delivery of one message.
type delivery struct {
	sub     subscription
	number  int
	id      queue.MessageID
	claim   queue.ClaimID
	attempt uint32
	at      time.Time
}

// client is what the producer and the worker have done and seen.
type client struct {
	// untruncated has the topics that still need a truncation. A second one would repeat work that a fault has lost.
	untruncated []string
	subs        []subscription
	messages    []message
	deliveries  []delivery
	// held has the deliveries that the worker has not settled yet.
	held     []delivery
	promises []promise
	doubts   []doubt
	// handle, unless nil, may settle some deliveries of each response. It returns the others, which the worker acknowledges.
	handle func([]delivery) []delivery
	// background, unless nil, runs before each poll.
	background func()
}

func newClient() *client { return &client{} }

func (c *client) clone() *client {
	return &client{
		untruncated: slices.Clone(c.untruncated), subs: slices.Clone(c.subs), messages: slices.Clone(c.messages),
		deliveries: slices.Clone(c.deliveries), held: slices.Clone(c.held), promises: slices.Clone(c.promises),
	}
}

func (r *run) createTopic(name string, config topics.Config) {
	r.processes[0].CreateTopic(name, config)
	if config.Retention == (record.Retention{}) {
		r.untruncated = append(r.untruncated, name)
	}
}

// subscribe creates a subscription with the longest visibility timeout, for the worker to serve.
func (r *run) subscribe(topic, name string, config topics.SubscriptionConfig) {
	config.VisibilityTimeout = queue.MaxVisibilityTimeout
	r.processes[0].Subscribe(topic, name, config)
	ordered := config.Ordering == record.OrderingKey
	r.subs = append(r.subs, subscription{topic, name, ordered, ordered || config.MaxInFlightPerKey == 1})
}

// newMessage returns the next message, with a body of at least size bytes that do not compress.
func (r *run) newMessage(topic, key string, size int, delay time.Duration) produce.Message {
	body := fmt.Appendf(nil, "%d ", len(r.messages))
	for len(body) < size {
		nonce := r.IDs.Nonce()
		body = append(body, nonce[:]...)
	}
	r.messages = append(r.messages, message{topic, key, delay})
	return produce.Message{Key: []byte(key), Body: body, Delay: delay, HasDelay: delay > 0}
}

// newMessages returns n small messages whose keys take turns.
func (r *run) newMessages(topic string, n, keys int) (messages []produce.Message) {
	for i := range n {
		messages = append(messages, r.newMessage(topic, fmt.Sprint("key", i%keys), 0, 0))
	}
	return messages
}

// withKey returns an Idempotency-Key that no earlier request has had.
func (r *run) withKey() produce.Idempotency {
	return produce.Idempotency{IdempotencyKey: r.IDs.ID(), BodyHash: strings.Repeat("0", 64)}
}

func (r *run) send(topic string, idempotency produce.Idempotency, messages ...produce.Message) {
	r.t.Helper()
	r.request("a send", func(ctx context.Context, p *testsys.Process) error {
		return firstError(p.Produce.Produce(ctx, produce.Request{Topic: topic, Messages: messages, Idempotency: idempotency}))
	})
}

func firstError(result produce.Result, err error) error {
	for _, run := range result.Runs {
		err = cmp.Or(err, run.Err)
	}
	return err
}

// claim returns up to limit messages, and acknowledges acks in the same request. more is consume.Claimed.More.
func (r *run) claim(sub subscription, limit int, acks ...delivery) (got []delivery, more bool) {
	r.t.Helper()
	r.onCrash = func() { r.noteClaimsInDoubt(sub) }
	defer func() { r.onCrash = nil }()
	var claimed consume.Claimed
	r.request("a claim", func(ctx context.Context, p *testsys.Process) (err error) {
		req := consume.ClaimRequest{Topic: sub.topic, Subscription: sub.name, MaxMessages: limit, Ack: receipts(acks)}
		if claimed, err = p.Consume.Claim(ctx, req); err != nil || r.plan.Crashed() {
			return err
		}
		got = append(got, r.receive(sub, claimed)...) // even if an ack has to be repeated
		return cmp.Or(claimed.Acked...)
	})
	r.forget(acks)
	return got, claimed.More
}

// receive records the deliveries of a response.
func (r *run) receive(sub subscription, claimed consume.Claimed) (got []delivery) {
	for i := range claimed.Deliveries {
		for _, m := range consumetest.Messages(r.t, claimed.Deliveries[i:i+1]) {
			got = append(got, delivery{sub, r.numberOf(m), queue.MessageID{Segment: m.Segment, Offset: m.Offset}, m.Claim, m.Attempt, time.Now()})
		}
	}
	r.deliveries = append(r.deliveries, got...)
	r.held = append(r.held, got...)
	return got
}

func (r *run) numberOf(m consumetest.Received) int {
	text, _, _ := strings.Cut(m.Body, " ")
	number, err := strconv.Atoi(text)
	r.Must(err)
	return number
}

func receipts(ds []delivery) (all []queue.Receipt) {
	for _, d := range ds {
		all = append(all, queue.Receipt{Segment: d.id.Segment, Claim: d.claim, Lo: d.id.Offset, Hi: d.id.Offset + 1})
	}
	return all
}

// forget makes the worker drop deliveries that it holds.
func (r *run) forget(ds []delivery) {
	dropped := make(map[delivery]bool, len(ds))
	for _, d := range ds {
		dropped[d] = true
	}
	r.held = slices.DeleteFunc(r.held, func(d delivery) bool { return dropped[d] })
}

// ack acknowledges deliveries of one subscription, as do the methods below.
func (r *run) ack(ds ...delivery) {
	r.t.Helper()
	r.request("an ack", func(ctx context.Context, p *testsys.Process) error {
		errs, err := p.Consume.Ack(ctx, ds[0].sub.topic, ds[0].sub.name, receipts(ds))
		return cmp.Or(err, cmp.Or(errs...))
	})
	r.forget(ds)
}

func (r *run) release(options consume.ReleaseOptions, ds ...delivery) {
	r.t.Helper()
	repeated := false
	r.request("a release", func(ctx context.Context, p *testsys.Process) error {
		errs, err := p.Consume.Release(ctx, ds[0].sub.topic, ds[0].sub.name, receipts(ds), options)
		if repeated { // an earlier attempt may have released some of the messages
			errs = slices.DeleteFunc(errs, func(err error) bool { return err != nil && queue.CodeOf(err) == queue.CodeClaimLost })
		}
		repeated = true
		return cmp.Or(err, cmp.Or(errs...))
	})
	r.forget(ds)
}

func (r *run) extend(visibility time.Duration, ds ...delivery) {
	r.t.Helper()
	r.request("an extension", func(ctx context.Context, p *testsys.Process) error {
		errs, err := p.Consume.Extend(ctx, ds[0].sub.topic, ds[0].sub.name, receipts(ds), visibility)
		return cmp.Or(err, cmp.Or(errs...))
	})
}

// work polls all subscriptions for the given time.
func (r *run) work(d time.Duration) {
	r.t.Helper()
	for end := time.Now().Add(d); ; time.Sleep(pollInterval) {
		if r.background != nil {
			r.background()
		}
		for _, sub := range r.subs {
			r.drain(sub, queue.MaxClaimMessages)
		}
		if !time.Now().Before(end) {
			return
		}
	}
}

// drain claims and settles messages until a response is empty.
func (r *run) drain(sub subscription, limit int) {
	r.t.Helper()
	for began := time.Now(); time.Since(began) < tolerance; {
		got, more := r.claim(sub, limit)
		switch {
		case len(got) == 0 && !more:
			return
		case len(got) == 0:
			time.Sleep(time.Second)
		case r.handle != nil:
			got = r.handle(got)
		}
		if len(got) > 0 {
			r.ack(got...)
		}
	}
	r.t.Fatalf("at %s, the claims of %s keep responding that there is more", r.since(time.Now()), sub.name)
}

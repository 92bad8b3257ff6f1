package engine

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// visibilityTimeout is shorter than the pause between two operations.
const visibilityTimeout = 2 * time.Second

// outcome is what a consumer does with a claim.
type outcome string

const (
	acknowledge outcome = "acknowledge"
	// reject dead-letters the messages, or acks them if the subscription has no dead-letter topic.
	reject outcome = "reject"
	// abandon lets the claim expire.
	abandon outcome = "abandon"
)

func (c content) body() []byte { return fmt.Appendf(nil, "%-*d", c.size, c.number) }

func (m modelMessage) String() string {
	return fmt.Sprintf("#%d (key %s, visible %s)", m.number, m.key, m.visible.UTC().Format("Jan 2 15:04:05.0"))
}

// produceTo sends requests of two messages. 35 requests fill a page, and two large messages are stored as an object
// rather than a record.
func (r *modelRun) produceTo(t *modelTopic) {
	name, size := r.pickAlias(t), pick(r, "size", 10, 10, 4200)
	for range pick(r, "requests", 3, 35, 1, 70) {
		req, now := produce.Request{Topic: name}, tick()
		for range 2 {
			n := r.next()
			c := content{number: n, size: size, key: fmt.Sprint("k", n%5), color: []string{"red", "blue", "red"}[n%3]}
			req.Messages = append(req.Messages, produce.Message{Key: []byte(c.key), Body: c.body(), Headers: map[string]string{"color": c.color}})
			t.log = append(t.log, modelMessage{content: c, serial: n, visible: now})
		}
		response, err := r.Produce.Produce(r.t.Context(), req)
		r.must(err)
		for _, run := range response.Runs {
			r.must(run.Err)
		}
	}
}

func (r *modelRun) consume() {
	t, sub := r.pickSubscription()
	if sub == nil {
		return
	}
	how := pick(r, "outcome", reject, acknowledge, abandon)
	if limit := pick(r, "messages (0 for all)", 7, 0, 40); limit > 0 || how == abandon {
		r.claim(t, sub, max(limit, 1), how)
	} else {
		r.drain(t, sub, how)
	}
}

// drain consumes until the subscription has nothing left.
func (r *modelRun) drain(t *modelTopic, sub *modelSubscription, how outcome) {
	for more := true; more; {
		more = r.claim(t, sub, 1000, how)
	}
}

// replay checks all messages of a topic through a temporary subscription.
func (r *modelRun) replay(t *modelTopic) {
	sub := &modelSubscription{name: "replay", ordered: true}
	r.addSubscription(t, sub, earliest())
	r.drain(t, sub, acknowledge)
	r.must(r.Topics.DeleteSubscription(r.t.Context(), t.name, sub.name))
	delete(t.subs, sub.name)
}

// claim makes one claim, compares it with the model and settles it. It reports whether there were any messages.
func (r *modelRun) claim(t *modelTopic, sub *modelSubscription, limit int, how outcome) bool {
	ctx, name, now := r.t.Context(), r.pickAlias(t), tick()
	got, err := r.Consume.Claim(ctx, consume.ClaimRequest{Topic: name, Subscription: sub.name, MaxMessages: limit})
	r.must(err)
	pending := t.pending(sub, now)
	if missing := required(pending); len(got.Deliveries) == 0 && len(missing) > 0 {
		r.t.Fatalf("%s/%s is empty, but %d messages are missing, first %v", t.name, sub.name, len(missing), missing[0])
	}
	var received []modelMessage
	receipts := testsys.Receipts(got)
	for _, d := range got.Deliveries {
		for _, msg := range r.decode(d) {
			i := r.match(t, sub, pending, msg)
			received, pending = append(received, pending[i]), slices.Delete(pending, i, i+1)
		}
	}
	if len(received) == 0 || how == abandon {
		return len(received) > 0
	}
	var errs []error
	if dead := r.topics[sub.deadLetters]; dead != nil && how == reject {
		now = tick()
		// Send one request per receipt. The receipts of a request are processed in parallel, so its dead letters would
		// have no fixed order.
		for _, receipt := range receipts {
			results, err := r.Consume.Release(ctx, name, sub.name, []queue.Receipt{receipt}, consume.ReleaseOptions{DeadLetter: true})
			errs = append(append(errs, results...), err)
		}
		for _, msg := range received {
			dead.log = append(dead.log, modelMessage{
				content: msg.content, serial: r.next(), visible: now, originTopic: t.id, originName: t.name, originSub: sub.name,
			})
		}
	} else {
		errs, err = r.Consume.Ack(ctx, name, sub.name, receipts)
	}
	for _, err := range append(errs, err) {
		r.must(err)
	}
	for _, msg := range received {
		sub.done[msg.serial] = true
	}
	return true
}

// match returns the index of a delivered message among the pending ones, and checks the order within its key.
func (r *modelRun) match(t *modelTopic, sub *modelSubscription, pending []modelMessage, got modelMessage) int {
	same := func(msg modelMessage) bool { return msg.content == got.content && msg.visible.Equal(got.visible) }
	// A redrive can append two copies of a message at once. If one is optional, it may be the one that is gone.
	i := slices.IndexFunc(pending, func(msg modelMessage) bool { return same(msg) && !msg.optional })
	if first := slices.IndexFunc(pending, same); i < 0 || sub.ordered && overtaken(pending, i) >= 0 {
		i = first
	}
	if i < 0 {
		r.t.Fatalf("%s/%s received %v, which is not pending", t.name, sub.name, got)
	}
	if earlier := overtaken(pending, i); sub.ordered && earlier >= 0 {
		r.t.Fatalf("%s/%s received %v before %v", t.name, sub.name, got, pending[earlier])
	}
	return i
}

// overtaken returns the index of an earlier required message with the same key as pending[i], or -1.
func overtaken(pending []modelMessage, i int) int {
	return slices.IndexFunc(pending[:i], func(msg modelMessage) bool { return msg.key == pending[i].key && !msg.optional })
}

func (r *modelRun) decode(d logview.Delivery) (out []modelMessage) {
	reader, err := batch.Open(d.Data)
	r.must(err)
	r.must(reader.Seek(int(d.First), d.Count))
	for rec := new(batch.Record); reader.Next(rec); {
		c := content{size: len(rec.Body), key: string(rec.Key)}
		c.color, _ = rec.Headers.Get("color")
		if _, err := fmt.Sscan(string(rec.Body), &c.number); err != nil || !bytes.Equal(rec.Body, c.body()) {
			r.t.Fatalf("a body is damaged: %.50q", rec.Body)
		}
		out = append(out, modelMessage{content: c, visible: d.Ref.VisibleAt().Time().Truncate(tickLength)})
	}
	r.must(reader.Err())
	return out
}

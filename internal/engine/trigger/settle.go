package trigger

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// ackWait is how long acknowledgements wait for a claim, whose update they share.
	ackWait = 200 * time.Millisecond
	// Without a backoff of its subscription, a failed message waits firstRetry, doubled with each delivery up to lastRetry.
	firstRetry = time.Second
	lastRetry  = 10 * time.Minute
)

// untouched gives messages back as if they had not been claimed.
func untouched() *consume.ReleaseOptions {
	return &consume.ReleaseOptions{Uncounted: true, HasDelay: true}
}

// join adds a receipt to the last one if it continues that.
func join(receipts []queue.Receipt, r queue.Receipt) []queue.Receipt {
	if n := len(receipts); n > 0 && receipts[n-1].Claim == r.Claim && receipts[n-1].Hi == r.Lo {
		receipts[n-1].Hi = r.Hi
		return receipts
	}
	return append(receipts, r)
}

func receiptsOf(messages []Message) (receipts []queue.Receipt) {
	for i := range messages {
		receipts = join(receipts, messages[i].Receipt)
	}
	return receipts
}

// releases are messages of one batch that go back, grouped by how.
type releases struct {
	ordered bool
	keys    map[string]bool
	groups  []releaseGroup
}

type releaseGroup struct {
	how      consume.ReleaseOptions
	receipts []queue.Receipt
}

func (r *releases) add(m *Message, how consume.ReleaseOptions) {
	i := slices.IndexFunc(r.groups, func(g releaseGroup) bool { return g.how == how })
	if i < 0 {
		i, r.groups = len(r.groups), append(r.groups, releaseGroup{how: how})
	}
	r.groups[i].receipts = join(r.groups[i].receipts, m.Receipt)
	if r.ordered && len(m.Key) > 0 {
		if r.keys == nil {
			r.keys = make(map[string]bool)
		}
		r.keys[string(m.Key)] = true
	}
}

// behind adds a message, and says so, if it must not overtake one that goes back.
func (r *releases) behind(m *Message) bool {
	blocked := r.keys[string(m.Key)]
	if blocked {
		r.add(m, *untouched())
	}
	return blocked
}

func (d *dispatcher) release(ctx context.Context, r *releases) {
	for _, g := range r.groups {
		d.settle(ctx, g.receipts, &g.how)
	}
}

// retry is how a message that has failed goes back.
func (d *dispatcher) retry(m *Message, o *outcome) consume.ReleaseOptions {
	wait := d.sub.RetryDelay(m.Attempt)
	switch {
	case o.Throttled:
		wait = firstRetry
	case len(d.sub.Backoff) == 0:
		wait = min(firstRetry<<min(m.Attempt-1, 16), lastRetry)
	}
	return consume.ReleaseOptions{
		Reason: o.reason, Uncounted: o.uncounted, HasDelay: true, Delay: min(max(wait, o.RetryAfter), queue.MaxVisibilityTimeout),
	}
}

// conclude settles the messages of a call.
func (d *dispatcher) conclude(ctx context.Context, j *job, o *outcome) {
	if len(d.acks) == 0 {
		d.ackBy = min(d.Clock.Millis().Add(ackWait), d.lingers())
	}
	back := releases{ordered: d.sub.OrderedByKey()}
	for i := range o.fails {
		switch m := &j.messages[i]; {
		case o.Err == nil && back.behind(m):
		case o.fails[i] && i >= len(o.fails)-o.Unsent:
			back.add(m, consume.ReleaseOptions{Uncounted: true, HasDelay: true, Delay: o.RetryAfter})
		case o.fails[i]:
			back.add(m, d.retry(m, o))
		default:
			d.acks = join(d.acks, m.Receipt)
		}
	}
	j.messages = slices.DeleteFunc(j.messages[len(o.fails):], func(m Message) bool { return back.behind(&m) })
	if d.arrange(j); len(j.messages) == 0 {
		d.drop(j)
	}
	d.release(ctx, &back)
	d.unblock(o.failed < len(o.fails))
}

// unblock notes that messages may have waited for some that are settled now. Unless those have failed, their keys may
// go on.
func (d *dispatcher) unblock(succeeded bool) {
	if d.sub.OrderedByKey() || d.sub.MaxInFlightPerKey > 0 || d.supply.full {
		d.supply.add(1)
		if d.supply.doubt(); succeeded {
			d.supply.arrived()
		}
	}
}

func (d *dispatcher) acknowledge(ctx context.Context) {
	for some := range slices.Chunk(d.acks, queue.MaxReceipts) {
		d.settle(ctx, some, nil)
	}
	d.acks = nil
}

// giveBack releases the jobs that are in no call.
func (d *dispatcher) giveBack(ctx context.Context) {
	for _, j := range d.jobs {
		if j.waits() {
			d.settle(ctx, receiptsOf(j.messages), untouched())
		}
	}
	d.jobs = slices.DeleteFunc(d.jobs, (*job).waits)
}

// unsettled are the receipts that are worth another try, by their errors; all if there are none because the call has failed.
func unsettled(receipts []queue.Receipt, errs []error) (rest []queue.Receipt) {
	for i, r := range receipts {
		if len(errs) == 0 || errs[i] != nil && queue.Retryable(errs[i]) {
			rest = append(rest, r)
		}
	}
	return rest
}

// settle releases messages, or without how acknowledges them. If that keeps failing they come again when their claims expire.
func (d *dispatcher) settle(ctx context.Context, receipts []queue.Receipt, how *consume.ReleaseOptions) {
	if len(receipts) == 0 {
		return
	}
	consumer, e := d.consumer, d.topic.event
	d.spawn(func() func() {
		pause := queue.Backoff{First: 100 * time.Millisecond, Last: time.Second}
		for try := 0; try < maxTries && len(receipts) > 0 && (try == 0 || pause.Wait(ctx, try-1, nil) == nil); try++ {
			var errs []error
			if how == nil {
				errs, _ = consumer.Ack(ctx, e.Topic, e.Subscription, receipts)
			} else {
				errs, _ = consumer.Release(ctx, e.Topic, e.Subscription, receipts, *how)
			}
			receipts = unsettled(receipts, errs)
		}
		return func() {
			if len(receipts) > 0 && !d.gone {
				d.Logger.Warn("messages of a trigger were not settled, and will come again", "topic", e.Topic, "subscription", e.Subscription)
			}
			if d.unblock(how == nil || how.Delay == 0); how != nil {
				d.released, d.supply.dry, d.due = true, false, earlier(d.due, d.Clock.Millis().Add(how.Delay))
			}
		}
	})
}

// extend keeps the claims of all jobs alive.
func (d *dispatcher) extend(ctx context.Context, now queue.Millis) {
	consumer, e, hold := d.consumer, d.topic.event, d.hold()
	for _, j := range d.jobs {
		if j.extendAt == 0 || now < j.extendAt {
			continue
		}
		j.extendAt = 0
		receipts := receiptsOf(j.messages)
		d.spawn(func() func() {
			errs, _ := consumer.Extend(ctx, e.Topic, e.Subscription, receipts, hold)
			return func() {
				switch {
				case len(unsettled(receipts, errs)) > 0:
					j.extendAt = now.Add(lookEvery)
				case !slices.ContainsFunc(errs, func(err error) bool { return err != nil }):
					j.expires, j.extendAt = now.Add(hold), now.Add(hold/3)
				case slices.Contains(errs, nil):
					j.extendAt = now.Add(hold / 3)
				}
			}
		})
	}
}

package trigger

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxHeldBytes bounds the bodies that a dispatcher holds or expects. Targets make copies, and a function has little memory.
	maxHeldBytes = 64 << 20
	// maxClaiming bounds the claims under way, whose size is only guessed.
	maxClaiming = 64
	// After a call shorter than quickCall each place has its next batch claimed ahead, or it would wait as long as it works.
	quickCall = time.Second
	// minHold is the least time for which messages are claimed.
	minHold = 10 * time.Second
)

// supply estimates what can be claimed, so that few claims are in vain.
type supply struct {
	// ready is how many messages to claim. With backlog there may be any number more, and each claim that finds some leads to two.
	ready   int
	backlog bool
	// news grows with each reason to claim.
	news int
	// dry: a claim has found nothing, and nothing has happened since it began.
	dry bool
	// exhausted is the scope in which a claim last found nothing, if that was not all messages.
	exhausted scope
	// onlySuspects is when a search for other messages last found none; 0 if some may have come since. arrivals counts those occasions.
	onlySuspects queue.Millis
	arrivals     int
	// claimed: a claim of this term has been answered. full: the last one met max_in_flight. bytes is the size of the last batch.
	claimed, full bool
	bytes         int64
}

// add notes committed messages.
func (s *supply) add(n int) { s.ready, s.news, s.dry = s.ready+n, s.news+n, false }

// doubt notes that any number of messages may have become claimable.
func (s *supply) doubt() {
	s.ready, s.news, s.dry, s.backlog = max(s.ready, 1), s.news+1, false, true
}

// arrived notes that messages which are not suspect may have become claimable.
func (s *supply) arrived() { s.onlySuspects, s.arrivals = 0, s.arrivals+1 }

// widen notes that claims may take the messages of a scope, which may be more than the last empty claim has looked at.
func (s *supply) widen(to scope) {
	if s.exhausted != noScope && s.exhausted < to {
		s.exhausted = noScope
		s.doubt()
	}
}

// hold is the time for which messages are claimed and extended. Past the target's time limit it would only delay them when a
// dispatcher dies.
func (d *dispatcher) hold() time.Duration {
	return min(max(d.sub.VisibilityTimeout, minHold), d.config.Timeout+minHold)
}

func (d *dispatcher) request(messages int) consume.ClaimRequest {
	return consume.ClaimRequest{Topic: d.m.Name, Subscription: d.sub.Name, MaxMessages: messages, Visibility: d.hold()}
}

// gathering is the first job whose window is open; nil if there is none.
func (d *dispatcher) gathering() *job {
	if i := slices.IndexFunc(d.jobs, func(j *job) bool { return j.closes != 0 }); i >= 0 {
		return d.jobs[i]
	}
	return nil
}

// claim begins a claim for each call that there are messages and room for.
func (d *dispatcher) claim(ctx context.Context, now queue.Millis) {
	s := &d.supply
	calls, size := d.room(now)
	if size == 0 {
		return
	}
	lastLook := d.idle() && !s.dry && d.err == nil && now >= d.lingers()
	if due := d.due != 0 && now >= d.due; due || lastLook || past(d.looked, lookEvery, now) {
		if d.looked = now; due {
			d.due = 0
		}
		s.doubt()
	}
	if d.resting() {
		d.claimProbe(ctx, now, calls)
		return
	}
	excess := d.countJobs(func(j *job) bool { return j.suspect }) - d.suspectLimit(calls)
	suspectsBlocked := excess >= 0 && d.slowSuspects(now) > 0
	if !suspectsBlocked {
		s.widen(allMessages)
	}
	searches := d.searches(now, suspectsBlocked)
	// An open window costs no claim before it can be filled, or closes.
	if j := d.gathering(); j != nil {
		if lacks := size - len(j.messages); !j.claiming && len(searches) == 0 {
			d.gather(j)
		} else if !j.claiming && (s.ready >= lacks || now >= j.closes) {
			d.claimFor(ctx, j, max(1, lacks), searches)
		}
		return
	}
	// If the dispatcher dies, a claim ahead has used up a delivery, which must not be the only one.
	if d.quick && d.health.Failures == 0 && !d.sub.Exhausted(1) {
		calls *= 2
	}
	if suspectsBlocked { // those beyond their share leave their places to other messages
		calls += max(excess, d.extraCalls(now))
	}
	if !d.counted {
		if d.claiming > 0 || s.claimed {
			return
		}
		calls = len(d.jobs) + 1
	}
	held := int64(d.claiming) * s.bytes
	for _, j := range d.jobs {
		held += j.bytes
	}
	for ; s.ready > 0 && len(searches) > 0 && len(d.jobs) < calls && d.claiming < maxClaiming && held < maxHeldBytes; held += s.bytes {
		j := &job{}
		d.claimFor(ctx, j, size, searches)
		d.jobs = append(d.jobs, j)
	}
}

// claimFirst makes the claims of searches until one finds messages or fails, and returns that one or the last.
func claimFirst(ctx context.Context, consumer *consume.Service, req consume.ClaimRequest, searches []search) (got consume.Claimed, last search, err error) {
	var acked []error
	for _, last = range searches {
		req.Selector = last.selector
		if got, err = consumer.Claim(ctx, req); req.Ack != nil {
			acked, req.Ack = got.Acked, nil
		}
		if err != nil || len(got.Deliveries) > 0 {
			break
		}
	}
	got.Acked = acked
	return got, last, err
}

// claimFor claims for a job, and acknowledges in the same update.
func (d *dispatcher) claimFor(ctx context.Context, j *job, size int, searches []search) {
	s, consumer, req := &d.supply, d.consumer, d.request(size)
	expected, news, arrivals, idle := min(s.ready, size), s.news, s.arrivals, d.idle()
	n := min(len(d.acks), queue.MaxClaimReceipts)
	req.Ack, d.acks, req.MaxBytes = d.acks[:n:n], d.acks[n:], consumer.MaxInlineBytes-j.bytes
	s.ready, s.dry, j.claiming = s.ready-expected, false, true
	j.subscription = cmp.Or(j.subscription, d.sub.ID)
	d.claiming++
	d.spawn(func() func() {
		got, last, err := claimFirst(ctx, consumer, req, searches)
		return func() {
			d.claiming--
			d.settle(ctx, unsettled(req.Ack, got.Acked), nil)
			if s.full = queue.CodeOf(err) == queue.CodeTooManyInFlight; s.full || err == nil {
				d.err, s.claimed = nil, true
			} else {
				d.fail(err)
			}
			if j.probe != noScope {
				j.probe, j.untried = last.scope, last.selector != nil && last.selector.ExceptFailed
			}
			if searches[0].selector != nil && (last.selector == nil || len(got.Deliveries) == 0 && !got.More) && s.arrivals == arrivals {
				s.onlySuspects = d.Clock.Millis()
			}
			had := len(j.messages)
			d.accept(ctx, j, got.Deliveries)
			switch found := len(got.Deliveries) > 0; {
			case found && s.backlog && len(j.messages)-had == size:
				s.add(2 * size)
			case found && s.backlog, got.More:
				s.add(max(1, expected))
			case found:
				s.add(max(0, expected-fresh(j.messages[had:])))
			default:
				s.ready, s.backlog = min(s.ready, s.news-news), false
				if last.scope != allMessages {
					s.exhausted = last.scope
				}
				if s.dry = idle && d.err == nil && s.news == news; s.dry {
					d.due = 0
				}
			}
			d.due = earlier(d.due, got.Next)
			d.gather(j)
		}
	})
}

// gather decides after a claim whether its job waits for more messages.
func (d *dispatcher) gather(j *job) {
	now := d.Clock.Millis()
	if j.claiming = false; len(j.messages) == 0 {
		d.drop(j)
		return
	}
	d.supply.bytes = j.bytes
	// The window runs from when a message could first be claimed, so a backlog does not wait, nor does a handover begin it anew.
	j.closes = earlier(j.closes, min(now, j.messages[0].Visible).Add(d.config.BatchWindow))
	if expiry := d.expiry(j.messages...); expiry != 0 {
		j.closes = min(j.closes, expiry.Add(-expiryMargin))
	}
	if _, size := d.allowed(now); now >= j.closes || len(j.messages) >= size || 2*j.bytes > d.consumer.MaxInlineBytes {
		j.closes = 0
	}
}

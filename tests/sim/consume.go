package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// heldClaim holds the receipts that a client got from one claim call.
type heldClaim struct {
	sub      *subSpec
	receipts []queue.Receipt
	// unsettled are the receipts for which the last ack, release or extension should be repeated.
	unsettled []queue.Receipt
}

func (l *workload) claim() bool { return l.claimFrom(pick(l, pick(l, l.topics).subs)) }

func (l *workload) claimFrom(s *subSpec) bool {
	rng := l.w.rng
	req := consume.ClaimRequest{
		Topic: s.topic.name, Subscription: s.name, MaxMessages: []int{1, 3, 10, 50}[rng.IntN(4)],
		ByReference: rng.IntN(8) == 0, FIFO: l.w.claimsAsFIFO(s.name),
	}
	if rng.IntN(3) == 0 {
		req.Wait = time.Duration(1+rng.IntN(5)) * time.Second
		if l.w.signals != nil {
			req.Wait *= 4 // up to queue.MaxWait
		}
	}
	if rng.IntN(4) == 0 {
		req.Visibility = time.Duration(1+rng.IntN(10)) * time.Second
	}
	if rng.IntN(8) == 0 {
		req.MaxBytes = int64(1 + rng.IntN(5000))
	}
	if l.w.frequent(LongClaims) && rng.IntN(2) == 0 {
		req.Visibility = queue.MaxVisibilityTimeout
	}
	return l.beginClaim(s, req)
}

// produceToWaitingPoll lets a long poll fall asleep and then produces in the same process, so that the append and the claim
// can share a transaction.
func (l *workload) produceToWaitingPoll(p *producer) bool {
	w, s := l.w, pick(l, p.topic.subs)
	l.pinned = l.instance()
	defer func() { l.pinned = nil }()
	for range 3 { // the first polls may find messages
		l.beginClaim(s, consume.ClaimRequest{Topic: s.topic.name, Subscription: s.name, MaxMessages: 50, Wait: 5 * time.Second})
		poll := w.ops[len(w.ops)-1]
		w.quiesce()
		for slices.ContainsFunc(w.requests(), func(r *request) bool { return r.label == poll.label }) && w.serveOne() {
			w.quiesce()
		}
		if !poll.ended() {
			break
		}
	}
	time.Sleep(time.Millisecond)
	w.quiesce()
	l.produceAs(p)
	return true
}

// beginClaim starts a claim, and leaves its messages to settleRandom.
func (l *workload) beginClaim(s *subSpec, req consume.ClaimRequest) bool {
	return l.claimAndHandle(s, req, func(_ *op, h *heldClaim) {
		if len(h.receipts) > 0 {
			l.claimed = append(l.claimed, h)
		}
	})
}

// claimAndHandle starts a claim. If it succeeds, its response is checked and passed to handle.
func (l *workload) claimAndHandle(s *subSpec, req consume.ClaimRequest, handle func(*op, *heldClaim)) bool {
	var got consume.Claimed
	recorded := l.w.rec.claim(s, req.Visibility)
	what := fmt.Sprintf("claim %s/%s: %d messages, wait %s, hold %s", s.topic.name, s.name, req.MaxMessages, req.Wait, req.Visibility)
	defer l.w.signals.watch(s)
	return l.call(what, func(ctx context.Context, sys *system.System) (err error) {
		got, err = sys.Consume.Claim(ctx, req)
		return err
	}, func(o *op) {
		l.checkScalingErrors(o, o.err)
		if !o.ok() {
			return
		}
		l.w.rec.endClaim(o, recorded, s, got.Deliveries)
		h := &heldClaim{sub: s, receipts: receiptsOf(got.Deliveries)}
		o.summary = ""
		for i := range got.Deliveries {
			d := &got.Deliveries[i]
			l.checkDelivery(o, d, &req)
			o.summary += fmt.Sprintf("%d of %s-%d by %s, attempt %d; ", d.Count, d.Segment, d.Offset, d.Claim.String()[:6], d.Attempt)
		}
		handle(o, h)
		if n := len(h.receipts); n > req.MaxMessages {
			l.w.violation("claim", "%s got %d messages, more than %d", o.label, n, req.MaxMessages)
		}
	})
}

// receiptsOf returns one receipt per message.
func receiptsOf(all []logview.Delivery) (out []queue.Receipt) {
	for i := range all {
		d := &all[i]
		for j := range d.Count {
			off := d.Offset + queue.Offset(j)
			out = append(out, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: off, Hi: off + 1})
		}
	}
	return out
}

// checkDelivery compares a delivery with the model.
func (l *workload) checkDelivery(o *op, d *logview.Delivery, req *consume.ClaimRequest) {
	m := l.w.model
	by, ok := m.claims[d.Claim]
	key := by.cursor
	if !ok || key.PK != record.CursorKey(subOf(key), d.Segment).PK {
		l.w.violation("delivery", "%s got claim %s of %s, which was never created", o.label, d.Claim, d.Segment)
		return
	}
	hold := req.Visibility
	if sub := m.subs[subOf(key)]; hold == 0 && sub != nil {
		hold = sub.VisibilityTimeout
	}
	now := d.ClaimExpires.Add(-hold)
	for i, got := range l.decode(o, d) {
		id := queue.MessageID{Segment: d.Segment, Offset: d.Offset + queue.Offset(i)}
		want := m.logs[d.Segment].msgs[id.Offset]
		m.countCompressedRead("claims", id)
		l.w.noteFate(claimedMessage{d.Claim, id.Offset}, fateDelivered)
		m.checkDeliveryKept(claimedMessage{d.Claim, id.Offset})
		m.checkDeliveredRates(claimedMessage{d.Claim, id.Offset})
		switch {
		case !got.sameBody(&want):
			l.w.violation("delivery", "%s got a wrong body of %q as %s, which is %q", o.label, got.uid, id, want.uid)
		case want.expires != 0 && want.expires <= now, m.tooOld(m.logs[d.Segment], id.Offset, now):
			l.w.violation("expired", "%s got %s, which had expired at %d, at %d", o.label, id, want.expires, now)
		case want.visible > by.at.Add(tolerance):
			l.w.violation("early", "%s got %s %s early", o.label, id, want.visible.Sub(by.at))
		}
	}
}

// subOf extracts the subscription ID from a cursor key of the form c/<subscription>/<segment>.
func subOf(key meta.Key) queue.SubscriptionID {
	const idChars = 16
	return queue.SubscriptionID(key.PK[2 : 2+idChars])
}

// decode decodes a delivery as a client would.
func (l *workload) decode(o *op, d *logview.Delivery) []loggedMessage {
	data := d.Data
	if d.Presigned != nil {
		var err error
		span := blob.Span{Pos: d.Ref.Pos, Len: d.Ref.Len}
		if data, err = l.w.rawBlobs.Get(l.w.background(), d.Presigned.URL, span, nil); err != nil {
			l.w.violation("delivery", "%s cannot fetch %s: %v", o.label, d.Presigned.URL, err)
			return nil
		}
	}
	if d.Ref.Kind == record.RefPayload {
		return []loggedMessage{messageOf(nil, data)}
	}
	r, err := batch.Open(data)
	if err == nil {
		err = r.Seek(int(d.First), d.Count)
	}
	var out []loggedMessage
	var rec batch.Record
	for err == nil && r.Next(&rec) {
		out = append(out, messageOf(rec.Key, rec.Body))
	}
	if len(out) != d.Count {
		l.w.violation("delivery", "%s got %s-%d, which does not decode: %v", o.label, d.Segment, d.Offset, err)
	}
	return out
}

// settleRandom acks, releases or extends some of the claimed messages, or leaves them to expire.
func (l *workload) settleRandom() bool {
	if len(l.claimed) == 0 {
		return false
	}
	rng := l.w.rng
	at := rng.IntN(len(l.claimed))
	if len(l.claimed) > 40 {
		l.claimed = slices.Delete(l.claimed, at, at+1) // forget the claim and let it expire
		return false
	}
	h := l.claimed[at]
	receipts := h.receipts
	if rng.IntN(3) == 0 {
		i := rng.IntN(len(receipts))
		receipts = receipts[i : i+1+rng.IntN(len(receipts)-i)]
	}
	subset := &heldClaim{sub: h.sub, receipts: receipts}
	switch n := rng.IntN(20); {
	case n < 12:
		l.ack(subset)
	case n < 16:
		l.release(subset)
	case n < 18:
		l.extend(subset)
	}
	if rng.IntN(2) == 0 {
		l.claimed = slices.Delete(l.claimed, at, at+1)
	}
	return true
}

func (l *workload) ack(h *heldClaim) {
	acked := l.w.model.acked
	for _, r := range h.receipts {
		if acked[r.Claim] == nil {
			acked[r.Claim] = make(map[queue.Offset]bool)
		}
		acked[r.Claim][r.Lo] = true
	}
	// Acks that come with a claim travel to the owner in that claim's call, or share its update of a distributed leaf.
	// The client lets the new claim expire.
	piggybacked := (l.w.peers != nil || l.w.distributes()) && !l.w.rec.enabled() && !l.w.healed.Load() && l.w.rng.IntN(3) == 0
	var received []queue.Receipt
	subsAtStart := l.subs(h.sub.topic.name) // a seek may replace the subscription before the response arrives
	l.settle(h, history.Settle{Kind: history.Ack}, "", func(ctx context.Context, c *consume.Service) ([]error, error) {
		if piggybacked {
			got, err := c.Claim(ctx, consume.ClaimRequest{
				Topic: h.sub.topic.name, Subscription: h.sub.name, MaxMessages: 2, Ack: h.receipts,
				FIFO: l.w.distributes() && l.w.claimsAsFIFO(h.sub.name),
			})
			received = receiptsOf(got.Deliveries)
			return got.Acked, err
		}
		return c.Ack(ctx, h.sub.topic.name, h.sub.name, h.receipts)
	}, func(o *op, r *queue.Receipt, err error) {
		for _, got := range received {
			l.w.noteFate(claimedMessage{got.Claim, got.Lo}, fateDelivered)
		}
		done, holds := l.w.model.done(r.Claim, r.Lo)
		switch {
		case err == nil && !done && !l.doneInAny(slices.Concat(subsAtStart, l.subs(h.sub.topic.name)), h, r):
			l.w.violation("ack", "%s acked %s-%d, but it is not done", o.label, r.Segment, r.Lo)
		case err != nil && queue.CodeOf(err) == queue.CodeClaimLost && holds && l.claimIsCurrent(h, r):
			l.w.violation("ack", "%s got claim_lost for %s-%d, but its claim holds it", o.label, r.Segment, r.Lo)
		}
	})
}

// settle starts an ack, release or extend call, and checks the result for each receipt.
func (l *workload) settle(
	h *heldClaim, record history.Settle, how string,
	do func(context.Context, *consume.Service) ([]error, error), check func(*op, *queue.Receipt, error),
) {
	var errs []error
	recorded := l.w.rec.settle(h, record)
	verb := [...]string{"ack", "release", "extend"}[record.Kind]
	what := fmt.Sprintf("%s %s/%s: %d of claim %s%s", verb, h.sub.topic.name, h.sub.name, len(h.receipts), h.receipts[0].Claim.String()[:6], how)
	l.call(what, func(ctx context.Context, s *system.System) (err error) {
		errs, err = do(ctx, s.Consume)
		return err
	}, func(o *op) {
		l.w.rec.endSettle(o, recorded, errs)
		if !o.ok() {
			h.unsettled = h.receipts
			return
		}
		if len(errs) != len(h.receipts) {
			l.w.violation("response", "%s got %d results for %d receipts", o.label, len(errs), len(h.receipts))
			return
		}
		counts := make(map[string]int)
		var settled []queue.Receipt
		for i, err := range errs {
			summary := "ok"
			if err != nil {
				summary = string(queue.CodeOf(err))
				if k := queue.KindOf(err); k == queue.KindInternal || k == queue.KindCorrupt {
					l.w.violation("errors", "%s fails with %v", o.label, err)
				}
			}
			counts[summary]++
			switch {
			case err == nil:
				settled = append(settled, h.receipts[i])
			case retryable(err):
				h.unsettled = append(h.unsettled, h.receipts[i])
			}
			check(o, &h.receipts[i], err)
		}
		l.w.model.confirmSettled(settled)
		o.summary = fmt.Sprint(counts)
	})
}

// doneInAny reports whether a message is done in one of subs that has the name of the claim's subscription. A seek
// invalidates the receipts of expired claims, but acking a message that is done anyway is not an error.
func (l *workload) doneInAny(subs []*record.Subscription, h *heldClaim, r *queue.Receipt) bool {
	for _, sub := range subs {
		next, left := l.w.model.unfinished(record.CursorKey(sub.ID, r.Segment))
		if _, undone := left[r.Lo]; sub.Name == h.sub.name && r.Lo < next && !undone {
			return true
		}
	}
	return false
}

// claimIsCurrent reports whether a receipt's claim belongs to the subscription that currently has the name.
func (l *workload) claimIsCurrent(h *heldClaim, r *queue.Receipt) bool {
	name, _, err := meta.Fetch[*record.Name](l.w.background(), l.w.rawMeta, record.NameKey(h.sub.topic.name))
	if err != nil {
		return false
	}
	sub, _, err := meta.Fetch[*record.Subscription](l.w.background(), l.w.rawMeta, record.SubscriptionKey(name.Topic, h.sub.name))
	return err == nil && sub.ID == subOf(l.w.model.claims[r.Claim].cursor)
}

func (l *workload) release(h *heldClaim) {
	rng := l.w.rng
	how := consume.ReleaseOptions{Uncounted: rng.IntN(3) == 0, DeadLetter: h.sub.config.DeadLetterTopic != "" && rng.IntN(4) == 0}
	if rng.IntN(2) == 0 {
		how.HasDelay, how.Delay = true, time.Duration(rng.IntN(8))*time.Second
	}
	if rng.IntN(3) == 0 {
		how.Reason = "because"
	}
	l.releaseWith(h, how)
}

func (l *workload) releaseWith(h *heldClaim, how consume.ReleaseOptions) {
	record := history.Settle{Kind: history.Release, For: how.Delay, Uncounted: how.Uncounted}
	l.settle(h, record, fmt.Sprintf(" %+v", how), func(ctx context.Context, c *consume.Service) ([]error, error) {
		return c.Release(ctx, h.sub.topic.name, h.sub.name, h.receipts, how)
	}, func(o *op, r *queue.Receipt, err error) {
		if _, holds := l.w.model.done(r.Claim, r.Lo); err == nil && holds {
			l.w.violation("release", "%s released %s-%d, but its claim still holds it", o.label, r.Segment, r.Lo)
		}
	})
}

// extend extends a claim. Some of the extensions announce a stop.
func (l *workload) extend(h *heldClaim) {
	seconds := 1 + l.w.rng.IntN(20)
	d := time.Duration(seconds) * time.Second
	if seconds%4 != 0 {
		l.extendBy(h, d)
		return
	}
	l.settle(h, history.Settle{Kind: history.Extend, For: d, Uncounted: true}, " by "+d.String()+", stopping", func(ctx context.Context, c *consume.Service) ([]error, error) {
		return c.ExtendWithExcuse(ctx, h.sub.topic.name, h.sub.name, h.receipts, d, record.ExcuseStopped)
	}, func(*op, *queue.Receipt, error) {})
}

func (l *workload) extendBy(h *heldClaim, d time.Duration) {
	l.settle(h, history.Settle{Kind: history.Extend, For: d}, " by "+d.String(), func(ctx context.Context, c *consume.Service) ([]error, error) {
		return c.Extend(ctx, h.sub.topic.name, h.sub.name, h.receipts, d)
	}, func(*op, *queue.Receipt, error) {})
}

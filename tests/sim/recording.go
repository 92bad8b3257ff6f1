package sim

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/leases"
)

// recording records what clients observe, for tests/support/history. Its methods do nothing unless Options.Record is
// set.
type recording struct {
	w   *world
	rec *history.Recorder
}

func newRecording(w *world) *recording {
	r := &recording{w: w}
	if w.opts.Record {
		r.rec = history.New(func() time.Duration { return time.Since(w.began) })
	}
	return r
}

func (r *recording) enabled() bool { return r.rec != nil }

// historyOptions returns the options for checking the history of a recorded run.
func historyOptions(opts Options) history.Options {
	o := history.Options{Tolerance: tolerance, Stale: 2 * time.Second, DeadLetterTopics: []string{deadLetterTopic}, LossyStores: true}
	if opts.Mutation != nil {
		o.Limit = 10 * time.Second
	}
	return o
}

// mayExpire reports whether a message may expire by its TTL.
func (r *recording) mayExpire(uid string) bool {
	l := r.w.model.sent[uid]
	return l == nil || l.call == nil || l.call.messages[l.pos].TTL > 0 || l.call.p.topic.config.DefaultTTL > 0
}

func (r *recording) beginProduce(c *produceCall) {
	if !r.enabled() {
		return
	}
	op := history.Produce{Span: history.Span{Client: c.number % 16}, Topic: c.p.topic.name}
	retention := c.p.topic.config.Retention
	for i := range c.outcomes {
		uid := c.outcomes[i].uid
		op.Messages = append(op.Messages, history.Sent{
			// Clients cannot tell when a topic exceeds its size limit, so txn.checkTruncation checks that. If Consumed
			// is set, it is less than Age.
			Body: uid, MayExpire: r.mayExpire(uid) || retention.Bytes > 0, Retention: cmp.Or(retention.Consumed, retention.Age),
		})
	}
	c.recorded = r.rec.Produce(op)
}

// attemptEnded records what is known about a call after an attempt. over means that it was the last attempt.
func (r *recording) attemptEnded(c *produceCall, over bool) {
	if !r.enabled() {
		return
	}
	fill := func(op *history.Produce) {
		for i := range c.outcomes {
			m := &op.Messages[i]
			switch at, ok := c.ids[i]; {
			case ok:
				// A topic that is deleted and created again does not know the earlier attempts.
				if logs := r.w.model.logs; m.Outcome == history.OK && logs[m.At.Segment].topic != logs[at.Segment].topic {
					m.AlsoAt = append(m.AlsoAt, m.At)
				}
				m.Outcome, m.At = history.OK, at
			case c.rejected(i):
				m.Outcome = history.NoEffect
			default:
				m.Outcome = history.Unknown
			}
		}
	}
	if over {
		c.recorded.End(fill)
		return
	}
	c.recorded.Fill(fill)
}

// now returns the recorder's time, for use as the start of a read.
func (r *recording) now() time.Duration {
	if !r.enabled() {
		return 0
	}
	return r.rec.Now()
}

// read records a read of [read.From, read.Next). If read.Next is 0, it records each message as a read of its own.
func (r *recording) read(o *op, began time.Duration, read history.Read, all []logview.Delivery) {
	if !r.enabled() {
		return
	}
	var at []queue.SegmentID
	for i := range all {
		d := &all[i]
		for j, got := range r.w.load.decode(o, d) {
			at = append(at, d.Segment)
			read.Seen = append(read.Seen, history.Seen{Offset: d.Offset + queue.Offset(j), Body: got.uid})
		}
	}
	if read.Next > 0 {
		r.rec.Read(began, read)
		return
	}
	for i, s := range read.Seen {
		one := read
		one.Segment, one.From, one.Next, one.Seen = at[i], s.Offset, s.Offset+1, read.Seen[i:i+1]
		r.rec.Read(began, one)
	}
}

func (r *recording) claim(s *subSpec, hold time.Duration) *history.Pending[history.Claim] {
	if !r.enabled() {
		return nil
	}
	if hold == 0 {
		hold = s.config.VisibilityTimeout
	}
	return r.rec.Claim(history.Claim{Span: history.Span{Client: 20 + r.w.opCount%16}, Topic: s.topic.name, Subscription: s.name, Visibility: hold})
}

// endClaim records the result of a claim call.
func (r *recording) endClaim(o *op, p *history.Pending[history.Claim], s *subSpec, all []logview.Delivery) {
	if p == nil {
		return
	}
	retention := s.topic.config.Retention
	p.End(func(c *history.Claim) {
		c.Outcome = history.OK
		for i := range all {
			d := &all[i]
			for j, body := range r.w.load.decode(o, d) {
				c.Got = append(c.Got, history.Delivery{
					ID:   queue.MessageID{Segment: d.Segment, Offset: d.Offset + queue.Offset(j)},
					Body: body.uid, Claim: d.Claim, Attempt: d.Attempt,
					Ends:   d.ClaimExpires.Time().Sub(r.w.began),
					MayEnd: s.config.MaxDeliveries > 0 || r.mayExpire(body.uid) || retention.Age > 0 || retention.Bytes > 0,
				})
			}
		}
	})
}

func (r *recording) settle(h *heldClaim, op history.Settle) *history.Pending[history.Settle] {
	if !r.enabled() {
		return nil
	}
	op.Client, op.Topic, op.Subscription = 40+r.w.opCount%16, h.sub.topic.name, h.sub.name
	for _, c := range h.receipts {
		op.Receipts = append(op.Receipts, history.Settled{ID: queue.MessageID{Segment: c.Segment, Offset: c.Lo}, Claim: c.Claim})
	}
	return r.rec.Settle(op)
}

// endSettle records the result for each receipt. errs is nil if the whole call failed.
func (r *recording) endSettle(o *op, p *history.Pending[history.Settle], errs []error) {
	if p == nil || o.killed || o.err == nil && len(errs) == 0 {
		return
	}
	p.End(func(op *history.Settle) {
		for i := range op.Receipts {
			of := o.err
			if of == nil {
				of = errs[i]
			}
			op.Receipts[i].Outcome = history.OutcomeOf(of, queue.CodeClaimLost)
		}
	})
}

func (r *recording) reset(topic, sub string) *history.Pending[history.Reset] {
	if !r.enabled() {
		return nil
	}
	return r.rec.Reset(history.Reset{Topic: topic, Subscription: sub})
}

// endReset records the end of a call that resets a subscription. changed is false if the call had nothing to do.
func (r *recording) endReset(o *op, p *history.Pending[history.Reset], changed bool) {
	if p == nil || o.killed {
		return
	}
	p.End(func(op *history.Reset) {
		op.Outcome = history.OutcomeOf(o.err)
		if op.Outcome == history.OK && !changed {
			op.Outcome = history.NoEffect
		}
	})
}

// recordedActions are used only in recorded runs, so that they do not change the histories of other runs.
var recordedActions = []action{
	{"tail", 10, false, (*workload).readTail},
	{"name", 12, false, (*workload).nameOp},
	{"name-subscription", 16, false, (*workload).subscriptionName},
	{"hold", 6, false, (*workload).useLease},
}

// readTail reads the end of a segment, where races with producers show.
func (l *workload) readTail() bool {
	t := pick(l, l.topics)
	log := l.segmentOf(t)
	if log == nil {
		return false
	}
	from := max(0, len(log.msgs)-l.w.rng.IntN(pageRecords/4))
	l.recordsFrom(t, log, queue.Offset(from), nil)
	return true
}

// readAll reads every segment of every topic to its end. Faults have stopped, so a failed read is a violation. Ignoring
// it would silently shorten the history.
func (w *world) readAll() {
	for _, t := range w.load.topics {
		id := w.load.topicID(t.name)
		for _, s := range w.model.order {
			log := w.model.logs[s]
			for from := 0; log.topic == id && id != "" && from <= len(log.msgs); from += pageRecords / 4 {
				w.load.recordsFrom(t, log, queue.Offset(from), func(err error) {
					w.violation("read", "a read of %s from %d fails after faults have stopped: %v", log.id, from, err)
				})
				w.runUntilIdle()
			}
		}
	}
}

// useLease acquires a lease, writes under it, and releases it or lets it expire.
func (l *workload) useLease() bool {
	rng := l.w.rng
	inst := l.instance()
	if inst.keeper == nil {
		inst.keeper = lease.New(&metaNet{l.w.net, inst}, l.w.ids.ids(), l.w.clock(inst.skew))
	}
	o := leases.Options{
		Keeper: inst.keeper, Client: inst.number, Name: fmt.Sprintf("l%d", rng.IntN(2)), TTL: time.Duration(4+rng.IntN(16)) * time.Second,
		Attempts: 1 + rng.IntN(4), Commits: rng.IntN(4), Pause: time.Duration(rng.IntN(6000)) * time.Millisecond, LetExpire: rng.IntN(2) == 0,
		Value: uint64(l.w.opCount) * 10,
		Record: func(step history.Lease, do func(*history.Lease)) {
			// Wait for the token, so that the recorded times do not depend on goroutine scheduling.
			l.w.awaitToken()
			p := l.w.rec.rec.Lease(step)
			do(&step)
			l.w.awaitToken()
			p.End(func(op *history.Lease) {
				step.Span = op.Span
				*op = step
			})
		},
	}
	epoch := uint64(0)
	l.w.begin(inst, fmt.Sprintf("hold %s for %s, %d commits", o.Name, o.TTL, o.Commits), func(ctx context.Context) error {
		epoch = leases.Use(ctx, o)
		return nil
	}, func(o *op) {
		o.summary = "not acquired"
		if epoch > 0 {
			o.summary = fmt.Sprintf("epoch %d", epoch)
		}
	})
	return true
}

// nameOp creates, deletes, gets or lists a topic that no other op uses.
func (l *workload) nameOp() bool {
	rng := l.w.rng
	// Rotate the names, so that the history of each stays short.
	name := fmt.Sprintf("n%d.%d", l.w.opCount/400, rng.IntN(2))
	call := history.Name{Span: history.Span{Client: rng.IntN(16)}, Name: name, Kind: history.NameKind(rng.IntN(4))}
	config := topics.Config{MinSegments: 1 + rng.IntN(2)}
	call.Config = fmt.Sprint(config.MinSegments)
	missing := []queue.Code{queue.CodeTopicExists, queue.CodeTopicNotFound}
	return l.recordNameCall(l.instance(), call, "name "+name, &missing, func(ctx context.Context, t *topics.Service) (string, error) {
		var status topics.Status
		var err error
		switch call.Kind {
		case history.Create:
			status, _, err = t.Create(ctx, name, config)
		case history.Delete:
			err = t.Delete(ctx, name)
		case history.Get:
			status, err = t.Status(ctx, name)
		case history.List:
			var page []*record.Name
			if page, _, err = t.List(ctx, name, "", 1); err == nil && len(page) > 0 {
				return string(page[0].Topic), nil
			}
		}
		if status.Map == nil {
			return "", err
		}
		return string(status.ID()), err
	})
}

// recordNameCall starts a call about a name and records the ID that it returns. missing holds the error codes that the
// name model understands as rejections.
func (l *workload) recordNameCall(
	inst *instance, call history.Name, what string, missing *[]queue.Code, do func(context.Context, *topics.Service) (string, error),
) bool {
	recorded := l.w.rec.rec.Name(call)
	id := ""
	l.w.begin(inst, fmt.Sprintf("%s %d", what, call.Kind), func(ctx context.Context) (err error) {
		id, err = do(ctx, inst.system.Topics)
		return err
	}, func(o *op) {
		if !o.killed {
			recorded.End(func(op *history.Name) { op.Outcome, op.ID = history.OutcomeOf(o.err, *missing...), id })
		}
	})
	return true
}

// subscriptionName creates, deletes, gets or lists a subscription that no other op uses, or creates or deletes its
// topic.
func (l *workload) subscriptionName() bool {
	rng := l.w.rng
	topic := fmt.Sprintf("st%d", l.w.opCount/300)
	call := history.Name{Span: history.Span{Client: rng.IntN(16)}, Name: topic + "/s", Kind: history.NameKind(rng.IntN(4))}
	config := topics.SubscriptionConfig{MaxInFlight: 1 + rng.IntN(2)}
	call.Config = fmt.Sprint(config.MaxInFlight)
	inst := l.instance()
	switch rng.IntN(16) {
	case 0:
		call.Kind = history.Clear
	case 1, 2, 3:
		l.w.begin(inst, "create-topic "+topic, func(ctx context.Context) error {
			_, _, err := inst.system.Topics.Create(ctx, topic, topics.Config{})
			return err
		}, nil)
		return true
	}
	missing := []queue.Code{queue.CodeSubscriptionNotFound, queue.CodeTopicNotFound}
	return l.recordNameCall(inst, call, "name-subscription "+topic+"/s", &missing, func(ctx context.Context, t *topics.Service) (string, error) {
		var sub *record.Subscription
		var err error
		switch call.Kind {
		case history.Create:
			missing = []queue.Code{queue.CodeSubscriptionExists}
			sub, _, err = t.CreateSubscription(ctx, topic, "s", config, topics.Start{})
		case history.Delete:
			err = t.DeleteSubscription(ctx, topic, "s")
		case history.Get:
			sub, err = t.Subscription(ctx, topic, "s")
		case history.List:
			var page []*record.Subscription
			page, _, err = t.ListSubscriptions(ctx, topic, "", 1)
			if queue.CodeOf(err) == queue.CodeTopicNotFound {
				err = nil // a missing topic counts as an empty list
			}
			if len(page) > 0 {
				sub = page[0]
			}
		case history.Clear:
			err = t.Delete(ctx, topic)
		}
		if sub == nil {
			return "", err
		}
		return string(sub.ID), err
	})
}

package sim

import (
	"cmp"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// recording records what clients see, for tests/support/history. Its methods do nothing in a run that is not recorded.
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

func (r *recording) on() bool { return r.rec != nil }

// judged is what Check must know of a recorded run.
func judged(opts Options) history.Options {
	o := history.Options{Tolerance: tolerance, Stale: 2 * time.Second, Copies: []string{deadName}, Unsure: true}
	if opts.Mutation != nil {
		o.Limit = 10 * time.Second
	}
	return o
}

// goes reports whether a message may leave by itself.
func (r *recording) goes(uid string) bool {
	l := r.w.model.sent[uid]
	return l == nil || l.call == nil || l.call.messages[l.pos].TTL > 0 || l.call.p.topic.config.DefaultTTL > 0
}

func (r *recording) call(c *produceCall) {
	if !r.on() {
		return
	}
	op := history.Produce{Span: history.Span{Client: c.number % 16}, Topic: c.p.topic.name}
	keeps := c.p.topic.config.Retention
	for i := range c.outcomes {
		uid := c.outcomes[i].uid
		op.Messages = append(op.Messages, history.Sent{
			// No client sees when a topic is too large: txn.truncated judges that. Consumed is less than Age.
			Body: uid, MayExpire: r.goes(uid) || keeps.Bytes > 0, Retention: cmp.Or(keeps.Consumed, keeps.Age),
		})
	}
	c.recorded = r.rec.Produce(op)
}

// tried records what is known of a call after a try; over says that it was the last.
func (r *recording) tried(c *produceCall, over bool) {
	if !r.on() {
		return
	}
	fill := func(op *history.Produce) {
		for i := range c.outcomes {
			m := &op.Messages[i]
			switch at, ok := c.places[i]; {
			case ok:
				m.Answer, m.At = history.OK, at
			case c.refused(i):
				m.Answer = history.NoEffect
			default:
				m.Answer = history.Unknown
			}
		}
	}
	if over {
		c.recorded.End(fill)
		return
	}
	c.recorded.Fill(fill)
}

// now is when a read begins.
func (r *recording) now() time.Duration {
	if !r.on() {
		return 0
	}
	return r.rec.Now()
}

// show records a read of [from, next) of a segment, or, if next is 0, of just what it shows.
func (r *recording) show(o *op, began time.Duration, read history.Read, all []consume.Delivery) {
	if !r.on() {
		return
	}
	var at []queue.SegmentID
	for i := range all {
		d := &all[i]
		for j, got := range r.w.load.contents(o, d) {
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
	if !r.on() {
		return nil
	}
	if hold == 0 {
		hold = s.config.VisibilityTimeout
	}
	return r.rec.Claim(history.Claim{Span: history.Span{Client: 20 + r.w.opCount%16}, Topic: s.topic.name, Subscription: s.name, Visibility: hold})
}

// got records what a claim call returned.
func (r *recording) got(o *op, p *history.Pending[history.Claim], s *subSpec, all []consume.Delivery) {
	if p == nil {
		return
	}
	keeps := s.topic.config.Retention
	p.End(func(c *history.Claim) {
		c.Answer = history.OK
		for i := range all {
			d := &all[i]
			for j, body := range r.w.load.contents(o, d) {
				c.Got = append(c.Got, history.Delivery{
					ID:   queue.MessageID{Segment: d.Segment, Offset: d.Offset + queue.Offset(j)},
					Body: body.uid, Claim: d.Claim, Attempt: d.Attempt,
					Ends:   d.ClaimExpires.Time().Sub(r.w.began),
					MayEnd: s.config.MaxDeliveries > 0 || r.goes(body.uid) || keeps.Age > 0 || keeps.Bytes > 0,
				})
			}
		}
	})
}

func (r *recording) settle(h *claimed, op history.Settle) *history.Pending[history.Settle] {
	if !r.on() {
		return nil
	}
	op.Client, op.Topic, op.Subscription = 40+r.w.opCount%16, h.sub.topic.name, h.sub.name
	for _, c := range h.receipts {
		op.Receipts = append(op.Receipts, history.Settled{ID: queue.MessageID{Segment: c.Segment, Offset: c.Lo}, Claim: c.Claim})
	}
	return r.rec.Settle(op)
}

// settled records the answers to receipts; errs is nil for a call that failed as a whole.
func (r *recording) settled(o *op, p *history.Pending[history.Settle], errs []error) {
	if p == nil || o.killed || o.err == nil && len(errs) == 0 {
		return
	}
	p.End(func(op *history.Settle) {
		for i := range op.Receipts {
			of := o.err
			if of == nil {
				of = errs[i]
			}
			op.Receipts[i].Answer = history.AnswerOf(of, queue.CodeClaimLost)
		}
	})
}

func (r *recording) reset(topic, sub string) *history.Pending[history.Reset] {
	if !r.on() {
		return nil
	}
	return r.rec.Reset(history.Reset{Topic: topic, Subscription: sub})
}

// wasReset records the end of a call that resets a subscription; changed is false if there was nothing to do.
func (r *recording) wasReset(o *op, p *history.Pending[history.Reset], changed bool) {
	if p == nil || o.killed {
		return
	}
	p.End(func(op *history.Reset) {
		if op.Answer = history.AnswerOf(o.err); op.Answer == history.OK && !changed {
			op.Answer = history.NoEffect
		}
	})
}

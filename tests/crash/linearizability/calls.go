package linearizability

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/leases"
)

// producer sends produce requests one at a time. It retries a guarded request until it gets a response.
type producer struct {
	id    string
	topic string
	// upload makes the producer upload each body once and submit references.
	upload bool
	// noKeys rules out the Idempotency-Key. Such a request joins no group, and after a kill its retry has to wait.
	noKeys bool
	// extra is the number of messages that are added to each request.
	extra int
	// large makes every body large. Otherwise only a few are.
	large bool
	// single makes each request have one message.
	single bool
	calls  uint64
}

func (p *producer) call(ctx context.Context, u *user) { p.send(ctx, u) }

// send produces one batch, and reports whether all its messages were acknowledged with an ID.
func (p *producer) send(ctx context.Context, u *user) (acknowledged bool) {
	p.calls++
	op := history.Produce{Span: history.Span{Client: u.number}, Topic: p.topic}
	var messages []client.Message
	count := 1
	if !p.single {
		count += p.extra + u.rng.IntN(4)
	}
	for i := range count {
		body := fmt.Sprintf("%s.%d.%d", p.id, p.calls, i)
		if u.rng.IntN(40) == 0 || p.large {
			body += "-" + strings.Repeat("x", 9000) // too large for a payload record
		}
		m := client.Message{Key: []byte{'a' + byte(u.rng.IntN(16))}, Body: []byte(body)}
		if p.topic == Later {
			m.Delay = client.Of(time.Duration(u.rng.IntN(4)) * u.o.Visibility / 2)
		}
		messages = append(messages, m)
		op.Messages = append(op.Messages, history.Sent{Body: body[:min(len(body), 40)]})
	}
	var guard client.Guard
	switch n := u.rng.IntN(3); {
	case n == 0:
		guard = client.Guard{ProducerID: p.id, Sequence: p.calls}
	case n == 1 && !p.noKeys:
		guard = client.Guard{IdempotencyKey: fmt.Sprintf("%s-%d", p.id, p.calls)}
	}
	pending := u.rec.Produce(op)
	outcomes := make([]history.Sent, len(messages))
	copy(outcomes, op.Messages)
	var references []client.Reference
	for attempt, end := 0, time.Now().Add(2*u.o.Timeout); ; attempt++ {
		var results []client.Result
		var err error
		if p.upload {
			results, err = p.refer(ctx, u, messages, &references, guard)
		} else {
			results, err = u.client().Produce(ctx, p.topic, messages, guard)
		}
		again := p.recordAttempt(u, outcomes, results, err, attempt)
		if attempt == 0 && !again && interleaved(outcomes) {
			u.grouped.Add(1)
		}
		if !again || guard == (client.Guard{}) || ctx.Err() != nil || time.Now().After(end) {
			break
		}
		leases.Sleep(ctx, u.o.Interval<<min(attempt, 4))
	}
	pending.End(func(op *history.Produce) { copy(op.Messages, outcomes) })
	for i := range outcomes {
		u.count("produce", outcomes[i].Outcome)
	}
	return !slices.ContainsFunc(outcomes, func(m history.Sent) bool { return m.Outcome != history.OK })
}

// refer uploads the bodies that are not uploaded yet and submits references to all of them.
func (p *producer) refer(ctx context.Context, u *user, messages []client.Message, references *[]client.Reference, guard client.Guard) ([]client.Result, error) {
	for _, m := range messages[len(*references):] {
		object, err := u.client().UploadBytes(ctx, p.topic, m.Body)
		if err != nil {
			return nil, &queue.Error{Op: "upload", Kind: queue.KindUnavailable, Err: err} // nothing was submitted
		}
		*references = append(*references, client.Reference{Object: object, Message: client.Message{Key: m.Key}})
	}
	responses, err := u.client().Reference(ctx, p.topic, *references, guard)
	var results []client.Result
	for i := range responses {
		results = append(results, responses[i].Results...)
	}
	return results, err
}

// recordAttempt records the results of one attempt. If an earlier attempt may have stored a message, a later rejection
// does not mark it as rejected. The position of a delayed message is unknown.
func (p *producer) recordAttempt(u *user, outcomes []history.Sent, results []client.Result, err error, attempt int) (again bool) {
	for i := range outcomes {
		f := &outcomes[i]
		of := err
		if of == nil {
			of = results[i].Err
		}
		if of == nil {
			u.mu.Lock()
			u.accepted[f.Body] = p.topic
			u.mu.Unlock()
		}
		switch a := history.OutcomeOf(of); {
		case of == nil && results[i].Delayed != (client.DelayedID{}):
			f.Outcome = history.Unknown
		case a == history.OK && f.Outcome == history.OK && f.At != results[i].ID:
			u.violation("%s was at %s and then at %s", f.Body, f.At, results[i].ID)
		case a == history.OK:
			f.Outcome, f.At = history.OK, results[i].ID
		case f.Outcome == history.OK:
		case a == history.Unknown || attempt > 0 && f.Outcome == history.Unknown:
			f.Outcome = history.Unknown
		default:
			f.Outcome = history.NoEffect
		}
		if of != nil {
			u.noteError("produce", of)
			again = true
		}
	}
	return again
}

// consumer claims messages and then acks, releases, extends or abandons them.
type consumer struct {
	topic, sub string
	// all makes the consumer ack every message.
	all bool
	// got is the number of messages that the last claim returned.
	got int
}

func (c *consumer) call(ctx context.Context, u *user) { _ = c.claim(ctx, u) }

// claim sends one claim request and settles the messages. It returns the error of the claim request.
func (c *consumer) claim(ctx context.Context, u *user) error {
	hold := u.o.Visibility
	o := client.ClaimOptions{MaxMessages: 1 + u.rng.IntN(u.o.MaxMessages), VisibilityTimeout: hold, Wait: time.Duration(u.rng.IntN(2)) * u.o.Interval}
	if c.all {
		o.MaxMessages = 200
	}
	pending := u.rec.Claim(history.Claim{Span: history.Span{Client: u.number}, Topic: c.topic, Subscription: c.sub, Visibility: hold})
	got, err := u.client().Claim(ctx, c.topic, c.sub, o)
	u.noteError("claim", err)
	c.got = len(got)
	a := history.OutcomeOf(err)
	if err != nil {
		a = history.Unknown // the request may have claimed messages before it failed
	}
	u.count("claim", a)
	pending.End(func(op *history.Claim) {
		op.Outcome = a
		for _, m := range got {
			op.Got = append(op.Got, history.Delivery{
				ID: m.ID, Body: bodyOf(m), Claim: m.Receipt.Claim, Attempt: m.Attempt, Ends: m.ClaimExpires.Sub(u.began.Round(0)),
			})
		}
	})
	for _, m := range got {
		if early := time.Until(m.Visible); early > 0 {
			u.violation("%s was delivered %v before its visible time", bodyOf(m), early)
		}
		u.mu.Lock()
		u.delivered[c.topic+"/"+c.sub+" "+bodyOf(m)] = true
		u.mu.Unlock()
	}
	c.settle(ctx, u, got)
	return err
}

func bodyOf(m *client.Received) string { return string(m.Body[:min(len(m.Body), 40)]) }

func (c *consumer) settle(ctx context.Context, u *user, got []*client.Received) {
	var by [history.Extend + 1][]client.Receipt
	for _, m := range got {
		switch n := u.rng.IntN(20); {
		case c.all || n < 12:
			by[history.Ack] = append(by[history.Ack], m.Receipt)
		case n < 15:
			by[history.Release] = append(by[history.Release], m.Receipt)
		case n < 17:
			by[history.Extend] = append(by[history.Extend], m.Receipt)
		case n < 19:
			// Acked late, perhaps too late.
			c.ackLate(ctx, u, m.Receipt)
		}
	}
	for kind, receipts := range by {
		if len(receipts) > 0 {
			c.settleAs(ctx, u, history.SettleKind(kind), receipts)
		}
	}
}

// ackLate acks in the background after a delay.
func (c *consumer) ackLate(ctx context.Context, u *user, r client.Receipt) {
	other := u.Clients.user(u.number)
	wait := time.Duration(u.rng.Int64N(int64(2 * u.o.Visibility)))
	u.all.Go(func() {
		defer other.close()
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return
		}
		c.settleAs(ctx, other, history.Ack, []client.Receipt{r})
	})
}

func (c *consumer) settleAs(ctx context.Context, u *user, kind history.SettleKind, receipts []client.Receipt) {
	op := history.Settle{Span: history.Span{Client: u.number}, Topic: c.topic, Subscription: c.sub, Kind: kind}
	switch kind {
	case history.Release:
		op.For = time.Duration(u.rng.IntN(2)) * u.o.Visibility / 2
		op.Uncounted = u.rng.IntN(3) == 0
	case history.Extend:
		op.For = u.o.Visibility
	case history.Ack:
	}
	for _, r := range receipts {
		op.Receipts = append(op.Receipts, history.Settled{ID: queue.MessageID{Segment: r.Segment, Offset: r.Lo}, Claim: r.Claim})
	}
	pending := u.rec.Settle(op)
	var errs []error
	var err error
	what := [...]string{"ack", "release", "extend"}[kind]
	switch kind {
	case history.Ack:
		errs, err = u.client().Ack(ctx, c.topic, c.sub, receipts)
	case history.Release:
		errs, err = u.client().Release(ctx, c.topic, c.sub, receipts, client.ReleaseOptions{Delay: op.For, HasDelay: true, Uncounted: op.Uncounted})
	case history.Extend:
		errs, err = u.client().Extend(ctx, c.topic, c.sub, receipts, op.For)
	}
	pending.End(func(op *history.Settle) {
		for i := range op.Receipts {
			of := err
			if of == nil {
				of = errs[i]
			}
			u.noteError(what, of)
			op.Receipts[i].Outcome = history.OutcomeOf(of, queue.CodeClaimLost)
			u.count(what, op.Receipts[i].Outcome)
		}
	})
}

// reader follows segments to their ends.
type reader struct {
	topic string
	next  map[queue.SegmentID]queue.Offset
}

const page = 50

func (r *reader) call(ctx context.Context, u *user) {
	if r.next == nil || u.rng.IntN(40) == 0 {
		r.next = make(map[queue.SegmentID]queue.Offset) // read again from the start
	}
	list, err := r.segments(ctx, u)
	if err != nil {
		return // errors are expected while faults are injected
	}
	for _, id := range list {
		_, _ = r.read(ctx, u, id)
	}
}

// segments lists all of the topic's segments. It never returns a partial list.
func (r *reader) segments(ctx context.Context, u *user) ([]queue.SegmentID, error) {
	var out []queue.SegmentID
	for seg, err := range u.client().Segments(ctx, r.topic) {
		if err != nil {
			u.noteError("segments", err)
			return nil, err
		}
		out = append(out, seg.ID)
	}
	return out, nil
}

// read continues reading a segment. more reports that the end has not been reached.
func (r *reader) read(ctx context.Context, u *user, id queue.SegmentID) (more bool, _ error) {
	from := r.next[id]
	began := u.rec.Now()
	got, err := u.client().ReadRecords(ctx, r.topic, client.RecordsOptions{Segment: id, Offset: from, Limit: page})
	u.noteError("read", err)
	u.count("read", history.OutcomeOf(err))
	if err != nil {
		return true, err
	}
	op := history.Read{
		Span: history.Span{Client: u.number}, Topic: r.topic, Segment: id, From: from, Next: got.NextOffset,
		AtEnd: len(got.Messages) < page, Sealed: got.EndOfSegment,
	}
	for _, m := range got.Messages {
		op.Seen = append(op.Seen, history.Seen{Offset: m.ID.Offset, Body: bodyOf(m)})
	}
	if got.NextOffset < from {
		u.violation("a read of %s from %d goes back to %d", id, from, got.NextOffset)
	}
	u.rec.Read(began, op)
	r.next[id] = got.NextOffset
	return !op.AtEnd && !op.Sealed, nil
}

// toEnd reads all segments from start to end. It retries failures, because a server may only just have started. A
// persistent failure returns an error that includes the progress, because a truncated history would pass the check too
// easily.
func (r *reader) toEnd(ctx context.Context, u *user) error {
	r.next = make(map[queue.SegmentID]queue.Offset)
	var list []queue.SegmentID
	err := u.retry(ctx, func() (err error) {
		list, err = r.segments(ctx, u)
		return err
	})
	if err != nil {
		return fmt.Errorf("list the segments: %w", err)
	}
	for n, id := range list {
		for more := true; more; {
			err := u.retry(ctx, func() (err error) {
				more, err = r.read(ctx, u, id)
				return err
			})
			if err != nil {
				return fmt.Errorf("read segment %s, %d of %d, from offset %d (what was read: %v): %w", id, n+1, len(list), r.next[id], r.next, err)
			}
		}
	}
	return nil
}

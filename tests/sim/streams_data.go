package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// writing is a produce call with all its tries.
type writing struct {
	req   produce.Request
	uids  []string
	first history.Span
	tries int
	// refusals counts, by message, the tries that are said to have stored nothing.
	refusals map[string]int
	// places are the appends of its messages. A retry may go to another topic than the first try.
	places map[copyOf]*history.Stream
	// entries are the topics of its delayed entries; promised are the delayed messages that were acknowledged.
	entries  map[queue.EntryID]*stream
	promised []copyOf
}

// copyOf is a message in one topic.
type copyOf struct {
	uid   string
	topic *stream
}

// heldRun is a delivery, with the name that it was claimed by.
type heldRun struct {
	name    string
	receipt queue.Receipt
}

func (s *streams) newWriting() *writing {
	rng, name := s.w.rng, s.name()
	s.calls++
	p := &writing{
		req: produce.Request{Topic: name, Fence: s.token(name)}, first: history.Span{Call: s.clock.Now()},
		refusals: make(map[string]int), places: make(map[copyOf]*history.Stream), entries: make(map[queue.EntryID]*stream),
	}
	if rng.IntN(3) == 0 {
		p.req.Idempotency = produce.Idempotency{ProducerID: fmt.Sprint("p", s.calls), Sequence: 1}
	}
	for i := range 1 + rng.IntN(3) {
		uid := fmt.Sprintf("m%d.%d", s.calls, i)
		body := uid + "|" + strings.Repeat("x", rng.IntN(20)/19*10_000) // some need an object
		p.req.Messages = append(p.req.Messages, produce.Message{Key: fmt.Append(nil, "k", rng.IntN(6)), Body: []byte(body)})
		p.uids, s.written[uid] = append(p.uids, uid), p
	}
	return p
}

func (s *streams) write() bool {
	if len(s.unsure) > 0 && s.w.rng.IntN(2) == 0 {
		p := s.unsure[0]
		s.unsure = s.unsure[1:]
		return s.clock.Now()-p.first.Call < time.Minute && s.attempt(p)
	}
	p := s.newWriting()
	if n := s.w.rng.IntN(20); p.req.Fence == "" && (n == 0 || n < 10 && s.theme() == "seal") {
		delay := time.Duration(1+s.w.rng.IntN(6)) * time.Second
		for i := range p.req.Messages {
			p.req.Messages[i].Delay, p.req.Messages[i].HasDelay = delay, true
		}
	}
	return s.attempt(p)
}

// writeIf expects the offsets that the open segments have now.
func (s *streams) writeIf() bool {
	p := s.newWriting()
	t := s.leads[p.req.Topic]
	if t == nil {
		return false
	}
	p.req.ExpectedOffset = make(map[queue.SegmentID]queue.Offset)
	for _, seg := range s.w.model.open(t.ID) {
		p.req.ExpectedOffset[seg.ID] = t.view(seg.ID).end
	}
	return s.attempt(p)
}

func (s *streams) attempt(p *writing) bool {
	what := fmt.Sprintf("produce %s %v, delay %s", p.req.Topic, p.uids, p.req.Messages[0].Delay)
	if p.req.ExpectedOffset != nil {
		what = fmt.Sprintf("produce-if %s %v at %v", p.req.Topic, p.uids, p.req.ExpectedOffset)
	}
	p.tries++
	var got produce.Result
	s.start(fmt.Sprintf("%s, token %q, producer %q", what, p.req.Fence, p.req.Idempotency.ProducerID), func(ctx context.Context, sys *system.System) (err error) {
		got, err = sys.Produce.Produce(ctx, p.req)
		return err
	}, func(c *streamCall, err error) {
		if err != nil {
			got.Runs = []produce.Run{{Count: len(p.uids), Err: err}}
		}
		for i := range got.Runs {
			if run := &got.Runs[i]; run.Err != nil {
				s.turnedAway(c, p, run)
			} else {
				s.taken(c, p, run)
			}
		}
		if p.req.Idempotency.ProducerID != "" && slices.ContainsFunc(got.Runs, func(r produce.Run) bool { return r.Err != nil && queue.Retryable(r.Err) }) {
			s.unsure = append(s.unsure, p)
		}
	})
	return true
}

// taken judges messages that were acknowledged.
func (s *streams) taken(c *streamCall, p *writing, run *produce.Run) {
	var t *stream
	if run.Delayed != nil {
		t = p.entries[run.Delayed.Entry]
	} else {
		t = s.byID[s.w.model.log(run.ID.Segment).topic]
	}
	id := run.ID
	for _, uid := range p.uids[run.First : run.First+run.Count] {
		switch at := p.places[copyOf{uid, t}]; {
		case run.Delayed != nil && t != nil:
			p.promised = append(p.promised, copyOf{uid, t})
		case at == nil || at.Segment != id.Segment || at.Lo != id.Offset:
			s.w.find("account", "%s is acknowledged as %s, and is not there", uid, id)
			return
		case p.tries == 1:
			at.Span = c.Span
		}
		id.Offset++
	}
	s.named(c, history.ResolveCached, c.name, t.ID)
	s.note(history.Span{Client: c.Client, Call: p.first.Call, Return: c.Return}, history.Admitted, t.ID, history.Stream{Token: p.req.Fence})
}

// turnedAway records why messages were refused.
func (s *streams) turnedAway(c *streamCall, p *writing, run *produce.Run) {
	c.op.said += fmt.Sprintf("; %d: %s", run.First, queue.CodeOf(run.Err))
	if history.AnswerOf(run.Err) == history.Unknown {
		return
	}
	for _, uid := range p.uids[run.First : run.First+run.Count] {
		p.refusals[uid]++
	}
	e, _ := errors.AsType[*queue.Error](run.Err)
	switch t, code := s.certain(c), queue.CodeOf(run.Err); {
	case code == queue.CodeTopicNotFound:
		s.named(c, history.ResolveCached, c.name, "")
	case t == nil:
	case code == queue.CodeTopicSealed:
		s.note(c.Span, history.SealedOut, t.ID, history.Stream{})
	case code == queue.CodeFenced:
		s.note(c.Span, history.FencedOut, t.ID, history.Stream{Token: p.req.Fence})
	case code == queue.CodeOffsetMismatch:
		for _, id := range sortedKeys(e.Current.Offsets) {
			s.note(c.Span, history.EndsAt, t.ID, history.Stream{Segment: id, Hi: e.Current.Offsets[id]})
		}
	}
}

// placed judges a message at the moment that it is appended to a head.
func (s *streams) placed(t *stream, uid string, id queue.MessageID, before *record.Head) {
	p := s.written[uid]
	switch next, named := p.req.ExpectedOffset[id.Segment]; {
	case p.places[copyOf{uid, t}] != nil:
		s.w.find("append once", "%s is in %s a second time, at %s", uid, t.ID, id)
	case before.Sealed:
		s.w.find("fencing", "%s takes %s after it was sealed", id.Segment, uid)
	case p.req.Messages[0].HasDelay:
		s.meet(&streamCall{kind: "promotion", about: t})
	case t.sealed:
		s.w.find("seal", "%s takes %s after its seal was answered", t.ID, uid)
	case !slices.Contains(t.fences[t.fenced:], t.HashFencingToken(p.req.Fence)):
		s.w.find("fence", "%s takes %s with token %q after epoch %d was answered", t.ID, uid, p.req.Fence, t.fenced)
	case p.req.ExpectedOffset != nil && (!named || next != before.Next):
		s.w.find("expected offset", "%s is at %s, and expected %v", uid, id, p.req.ExpectedOffset)
	}
	if len(p.places) == 0 { // also the segments that get none of its messages
		for _, seg := range sortedKeys(p.req.ExpectedOffset) {
			if v := t.view(seg); v == nil || v.end != p.req.ExpectedOffset[seg] {
				s.w.find("expected offset", "%s is taken, and %s does not end at %d", uid, seg, p.req.ExpectedOffset[seg])
			}
		}
	}
	s.note(history.Span{Call: p.first.Call, Return: s.clock.Now()}, history.Appended, t.ID, history.Stream{Segment: id.Segment, Lo: id.Offset, Hi: id.Offset + 1})
	p.places[copyOf{uid, t}] = s.seen.Streams[len(s.seen.Streams)-1]
}

// completeWrites asks of each message whether it is where its answers say.
func (s *streams) completeWrites() {
	for _, uid := range sortedKeys(s.written) {
		p := s.written[uid]
		for _, t := range s.all {
			switch at := p.places[copyOf{uid, t}]; {
			case at == nil && t.live() && slices.Contains(p.promised, copyOf{uid, t}):
				s.w.find("account", "%s was acknowledged and is never promoted", uid)
			case at != nil && t.live() && p.refusals[uid] == p.tries:
				s.w.find("refused", "%s was refused, and is at %s-%d", uid, at.Segment, at.Lo)
			case at != nil && p.req.ExpectedOffset != nil && len(p.places) != len(p.uids):
				s.w.find("expected offset", "%s is stored without the rest of its call", uid)
			}
		}
	}
}

// handed compares a delivery with the log, and records it if its topic is known.
func (s *streams) handed(c *streamCall, kind history.StreamKind, t *stream, d *consume.Delivery) (end queue.Offset) {
	r, err := batch.Open(d.Data)
	if err == nil {
		err = r.Seek(int(d.First), d.Count)
	}
	var rec batch.Record
	msgs := s.w.model.log(d.Segment).msgs
	for end = d.Offset; err == nil && r.Next(&rec); end++ {
		if uid, _ := uidOf(rec.Body); end >= queue.Offset(len(msgs)) || msgs[end].uid != uid {
			s.w.find("content", "%s gets %s as %s-%d", c.op.label, uid, d.Segment, end)
		}
	}
	if err != nil || r.Err() != nil {
		s.w.find("content", "%s gets a damaged batch for %s-%d", c.op.label, d.Segment, d.Offset)
	}
	if c.op.said += fmt.Sprintf(" %s[%d,%d)", d.Segment, d.Offset, end); t != nil {
		s.note(c.Span, kind, t.ID, history.Stream{Segment: d.Segment, Lo: d.Offset, Hi: end})
	}
	return end
}

func (s *streams) readSome() bool {
	name := s.name()
	if t := s.leads[name]; t != nil {
		v := pick(s.workload, t.views)
		s.read(name, v, s.upTo(v.end), 5)
	}
	return s.leads[name] != nil
}

// read holds that a reader passes over nothing but what the topic has dropped.
func (s *streams) read(name string, v *view, from queue.Offset, limit int) *consume.Records {
	var got consume.Records
	s.start(fmt.Sprintf("records %s %s from %d", name, v.ID, from), func(ctx context.Context, sys *system.System) (err error) {
		got, err = sys.Consume.Records(ctx, consume.RecordsRequest{Topic: name, Segment: v.ID, Offset: from, Limit: limit})
		return err
	}, func(c *streamCall, err error) {
		t, next := s.certain(c), from
		passes := func(to queue.Offset) {
			for off := max(next, v.start); t != nil && off < min(to, v.end); off++ {
				if !s.aged(t, &v.log.msgs[off]) {
					s.w.find("read", "%s passes over %s-%d of %s", c.op.label, v.ID, off, t.ID)
				}
			}
		}
		for i := range got.Deliveries {
			passes(got.Deliveries[i].Offset)
			next = s.handed(c, history.Shown, t, &got.Deliveries[i])
		}
		if passes(got.Next); got.End || queue.Is(err, queue.KindNotFound) || s.w.healed.Load() && limit == queue.MaxPageSize && got.Next <= from {
			passes(v.end)
		}
	})
	return &got
}

func (s *streams) claimSome() bool {
	s.claimFrom(s.name(), 1+s.w.rng.IntN(4))
	return true
}

// claimFrom creates the subscription first, if there is none.
func (s *streams) claimFrom(name string, most int) *consume.Claimed {
	var got consume.Claimed
	missing := s.leads[name] != nil && !s.leads[name].hasSub
	config := topics.SubscriptionConfig{VisibilityTimeout: 2 * time.Second, Backoff: []time.Duration{0}}
	if s.w.style.keyed {
		config.Ordering = record.OrderingKey
	}
	s.start("claim "+name, func(ctx context.Context, sys *system.System) (err error) {
		if missing {
			_, _, err = sys.Topics.CreateSubscription(ctx, name, streamSub, config, topics.Start{})
		}
		if err == nil {
			got, err = sys.Consume.Claim(ctx, consume.ClaimRequest{Topic: name, Subscription: streamSub, MaxMessages: most})
		}
		return err
	}, func(c *streamCall, _ error) {
		if t := s.certain(c); t != nil && got.End && (t.State != record.TopicSealed || len(s.unfinished(t)) > 0) {
			s.w.find("seal", "%s is told that %s has ended, which is %v and has %v", c.op.label, t.ID, t.State, s.unfinished(t))
		}
		for i := range got.Deliveries {
			d := &got.Deliveries[i]
			r := queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: s.handed(c, history.Claimed, s.byClaim[d.Claim], d)}
			s.named(c, history.ResolveCached, name, s.byClaim[r.Claim].ID)
			s.held = append(s.held, heldRun{name, r})
		}
	})
	return &got
}

func (s *streams) ackSome() bool {
	if len(s.held) == 0 {
		return false
	}
	i := max(0, len(s.held)-1-s.w.rng.IntN(4))
	s.acknowledge(s.held[i].name, s.held[i].receipt)
	s.held = slices.Delete(s.held, i, i+1)
	return true
}

func (s *streams) acknowledge(name string, receipts ...queue.Receipt) {
	for _, r := range receipts {
		for off := r.Lo; off < r.Hi; off++ {
			s.byClaim[r.Claim].acked[queue.MessageID{Segment: r.Segment, Offset: off}] = true
		}
	}
	var errs []error
	s.start(short(fmt.Sprintf("ack %s %v", name, receipts)), func(ctx context.Context, sys *system.System) (err error) {
		errs, err = sys.Consume.Ack(ctx, name, streamSub, receipts)
		return err
	}, func(c *streamCall, _ error) {
		for i, err := range errs {
			if r, t := receipts[i], s.certain(c); err == nil && t == s.byClaim[r.Claim] {
				s.note(c.Span, history.Acked, t.ID, history.Stream{Segment: r.Segment, Lo: r.Lo, Hi: r.Hi})
			}
		}
	})
}

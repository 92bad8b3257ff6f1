package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// produceAttempts is a produce call with all its attempts.
type produceAttempts struct {
	req      produce.Request
	uids     []string
	first    history.Span
	attempts int
	// rejections counts, for each message, the attempts that reported that they did not store it.
	rejections map[string]int
	// places holds the appends of the messages. A retry may reach a different topic than the first attempt.
	places map[topicMessage]*history.Stream
	// entries holds the topic of each delayed entry. ackedDelayed holds the delayed messages that were acknowledged.
	entries      map[queue.EntryID]*stream
	ackedDelayed []topicMessage
}

// topicMessage is a message in one topic.
type topicMessage struct {
	uid   string
	topic *stream
}

// heldDelivery is a delivery, with the topic name under which it was claimed.
type heldDelivery struct {
	name    string
	receipt queue.Receipt
}

func (s *streams) newProduce(name string) *produceAttempts {
	rng := s.w.rng
	s.calls++
	p := &produceAttempts{
		req: produce.Request{Topic: name, Fence: s.token(name)}, first: history.Span{Call: s.clock.Now()},
		rejections: make(map[string]int), places: make(map[topicMessage]*history.Stream), entries: make(map[queue.EntryID]*stream),
	}
	if rng.IntN(3) == 0 {
		p.req.Idempotency = produce.Idempotency{ProducerID: fmt.Sprint("p", s.calls), Sequence: 1}
	}
	for i := range 1 + rng.IntN(3) {
		uid := fmt.Sprintf("m%d.%d", s.calls, i)
		body := uid + "|" + strings.Repeat("x", rng.IntN(20)/19*10_000) // some bodies are large enough to need an object
		p.req.Messages = append(p.req.Messages, produce.Message{Key: fmt.Append(nil, "k", rng.IntN(6)), Body: []byte(body)})
		p.uids, s.written[uid] = append(p.uids, uid), p
	}
	return p
}

func (s *streams) write() bool {
	if len(s.toRetry) > 0 && s.w.rng.IntN(2) == 0 {
		p := s.toRetry[0]
		s.toRetry = s.toRetry[1:]
		return s.clock.Now()-p.first.Call < time.Minute && s.attempt(p)
	}
	name := s.name()
	if s.w.profile.bursts && s.w.rng.IntN(4) == 0 {
		return s.burst(func() { s.attempt(s.newProduce(name)) })
	}
	p := s.newProduce(name)
	if n := s.w.rng.IntN(20); p.req.Fence == "" && (n == 0 || n < 10 && s.theme() == "seal") {
		delay := time.Duration(1+s.w.rng.IntN(6)) * time.Second
		for i := range p.req.Messages {
			p.req.Messages[i].Delay, p.req.Messages[i].HasDelay = delay, true
		}
	}
	return s.attempt(p)
}

// writeIf produces on the condition that the open segments still end at their current offsets.
func (s *streams) writeIf() bool {
	p := s.newProduce(s.name())
	t := s.topicByName[p.req.Topic]
	if t == nil {
		return false
	}
	p.req.ExpectedOffset = make(map[queue.SegmentID]queue.Offset)
	for _, seg := range s.w.model.openSegments(t.ID) {
		p.req.ExpectedOffset[seg.ID] = t.view(seg.ID).end
	}
	return s.attempt(p)
}

func (s *streams) attempt(p *produceAttempts) bool {
	what := fmt.Sprintf("produce %s %v, delay %s", p.req.Topic, p.uids, p.req.Messages[0].Delay)
	if p.req.ExpectedOffset != nil {
		what = fmt.Sprintf("produce-if %s %v at %v", p.req.Topic, p.uids, p.req.ExpectedOffset)
	}
	p.attempts++
	var got produce.Result
	what += fmt.Sprintf(", token %q, producer %q", p.req.Fence, p.req.Idempotency.ProducerID)
	s.start(what, func(ctx context.Context, sys *system.System) (err error) {
		got, err = sys.Produce.Produce(ctx, p.req)
		return err
	}, func(c *streamCall, err error) {
		if err != nil {
			got.Runs = []produce.Run{{Count: len(p.uids), Err: err}}
		}
		for i := range got.Runs {
			if run := &got.Runs[i]; run.Err != nil {
				s.recordRejection(c, p, run)
			} else {
				s.checkAccepted(c, p, run)
			}
		}
		if p.req.Idempotency.ProducerID != "" &&
			slices.ContainsFunc(got.Runs, func(r produce.Run) bool { return r.Err != nil && queue.Retryable(r.Err) }) {
			s.toRetry = append(s.toRetry, p)
		}
	})
	return true
}

// checkAccepted checks and records messages that were acknowledged.
func (s *streams) checkAccepted(c *streamCall, p *produceAttempts, run *produce.Run) {
	var t *stream
	if run.Delayed != nil {
		t = p.entries[run.Delayed.Entry]
	} else {
		t = s.byID[s.w.model.log(run.ID.Segment).topic]
	}
	id := run.ID
	for _, uid := range p.uids[run.First : run.First+run.Count] {
		switch at := p.places[topicMessage{uid, t}]; {
		case run.Delayed != nil && t != nil:
			p.ackedDelayed = append(p.ackedDelayed, topicMessage{uid, t})
		case at == nil || at.Segment != id.Segment || at.Lo != id.Offset:
			s.w.violation("account", "%s is acknowledged as %s, but is not stored there", uid, id)
			return
		case p.attempts == 1:
			at.Span = c.Span
		}
		id.Offset++
	}
	s.recordNaming(c, history.ResolveCached, c.name, t.ID)
	s.recordStream(history.Span{Client: c.Client, Call: p.first.Call, Return: c.Return}, history.Admitted, t.ID, history.Stream{Token: p.req.Fence})
}

// recordRejection records why messages were rejected.
func (s *streams) recordRejection(c *streamCall, p *produceAttempts, run *produce.Run) {
	c.op.summary += fmt.Sprintf("; %d: %s", run.First, queue.CodeOf(run.Err))
	if history.OutcomeOf(run.Err) == history.Unknown {
		return
	}
	for _, uid := range p.uids[run.First : run.First+run.Count] {
		p.rejections[uid]++
	}
	e, _ := errors.AsType[*queue.Error](run.Err)
	switch t, code := s.certainTopic(c), queue.CodeOf(run.Err); {
	case code == queue.CodeTopicNotFound:
		s.recordNaming(c, history.ResolveCached, c.name, "")
	case t == nil:
	case code == queue.CodeTopicSealed:
		s.recordStream(c.Span, history.SealedOut, t.ID, history.Stream{})
	case code == queue.CodeFenced:
		s.recordStream(c.Span, history.FencedOut, t.ID, history.Stream{Token: p.req.Fence})
	case code == queue.CodeOffsetMismatch:
		for _, id := range sortedKeys(e.Current.Offsets) {
			s.recordStream(c.Span, history.EndsAt, t.ID, history.Stream{Segment: id, Hi: e.Current.Offsets[id]})
		}
	}
}

// checkAppend checks a message at the moment when it is appended to a head.
func (s *streams) checkAppend(t *stream, uid string, id queue.MessageID, before *record.Head) {
	p := s.written[uid]
	switch next, named := p.req.ExpectedOffset[id.Segment]; {
	case p.places[topicMessage{uid, t}] != nil:
		s.w.violation("append once", "%s is in %s a second time, at %s", uid, t.ID, id)
	case before.Sealed:
		s.w.violation("fencing", "%s accepts %s after it was sealed", id.Segment, uid)
	case p.req.Messages[0].HasDelay:
		s.countRaces(&streamCall{kind: "promotion", topic: t})
	case t.sealed:
		s.w.violation("seal", "%s accepts %s after its seal call returned", t.ID, uid)
	case !slices.Contains(t.fences[t.fenced:], t.HashFencingToken(p.req.Fence)):
		s.w.violation("fence", "%s accepts %s with token %q after the fence call for epoch %d returned", t.ID, uid, p.req.Fence, t.fenced)
	case p.req.ExpectedOffset != nil && (!named || next != before.Next):
		s.w.violation("expected offset", "%s is at %s, but expected %v", uid, id, p.req.ExpectedOffset)
	}
	if len(p.places) == 0 { // also check the segments that receive none of the call's messages
		for _, seg := range sortedKeys(p.req.ExpectedOffset) {
			if v := t.view(seg); v == nil || v.end != p.req.ExpectedOffset[seg] {
				s.w.violation("expected offset", "%s is accepted, but %s does not end at %d", uid, seg, p.req.ExpectedOffset[seg])
			}
		}
	}
	s.recordStream(history.Span{Call: p.first.Call, Return: s.clock.Now()}, history.Appended, t.ID,
		history.Stream{Segment: id.Segment, Lo: id.Offset, Hi: id.Offset + 1})
	p.places[topicMessage{uid, t}] = s.seen.Streams[len(s.seen.Streams)-1]
}

// checkWrites checks that each message is stored or absent as its responses reported.
func (s *streams) checkWrites() {
	for _, uid := range sortedKeys(s.written) {
		p := s.written[uid]
		for _, t := range s.all {
			switch at := p.places[topicMessage{uid, t}]; {
			case at == nil && t.live() && slices.Contains(p.ackedDelayed, topicMessage{uid, t}):
				s.w.violation("account", "%s was acknowledged, but never promoted", uid)
			case at != nil && t.live() && p.rejections[uid] == p.attempts:
				s.w.violation("rejected", "%s was rejected, but is at %s-%d", uid, at.Segment, at.Lo)
			case at != nil && p.req.ExpectedOffset != nil && len(p.places) != len(p.uids):
				s.w.violation("expected offset", "%s is stored without the rest of its call", uid)
			}
		}
	}
}

// checkDelivery compares a delivery with the log, and records it if its topic is known.
func (s *streams) checkDelivery(c *streamCall, kind history.StreamKind, t *stream, d *logview.Delivery) (end queue.Offset) {
	r, err := batch.Open(d.Data)
	if err == nil {
		err = r.Seek(int(d.First), d.Count)
	}
	var rec batch.Record
	msgs := s.w.model.log(d.Segment).msgs
	for end = d.Offset; err == nil && r.Next(&rec); end++ {
		if uid, _ := uidOf(rec.Body); end >= queue.Offset(len(msgs)) || msgs[end].uid != uid {
			s.w.violation("content", "%s gets %s as %s-%d", c.op.label, uid, d.Segment, end)
		}
	}
	if err != nil || r.Err() != nil {
		s.w.violation("content", "%s gets a corrupt batch for %s-%d", c.op.label, d.Segment, d.Offset)
	}
	c.op.summary += fmt.Sprintf(" %s[%d,%d)", d.Segment, d.Offset, end)
	if t != nil {
		s.recordStream(c.Span, kind, t.ID, history.Stream{Segment: d.Segment, Lo: d.Offset, Hi: end})
	}
	return end
}

func (s *streams) readRandom() bool {
	name := s.name()
	if t := s.topicByName[name]; t != nil {
		v := pick(s.workload, t.views)
		s.read(name, v, s.upTo(v.end), 5)
	}
	return s.topicByName[name] != nil
}

// read reads a segment and checks that only messages that the topic has dropped are skipped.
func (s *streams) read(name string, v *view, from queue.Offset, limit int) *logread.Records {
	var got logread.Records
	s.start(fmt.Sprintf("records %s %s from %d", name, v.ID, from), func(ctx context.Context, sys *system.System) (err error) {
		got, err = sys.LogRead.Records(ctx, logread.RecordsRequest{Topic: name, Segment: v.ID, Offset: from, Limit: limit})
		return err
	}, func(c *streamCall, err error) {
		t, next := s.certainTopic(c), from
		passes := func(to queue.Offset) {
			for off := max(next, v.start); t != nil && off < min(to, v.end); off++ {
				if !s.pastRetention(t, &v.log.msgs[off]) {
					s.w.violation("read", "%s skips %s-%d of %s", c.op.label, v.ID, off, t.ID)
				}
			}
		}
		for i := range got.Deliveries {
			passes(got.Deliveries[i].Offset)
			next = s.checkDelivery(c, history.Shown, t, &got.Deliveries[i])
		}
		passes(got.Next)
		if got.End || queue.Is(err, queue.KindNotFound) || s.w.healed.Load() && limit == queue.MaxPageSize && got.Next <= from {
			passes(v.end)
		}
	})
	return &got
}

func (s *streams) claimRandom() bool {
	s.claimFrom(s.name(), 1+s.w.rng.IntN(4))
	return true
}

// claimFrom claims messages, and first creates the subscription if it does not exist.
func (s *streams) claimFrom(name string, maximum int) *consume.Claimed {
	var got consume.Claimed
	missing := s.topicByName[name] != nil && !s.topicByName[name].hasSub
	config := topics.SubscriptionConfig{VisibilityTimeout: 2 * time.Second, Backoff: []time.Duration{0}}
	if s.w.profile.keyed {
		config.Ordering = record.OrderingKey
	}
	s.start("claim "+name, func(ctx context.Context, sys *system.System) (err error) {
		if missing {
			_, _, err = sys.Topics.CreateSubscription(ctx, name, streamSub, config, topics.Start{})
		}
		if err == nil {
			got, err = sys.Consume.Claim(ctx, consume.ClaimRequest{Topic: name, Subscription: streamSub, MaxMessages: maximum})
		}
		return err
	}, func(c *streamCall, _ error) {
		if t := s.certainTopic(c); t != nil && got.End && (t.State != record.TopicSealed || len(s.unfinished(t)) > 0) {
			s.w.violation("seal", "%s reports the end of %s, which is %v with %v unfinished", c.op.label, t.ID, t.State, s.unfinished(t))
		}
		for i := range got.Deliveries {
			d := &got.Deliveries[i]
			r := queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: s.checkDelivery(c, history.Claimed, s.byClaim[d.Claim], d)}
			s.recordNaming(c, history.ResolveCached, name, s.byClaim[r.Claim].ID)
			s.held = append(s.held, heldDelivery{name, r})
		}
	})
	return &got
}

func (s *streams) ackRandom() bool {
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
	s.start(abbreviate(fmt.Sprintf("ack %s %v", name, receipts)), func(ctx context.Context, sys *system.System) (err error) {
		errs, err = sys.Consume.Ack(ctx, name, streamSub, receipts)
		return err
	}, func(c *streamCall, _ error) {
		for i, err := range errs {
			if r, t := receipts[i], s.certainTopic(c); err == nil && t == s.byClaim[r.Claim] {
				s.recordStream(c.Span, history.Acked, t.ID, history.Stream{Segment: r.Segment, Lo: r.Lo, Hi: r.Hi})
			}
		}
	})
}

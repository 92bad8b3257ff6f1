package produce

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"slices"
	"strconv"
	"sync"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxParallel bounds the head updates of one call that are under way at once.
	maxParallel = 16
	// maxRoutes bounds how often a call follows changes of the segment map.
	maxRoutes = 5
)

// share is what of a call goes to one segment by one head update.
type share struct {
	segment *record.Segment
	parts   []part
	// number tells the shares of one segment apart.
	number int
	// carried is the length of keys and headers in the refs.
	carried int
}

// full reports whether one more ref that carries n bytes belongs into another head update.
func (s *share) full(n int) bool {
	return len(s.parts) == queue.MaxCommitRefs || len(s.parts) > 0 && s.carried+n > queue.MaxCommitRefBytes
}

// putBytes makes sure that what the parts refer to is there and stays.
func (c *call) putBytes(ctx context.Context, now, later []part, rolling bool) error {
	c.own(now, later)
	if err := c.putReferences(ctx, now, later); err != nil {
		return err
	}
	return c.putObject(ctx, now, later, rolling)
}

// putObject makes the call's bytes durable: in the blob store, or, for a small call, as a payload
// record. A payload that goes to one segment only waits for that head update (commit) and costs no
// write of its own time, unless that segment is being rolled: then it is put meanwhile.
func (c *call) putObject(ctx context.Context, now, later []part, rolling bool) error {
	own := func(p part) bool { return p.unit.own }
	if !slices.ContainsFunc(now, own) && !slices.ContainsFunc(later, own) {
		return nil
	}
	if len(c.object) > queue.InlinePayloadBytes {
		key, err := c.createObject(ctx)
		if err != nil {
			return err
		}
		c.place(key, false)
		return nil
	}
	id := c.payloadID()
	c.payload = &record.Payload{ID: id, Data: c.object}
	c.place(id, true)
	if len(later) == 0 && len(c.shares(now)) == 1 && !rolling {
		return nil
	}
	put := meta.Put{Record: c.payload, If: meta.Absent(), Version: meta.NewVersion(c.IDs)}
	_, err := c.Meta.Apply(ctx, put)
	if queue.Is(err, queue.KindOutcomeUnknown) {
		// A record under the id is ours, or a first try's with the same bytes.
		_, err = c.Meta.Apply(ctx, put)
	}
	if err != nil && !meta.IsConditionFailed(err, meta.ReasonExists) {
		return err
	}
	c.payload = nil
	return nil
}

// payloadID names the call's payload record. Names rise with time, so that the embedded store fills its pages one after
// another. On a topic that keeps messages for a time, the record expires by itself if the store has a TTL; not with delayed
// messages in it, whose visible time may change.
func (c *call) payloadID() string {
	if age := c.times.Age; age > 0 && !c.delays && !c.Payloads.Disabled {
		return record.ExpiringPayloadID(c.created, age, c.objectName())
	}
	return record.PayloadID(c.created, c.objectName())
}

// objectName tells the call's bytes from others. It is random; but under an Idempotency-Key it follows from the call and its
// bytes, as do the times beside it: then tries that put the same bytes append the same refs, and a head knows the request of
// a first try that arrives after the second one. (A producer's heads know its sequence.)
func (c *call) objectName() string {
	if c.guard == nil || c.guard.producer != "" {
		return c.IDs.ID()
	}
	sum := sha256.Sum256(append(c.nonce[:], c.object...))
	return string(queue.EntryIDOf([16]byte(sum[:16])))
}

// createObject puts the call's bytes in the blob store.
func (c *call) createObject(ctx context.Context) (string, error) {
	if c.guard == nil || c.guard.producer != "" {
		return c.Blob.Create(ctx, blob.PrefixBatches, c.object)
	}
	key := blob.PrefixBatches + record.PayloadID(c.created, c.objectName())
	terms := blob.Expected{Size: int64(len(c.object)), CRC32C: blob.CRC32C(c.object), HasCRC32C: true}
	_, err := c.Blob.Put(ctx, key, bytes.NewReader(c.object), terms)
	if queue.Is(err, queue.KindExists) {
		err = nil // a first try put the same bytes
	}
	return key, err
}

func (c *call) place(object string, inline bool) {
	for _, u := range c.units {
		if u.own {
			u.ref.Object, u.ref.Inline = object, inline
		}
	}
}

// shares routes parts to the segments that own their slots now, in order of segment range.
func (c *call) shares(parts []part) []share {
	var out []share
	last := make(map[queue.SegmentID]int) // in out
	add := func(seg *record.Segment, p part) {
		carried := len(p.unit.ref.Key) + len(p.unit.ref.Headers)
		if i, ok := last[seg.ID]; !ok || out[i].full(carried) {
			next := share{segment: seg}
			if ok {
				next.number = out[i].number + 1
			}
			last[seg.ID] = len(out)
			out = append(out, next)
		}
		sh := &out[last[seg.ID]]
		sh.parts = append(sh.parts, p)
		sh.carried += carried
	}
	for _, p := range parts {
		recs := p.records()
		for i := 0; i < len(recs); {
			seg := c.topic.Route(recs[i].slot)
			j := i + 1
			for j < len(recs) && seg.Range.Contains(recs[j].slot) {
				j++
			}
			add(seg, part{p.unit, p.first + i, j - i})
			i = j
		}
	}
	slices.SortStableFunc(out, func(a, b share) int { return cmp.Compare(a.segment.Range.Lo, b.segment.Range.Lo) })
	return out
}

// commit appends parts to their segments, several at once. What meets a changed segment map is routed
// anew. Failures go into the results of the messages that they concern.
func (c *call) commit(ctx context.Context, parts []part) {
	if c.conditional() {
		if err := c.commitIf(ctx, parts); err != nil {
			c.refuse(parts, err)
		}
		return
	}
	for range maxRoutes {
		rest := c.withoutEarlier(ctx, parts)
		if err := c.barred(); err != nil {
			c.refuse(rest, err)
			return
		}
		moved := c.joined(c.commitShares(ctx, c.shares(rest)))
		if len(moved) == 0 {
			return
		}
		if c.guard != nil && c.failed(parts) {
			// The next try will send what failed and what moved to the same segment, in one append, and that
			// must find all of an earlier one or nothing.
			c.refuse(moved, &queue.Error{
				Op: "produce", Subject: c.topic.Name, Kind: queue.KindUnavailable,
				Message: "another part of the call failed while its segments were changed",
			})
			return
		}
		if err := c.reroute(ctx); err != nil {
			c.refuse(moved, err)
			return
		}
		parts = moved
	}
	c.refuse(parts, outpaced(c.topic.Name))
}

func outpaced(topic string) error {
	return &queue.Error{Op: "produce", Subject: topic, Kind: queue.KindThrottled, Message: "the topic's segments change faster than the call can follow"}
}

// reroute reads the segment map anew.
func (c *call) reroute(ctx context.Context) error {
	m, err := c.Topics.Refresh(ctx, c.topic)
	if err != nil {
		return err
	}
	c.topic = m
	return nil
}

// joined puts parts in the order of the call and joins neighbours: so the same messages make the same refs in
// the same order, whatever segments they were tried on before.
func (c *call) joined(parts []part) []part {
	if len(parts) < 2 {
		return parts
	}
	place := make(map[*unit]int, len(c.units))
	for i, u := range c.units {
		place[u] = i
	}
	slices.SortFunc(parts, func(a, b part) int {
		return cmp.Or(cmp.Compare(place[a.unit], place[b.unit]), cmp.Compare(a.first, b.first))
	})
	out := parts[:1]
	for _, p := range parts[1:] {
		if last := &out[len(out)-1]; last.unit == p.unit && last.first+last.count == p.first {
			last.count += p.count
			continue
		}
		out = append(out, p)
	}
	return out
}

// failed reports whether any message of parts was refused.
func (c *call) failed(parts []part) bool {
	for _, p := range parts {
		for _, rec := range p.records() {
			if c.results[rec.pos].err != nil {
				return true
			}
		}
	}
	return false
}

// commitShares appends each share and gives back the parts whose segment is no longer open.
func (c *call) commitShares(ctx context.Context, shares []share) (moved []part) {
	if len(shares) == 1 {
		return c.commitShare(ctx, shares[0])
	}
	var mu sync.Mutex // guards moved
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxParallel)
	for _, sh := range inOrder(shares) {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			for _, one := range sh {
				if m := c.commitShare(ctx, one); len(m) > 0 {
					mu.Lock()
					moved = append(moved, m...)
					mu.Unlock()
				}
			}
		})
	}
	wg.Wait()
	return moved
}

// inOrder groups shares by segment: those of one segment must follow each other, since the messages
// of one key do.
func inOrder(shares []share) [][]share {
	var out [][]share
	for _, sh := range shares {
		if n := len(out); n > 0 && out[n-1][0].segment.ID == sh.segment.ID {
			out[n-1] = append(out[n-1], sh)
			continue
		}
		out = append(out, []share{sh})
	}
	return out
}

// commitOf makes the commit of a share, and counts its messages.
func (c *call) commitOf(sh share) (segment.Commit, int) {
	commit := segment.Commit{
		Segment: sh.segment, At: c.created, Deadline: c.deadline, Payload: c.payload, Retry: c.again,
		Producer: c.sequence(sh.number, c.delayed), FenceEpoch: c.topic.Topic.FenceEpoch,
	}
	want := 0
	for _, p := range sh.parts {
		if !c.fencing {
			commit.Refs = append(commit.Refs, p.ref())
		}
		want += p.count
		for _, rec := range p.records() {
			commit.Buckets[sh.segment.Range.LoadBucket(rec.slot)]++
		}
	}
	return commit, want
}

func (c *call) appendCommit(ctx context.Context, commit segment.Commit) (segment.Committed, error) {
	done, err := c.Log.Append(ctx, commit)
	if done.Head != nil || done.Contended {
		c.Topics.ObserveCommit(ctx, c.topic, done.Head, done.Offset, done.Contended)
	}
	return done, err
}

// outdated reports whether an append has failed because the segment map has changed.
func outdated(err error) bool {
	return queue.Is(err, queue.KindSealed) || queue.Is(err, queue.KindFenced) || queue.Is(err, queue.KindNotFound)
}

func (c *call) commitShare(ctx context.Context, sh share) (moved []part) {
	commit, want := c.commitOf(sh)
	done, err := c.appendCommit(ctx, commit)
	switch {
	case err != nil || done.Count > 0:
	case c.fencing:
		return nil
	case c.guard.goesToSegments():
		commit.Producer = c.sequence(sh.number, true)
		done, err = c.Log.Append(ctx, commit)
	default:
		err = c.meetFence()
	}
	if err == nil && done.Count != want {
		err = &queue.Error{
			Op: "produce", Subject: c.topic.Name, Kind: queue.KindConflict, Code: queue.CodeSequenceOutOfOrder,
			Field: "producer.sequence", Message: "the sequence was used for other messages before",
		}
	}
	if outdated(err) {
		return sh.parts
	}
	if err != nil {
		c.refuse(sh.parts, err)
		return nil
	}
	c.stored(sh, done)
	return nil
}

// stored notes where the messages of a share are.
func (c *call) stored(sh share, done segment.Committed) {
	if !done.Repeated {
		c.report(sh.parts)
	}
	off := done.Offset
	for _, p := range sh.parts {
		for _, rec := range p.records() {
			r := &c.results[rec.pos]
			r.id = queue.MessageID{Segment: sh.segment.ID, Offset: off}
			r.committedAt(done.At)
			off++
		}
	}
}

// sequence is the producer's for the n-th share of one segment; shares have names of their own, as a
// head remembers one sequence per name. So has what a call appends beside delayed messages, or after a fence: that
// keeps out the plain names.
func (c *call) sequence(n int, beside bool) *record.Sequence {
	if c.guard == nil || c.guard.producer == "" {
		return nil
	}
	id := c.guard.producer
	if beside {
		id += besideDelayed
	}
	return &record.Sequence{ID: shareName(id, n), Number: c.guard.sequence}
}

const besideDelayed = "/now"

func shareName(id string, n int) string {
	if n > 0 {
		id += "/" + strconv.Itoa(n)
	}
	return id
}

func (c *call) refuse(parts []part, err error) {
	for _, p := range parts {
		for _, rec := range p.records() {
			c.results[rec.pos].err = err
		}
	}
}

func asError(err error, e **queue.Error) bool { return errors.As(err, e) }

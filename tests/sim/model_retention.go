package sim

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// drawRetention draws a topic's retention limits.
func (l *workload) drawRetention(c *topics.Config) {
	if !l.w.profile.retention {
		return
	}
	rng := l.w.rng
	minutes := func(n int) time.Duration { return time.Duration(1+rng.IntN(n)) * time.Minute }
	if rng.IntN(3) > 0 {
		c.Retention.Age = minutes(20) * time.Duration(1+rng.IntN(20))
	}
	if rng.IntN(2) == 0 {
		c.Retention.Consumed = minutes(60)
		if c.Retention.Age > 0 && c.Retention.Consumed >= c.Retention.Age {
			c.Retention.Consumed = 0
		}
	}
	if rng.IntN(3) == 0 {
		c.Retention.Bytes = queue.MinRetentionBytes
	}
}

// sweepExpired removes records as soon as they have expired by a clock that runs ahead. It applies only to runs with
// retention.
func (w *world) sweepExpired() {
	if !w.profile.retention {
		return
	}
	now := w.clients.now().Add(maxSkew)
	w.rawMeta.Sweep(now)
	if w.opts.Mutation != nil && w.opts.Mutation.ByCreation {
		w.model.expireByCreation(now)
	}
}

// mayBeGone reports whether a message is allowed to be unreadable at now.
func (m *model) mayBeGone(log *segmentLog, off queue.Offset, now queue.Millis) bool {
	msg := &log.msgs[off]
	return off < log.firstReadable() || msg.dropped || msg.expires != 0 && msg.expires <= now || m.tooOld(log, off, now)
}

func (log *segmentLog) firstReadable() queue.Offset { return max(log.start, log.truncatedTo) }

// noteTruncation records the start of a topic if a client's truncation or purge has written it.
func (m *model) noteTruncation(topic *record.Topic) {
	if kind := m.w.opKinds[m.cause.label]; kind != "truncate" && kind != "purge" {
		return
	}
	for id, seg := range m.segments {
		if log := m.log(id); seg.Topic == topic.ID {
			log.truncatedTo = min(topic.Start.At(id, seg.Epoch).Offset, queue.Offset(len(log.msgs)))
		}
	}
}

func (m *model) retention(log *segmentLog) topics.Retention {
	if t := m.topics[log.topic]; t != nil {
		return t.Config.Retention
	}
	return topics.Retention{}
}

// tooOld reports whether retention requires a message to be unreadable at now.
func (m *model) tooOld(log *segmentLog, off queue.Offset, now queue.Millis) bool {
	age := m.retention(log).Age
	return age > 0 && log.msgs[off].visible.Add(age) <= now
}

// finished reports whether all subscriptions of a topic have finished a message.
func (m *model) finished(log *segmentLog, off queue.Offset) bool {
	subs := m.subsOf(log.topic)
	for _, sub := range subs {
		next, left := m.unfinishedOf(sub, log.id)
		if _, undone := left[off]; undone || off >= next {
			return false
		}
	}
	return len(subs) > 0
}

// sizeCut records the first offset that an op dropped from a segment to meet the size limit.
type sizeCut struct {
	by   string // the label of the op
	from queue.Offset
}

// sizeBeforeDrop returns the size of a topic just before the ref with the given offset is dropped. A pass chooses the
// oldest messages first, but commits one segment at a time. So the size includes newer messages that the same pass has
// already dropped from other segments.
func (m *model) sizeBeforeDrop(log *segmentLog, oldStart, off queue.Offset) int64 {
	next, _ := slices.BinarySearchFunc(log.refs, off+1, placedRef.compare)
	n := log.bytesFrom(max(oldStart, log.refs[next-1].off))
	for _, id := range m.order {
		other := m.logs[id]
		if other == log || other.topic != log.topic {
			continue
		}
		from := other.start
		if other.sizeCut.by == m.cause.label {
			from = other.sizeCut.from
		}
		for from < other.start && other.msgs[from].visible < log.msgs[off].visible {
			from++
		}
		n += other.bytesFrom(from)
	}
	return n
}

// bytesFrom returns the size of the bodies from an offset on. The messages of a ref count as equally large.
func (log *segmentLog) bytesFrom(start queue.Offset) (n int64) {
	for i := range log.refs {
		r := &log.refs[i]
		if end := r.off + queue.Offset(r.ref.Count); end > start {
			n += int64(r.ref.BytesOfLast(end - start))
		}
	}
	return n
}

// bytesMayBeGone reports whether the bytes of a ref are allowed to be deleted.
func (m *model) bytesMayBeGone(log *segmentLog, ref *placedRef) bool {
	return ref.ref.Dropped() || ref.off+queue.Offset(ref.ref.Count) <= log.firstReadable() || m.tooOld(log, ref.off, m.w.clients.now())
}

// checkTruncation checks that raising a segment's start drops no message that must remain readable.
func (t *txn) checkTruncation(log *segmentLog, start queue.Offset) {
	if start < log.start {
		t.violation("retention", "the start of %s goes back from %d to %d", log.id, log.start, start)
	}
	was, retention := log.start, t.m.retention(log)
	log.start = start
	if was == start {
		return
	}
	t.m.w.count("truncations")
	for off := was; off < start; off++ {
		msg := &log.msgs[off]
		switch {
		case off < log.truncatedTo, msg.dropped, msg.expires != 0 && msg.expires <= t.now, t.m.tooOld(log, off, t.now):
		case retention.Consumed > 0 && msg.visible.Add(retention.Consumed) <= t.now && t.m.finished(log, off):
			t.m.w.count("messages dropped once finished")
		case retention.Bytes > 0 && t.m.sizeBeforeDrop(log, was, off) > retention.Bytes:
			if log.sizeCut.by != t.m.cause.label || log.sizeCut.from < was {
				log.sizeCut = sizeCut{t.m.cause.label, off}
			}
			t.m.w.count("messages dropped for their bytes")
		default:
			t.violation("retention", "%s-%d is dropped, but had to be retained", log.id, off)
			return
		}
	}
}

// checkOldDataRemoved checks that no segment remains whose messages are all more than a day past their retention.
func (m *model) checkOldDataRemoved() {
	for _, id := range m.order {
		log := m.logs[id]
		if n := len(log.msgs); !log.removed && n > 0 && int(log.start) < n && m.tooOld(log, queue.Offset(n-1), m.w.clients.now().Add(-24*time.Hour)) {
			m.w.violation("retention", "%s retains messages from offset %d, which are too old", id, log.start)
		}
	}
}

// applyPage updates the log with the refs of a replaced page. Messages that may be gone may have been dropped.
func (m *model) applyPage(log *segmentLog, page *record.RefPage) {
	from, _ := slices.BinarySearchFunc(log.refs, page.First, placedRef.compare)
	to, ends := slices.BinarySearchFunc(log.refs, page.Next(), placedRef.compare)
	if from == len(log.refs) || log.refs[from].off != page.First || !ends && to < len(log.refs) {
		m.w.violation("log", "page %s does not align with the committed refs", page.Key())
		return
	}
	was, i := log.refs[from:to], 0
	var refs []placedRef
	off := page.First
	for j := range page.Refs {
		ref := &page.Refs[j]
		for was[i].off+queue.Offset(was[i].ref.Count) <= off {
			i++
		}
		if !was[i].ref.Same(ref) {
			m.checkRewrittenRef(log, off, ref, &was[i].ref)
		}
		refs = append(refs, placedRef{*ref, off})
		off += queue.Offset(ref.Count)
	}
	log.refs = slices.Replace(log.refs, from, to, refs...)
}

func (r placedRef) compare(off queue.Offset) int { return int(r.off) - int(off) }

// checkRewrittenRef checks that ref has the same messages as the ref was, which it replaces.
func (m *model) checkRewrittenRef(log *segmentLog, off queue.Offset, ref, was *record.Ref) {
	msgs, what := make([]loggedMessage, ref.Count), ""
	if !ref.Dropped() {
		msgs, what = m.read(ref)
		if ref.ID != was.ID || ref.Created != was.Created || !bytes.Equal(ref.Headers, was.Headers) {
			what = "its ref has a different ID, creation time or headers"
		}
	}
	for k := range msgs {
		at := off + queue.Offset(k)
		have := log.msgs[at]
		have.deadLetter = false
		switch {
		case msgs[k] == have:
		case msgs[k].uid == "" && m.mayBeGone(log, at, m.cause.inst.now()):
			log.msgs[at].dropped = true
		default:
			what = fmt.Sprintf("it holds %+v in place of %+v", msgs[k], have)
		}
	}
	if what != "" {
		m.w.violation("log", "%s-%d was moved to %s: %s", log.id, off, ref.Object, what)
	}
	m.noteCompression(log, off, ref)
}

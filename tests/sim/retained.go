package sim

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// retain draws what a topic keeps.
func (l *workload) retain(c *topics.Config) {
	if !l.w.style.retention {
		return
	}
	rng := l.w.rng
	minutes := func(n int) time.Duration { return time.Duration(1+rng.IntN(n)) * time.Minute }
	if rng.IntN(3) > 0 {
		c.Retention.Age = minutes(20) * time.Duration(1+rng.IntN(20))
	}
	if rng.IntN(2) == 0 {
		if c.Retention.Consumed = minutes(60); c.Retention.Age > 0 && c.Retention.Consumed >= c.Retention.Age {
			c.Retention.Consumed = 0
		}
	}
	if rng.IntN(3) == 0 {
		c.Retention.Bytes = queue.MinRetentionBytes
	}
}

// expire lets a store remove records the moment that they expire by a clock that runs ahead, in runs with retention.
func (w *world) expire() {
	if !w.style.retention {
		return
	}
	now := w.clients.now().Add(maxSkew)
	w.truth.Sweep(now)
	if w.opts.Mutation != nil && w.opts.Mutation.ByCreation {
		w.model.expireByCreation(now)
	}
}

// over reports whether a message need not be readable any more at now.
func (m *model) over(log *segmentLog, off queue.Offset, now queue.Millis) bool {
	msg := &log.msgs[off]
	return off < log.start || msg.dropped || msg.expires != 0 && msg.expires <= now || m.tooOld(log, off, now)
}

func (m *model) keeps(log *segmentLog) topics.Retention {
	if t := m.topics[log.topic]; t != nil {
		return t.Config.Retention
	}
	return topics.Retention{}
}

// tooOld reports whether a message must not be readable any more at now.
func (m *model) tooOld(log *segmentLog, off queue.Offset, now queue.Millis) bool {
	age := m.keeps(log).Age
	return age > 0 && log.msgs[off].visible.Add(age) <= now
}

// finished reports whether all subscriptions of a topic have finished a message.
func (m *model) finished(log *segmentLog, off queue.Offset) bool {
	subs := m.subsOf(log.topic)
	for _, sub := range subs {
		next, left := m.undoneOf(sub, log.id)
		if _, undone := left[off]; undone || off >= next {
			return false
		}
	}
	return len(subs) > 0
}

// size is the length of the bodies that a topic keeps.
func (m *model) size(topic queue.TopicID) (n int64) {
	for _, id := range m.order {
		for i := range m.logs[id].refs {
			if r := &m.logs[id].refs[i]; m.logs[id].topic == topic && r.off >= m.logs[id].start {
				n += r.ref.Bytes
			}
		}
	}
	return n
}

// mayLack reports whether the bytes of a ref may be gone.
func (m *model) mayLack(log *segmentLog, ref *placedRef) bool {
	return ref.ref.Dropped() || ref.off+queue.Offset(ref.ref.Count) <= log.start || m.tooOld(log, ref.off, m.w.clients.now())
}

// truncated judges that a segment begins later than before: nothing may go that is to be readable.
func (t *txn) truncated(log *segmentLog, start queue.Offset) {
	if start < log.start {
		t.find("retention", "the start of %s goes back from %d to %d", log.id, log.start, start)
	}
	was, keeps := log.start, t.m.keeps(log)
	log.start = start
	if was == start {
		return
	}
	t.m.w.count("truncations")
	last, _ := slices.BinarySearchFunc(log.refs, start, placedRef.compare)
	tooLarge := keeps.Bytes > 0 && t.m.size(log.topic)+log.refs[last-1].ref.Bytes > keeps.Bytes
	for off := was; off < start; off++ {
		msg := &log.msgs[off]
		switch {
		case msg.dropped, msg.expires != 0 && msg.expires <= t.now, t.m.tooOld(log, off, t.now):
		case keeps.Consumed > 0 && msg.visible.Add(keeps.Consumed) <= t.now && t.m.finished(log, off):
			t.m.w.count("messages dropped once finished")
		case tooLarge:
			t.m.w.count("messages dropped for their bytes")
		default:
			t.find("retention", "%s-%d is dropped, and was to be kept", log.id, off)
			return
		}
	}
}

// emptied holds that nothing is left that is far too old.
func (m *model) emptied() {
	for _, id := range m.order {
		log := m.logs[id]
		if n := len(log.msgs); !log.removed && n > 0 && int(log.start) < n && m.tooOld(log, queue.Offset(n-1), m.w.clients.now().Add(-24*time.Hour)) {
			m.w.find("retention", "%s keeps messages from %d on, which are too old", id, log.start)
		}
	}
}

// moved takes over where the bytes of a page's messages are now. Messages that are over may have been dropped.
func (m *model) moved(log *segmentLog, page *record.RefPage) {
	from, _ := slices.BinarySearchFunc(log.refs, page.First, placedRef.compare)
	to, ends := slices.BinarySearchFunc(log.refs, page.Next(), placedRef.compare)
	if from == len(log.refs) || log.refs[from].off != page.First || !ends && to < len(log.refs) {
		m.w.find("log", "page %s has other bounds than what was committed there", page.Key())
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
			m.rewritten(log, off, ref, &was[i].ref)
		}
		refs = append(refs, placedRef{*ref, off})
		off += queue.Offset(ref.Count)
	}
	log.refs = slices.Replace(log.refs, from, to, refs...)
}

func (r placedRef) compare(off queue.Offset) int { return int(r.off) - int(off) }

// rewritten judges a ref in the place of was.
func (m *model) rewritten(log *segmentLog, off queue.Offset, ref, was *record.Ref) {
	msgs, what := make([]logged, ref.Count), ""
	if !ref.Dropped() {
		if msgs, what = m.read(ref); ref.ID != was.ID || ref.Created != was.Created || !bytes.Equal(ref.Headers, was.Headers) {
			what = "its ref is another one"
		}
	}
	for k := range msgs {
		at := off + queue.Offset(k)
		have := log.msgs[at]
		have.deadLetter = false
		switch {
		case msgs[k] == have:
		case msgs[k].uid == "" && m.over(log, at, m.cause.inst.now()):
			log.msgs[at].dropped = true
		default:
			what = fmt.Sprintf("it holds %+v in place of %+v", msgs[k], have)
		}
	}
	if what != "" {
		m.w.find("log", "%s-%d was moved to %s: %s", log.id, off, ref.Object, what)
	}
}

package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// delayedMessage is a delayed message whose ID a client knows.
type delayedMessage struct {
	topic string
	id    queue.DelayedID
	uid   string
	edits int
	busy  bool
}

func (l *workload) pickDelayed() *delayedMessage {
	if len(l.delayed) > 20 {
		l.delayed = l.delayed[len(l.delayed)-20:]
	}
	if len(l.delayed) == 0 {
		return nil
	}
	if w := pick(l, l.delayed); !w.busy {
		return w
	}
	return nil
}

func (l *workload) edit() bool {
	m := l.pickDelayed()
	if m == nil {
		return false
	}
	rng := l.w.rng
	var e delay.Edit
	if rng.IntN(2) == 0 {
		m.edits++
		body := fmt.Appendf(nil, "%s~%d|edited", m.uid, m.edits)
		e.Body = &body
	}
	if e.Body == nil || rng.IntN(2) == 0 {
		d := time.Duration(rng.IntN(30)) * time.Second
		e.Delay = &d
	}
	number := 0
	if e.Body != nil {
		number = m.edits
	}
	m.busy = true
	what := fmt.Sprintf("edit %s %s of %s, edit %d, delay %v", m.uid, m.id, m.topic, number, e.Delay != nil)
	return l.call(what, func(ctx context.Context, s *system.System) error {
		_, err := s.Delay.Edit(ctx, m.topic, m.id, e)
		return err
	}, func(o *op) {
		m.busy = false
		if o.ok() && number > 0 {
			l.w.model.sent[m.uid].edit = number
		}
	})
}

// cancelling reports whether a client has asked to cancel a message.
func (l *workload) cancelling(uid string) bool { return l.cancels[uid] > 0 }

func (l *workload) cancelDelayed() bool {
	m := l.pickDelayed()
	if m == nil {
		return false
	}
	l.cancels[m.uid]++
	m.busy = true
	return l.call(fmt.Sprintf("cancel %s %s of %s", m.uid, m.id, m.topic), func(ctx context.Context, s *system.System) error {
		return s.Delay.Cancel(ctx, m.topic, m.id, "")
	}, func(o *op) {
		m.busy = false
		if !o.ok() {
			return
		}
		for _, topic := range sortedKeys(l.w.model.sent[m.uid].states) {
			s := l.w.model.sent[m.uid].states[topic]
			if name := l.topicID(m.topic); topic == name && !s.cancelled && !s.expired {
				l.w.violation("delayed", "%s cancelled %s, but it is %s", o.label, m.uid, s)
			}
		}
	})
}

func (l *workload) list() bool {
	t := pick(l, l.topics)
	return l.call("list "+t.name, func(ctx context.Context, s *system.System) error {
		_, _, err := s.Delay.List(ctx, t.name, delay.ListOptions{Limit: 50, Bodies: true})
		return err
	}, nil)
}

func (l *workload) peek() bool {
	t := pick(l, l.topics)
	var got logread.Peeked
	began := l.w.rec.now()
	return l.call("peek "+t.name, func(ctx context.Context, s *system.System) (err error) {
		got, err = s.LogRead.Peek(ctx, logread.PeekRequest{Topic: t.name, Limit: 30})
		return err
	}, func(o *op) {
		if o.ok() {
			l.checkRead(o, got.Deliveries)
			l.w.rec.read(o, began, history.Read{Topic: t.name}, got.Deliveries)
		}
	})
}

// checkRead compares the messages that a client read with the model.
func (l *workload) checkRead(o *op, all []logview.Delivery) {
	n := 0
	for i := range all {
		d := &all[i]
		log := l.w.model.logs[d.Segment]
		for j, got := range l.decode(o, d) {
			at := int(d.Offset) + j
			if log == nil || at >= len(log.msgs) || !got.sameBody(&log.msgs[at]) {
				l.w.violation("read", "%s reads %q at %s-%d", o.label, got.uid, d.Segment, at)
			} else if l.w.model.tooOld(log, queue.Offset(at), queue.MillisOf(o.began.Add(o.inst.skew))) {
				l.w.violation("expired", "%s reads %s-%d, which is too old", o.label, d.Segment, at)
			}
			l.w.model.countCompressedRead("reads", queue.MessageID{Segment: d.Segment, Offset: queue.Offset(at)})
			n++
		}
	}
	o.summary = fmt.Sprintf("%d messages", n)
}

// segmentOf returns a random segment of a topic, or nil if it has none.
func (l *workload) segmentOf(t *topicSpec) *segmentLog {
	id := l.topicID(t.name)
	var logs []*segmentLog
	for _, s := range l.w.model.order {
		if log := l.w.model.logs[s]; log.topic == id && id != "" {
			logs = append(logs, log)
		}
	}
	if len(logs) == 0 {
		return nil
	}
	return pick(l, logs)
}

// records reads a segment from a random offset.
func (l *workload) records() bool {
	t := pick(l, l.topics)
	log := l.segmentOf(t)
	if log == nil {
		return false
	}
	l.recordsFrom(t, log, queue.Offset(l.w.rng.IntN(len(log.msgs)+1)), nil)
	return true
}

// recordsFrom reads a segment from an offset and checks that no message is skipped. If the read fails, it calls failed,
// unless that is nil.
func (l *workload) recordsFrom(t *topicSpec, log *segmentLog, from queue.Offset, failed func(error)) {
	var got logread.Records
	began := l.w.rec.now()
	l.call(fmt.Sprintf("records %s %s-%d", t.name, log.id, from), func(ctx context.Context, s *system.System) (err error) {
		got, err = s.LogRead.Records(ctx, logread.RecordsRequest{Topic: t.name, Segment: log.id, Offset: from, Limit: pageRecords})
		return err
	}, func(o *op) {
		if o.err != nil && failed != nil {
			failed(o.err)
		}
		if !o.ok() {
			return
		}
		l.checkRead(o, got.Deliveries)
		seen := make(map[queue.Offset]bool)
		for i := range got.Deliveries {
			for j := range got.Deliveries[i].Count {
				seen[got.Deliveries[i].Offset+queue.Offset(j)] = true
			}
		}
		for off := from; off < got.Next; off++ {
			if !seen[off] && !l.w.model.mayBeGone(log, off, o.inst.now()) {
				l.w.violation("read", "%s skips %s-%d", o.label, log.id, off)
			}
		}
		// A page that is well below its limit has reached the end of the log.
		l.w.rec.read(o, began, history.Read{
			Topic: t.name, Segment: log.id, From: from, Next: got.Next, AtEnd: len(seen) < pageRecords/2, Sealed: got.End,
		}, got.Deliveries)
	})
}

// pageRecords is the page size for reading records.
const pageRecords = 40

// message reads a random message by its ID.
func (l *workload) message() bool {
	if len(l.w.model.order) == 0 {
		return false
	}
	log := l.w.model.logs[pick(l, l.w.model.order)]
	if len(log.msgs) == 0 {
		return false
	}
	off := l.w.rng.IntN(len(log.msgs))
	at := slices.IndexFunc(l.topics, func(t *topicSpec) bool { return l.topicID(t.name) == log.topic })
	if at < 0 {
		return false
	}
	name := l.topics[at].name
	id := queue.MessageID{Segment: log.id, Offset: queue.Offset(off)}
	var got logview.Delivery
	began := l.w.rec.now()
	return l.call(fmt.Sprintf("message %s %s", name, id), func(ctx context.Context, s *system.System) (err error) {
		got, err = s.LogRead.Message(ctx, name, id)
		return err
	}, func(o *op) {
		switch {
		case o.ok():
			l.checkRead(o, []logview.Delivery{got})
			l.w.rec.read(o, began, history.Read{Topic: name}, []logview.Delivery{got})
		case !o.killed && queue.CodeOf(o.err) == queue.CodeMessageNotFound && l.topicID(name) == log.topic &&
			!l.w.model.mayBeGone(log, id.Offset, o.inst.now()):
			l.w.violation("read", "%s does not find %s", o.label, id)
		}
	})
}

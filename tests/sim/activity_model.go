package sim

import (
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The rules of the activity workload.
const (
	ruleIndexCovers   = "work has an index entry"
	ruleIndexDelivers = "ticks finish all work"
	ruleIndexEmpties  = "the index becomes empty"
)

const (
	// activitySkew is the maximum error of a clock in the activity workload, so two clocks differ by up to queue.ClockSlack.
	activitySkew = queue.ClockSlack / 2
	// stallLimit is how long a write may take, from the request for its entry, before the index may miss it.
	stallLimit = time.Minute
	// unrecordedTime is how long a process whose write of an entry was throttled may append without one.
	unrecordedTime = 5 * time.Second
	// checkLimit is how long a backlog without a trigger may wait for its next check by the monitor.
	checkLimit = 10*time.Minute + activitySkew
	// lateLimit is how late work may be while ticks come every minute.
	lateLimit = 2*time.Minute + queue.ClockSlack
)

// indexModel is the work that the stores hold, and the index entries that must cover it.
type indexModel struct {
	entries map[queue.TopicID]*record.Activity
	// timed holds the records that are work for a subject from some time on.
	timed map[string]timedWork
	// heads and subscriptions are by topic. Each topic has one segment.
	heads         map[queue.TopicID]*record.Head
	subscriptions map[queue.TopicID]*record.Subscription
	topicOf       map[queue.SegmentID]queue.TopicID
	// pending holds the topics with an unfinished seal, and closed those with a finished one.
	pending, closed map[queue.TopicID]bool
	// throttled is when a process's request for an entry was last throttled.
	throttled map[writerOf]time.Time
	// recording is when an op last sent a request for an entry, until the write that it has recorded arrives.
	recording map[string]time.Time
	// complete is set once the scan has put all existing work into the index.
	complete     bool
	acknowledged []string

	deliveredMu sync.Mutex // guards delivered, which ops write from their own goroutines
	delivered   map[string]bool
}

type timedWork struct {
	subject queue.TopicID
	due     queue.Millis
}

type writerOf struct {
	inst    *instance
	subject queue.TopicID
}

func newIndexModel() indexModel {
	return indexModel{
		entries: make(map[queue.TopicID]*record.Activity), timed: make(map[string]timedWork), heads: make(map[queue.TopicID]*record.Head),
		subscriptions: make(map[queue.TopicID]*record.Subscription), topicOf: make(map[queue.SegmentID]queue.TopicID),
		pending: make(map[queue.TopicID]bool), throttled: make(map[writerOf]time.Time), delivered: make(map[string]bool),
		closed: make(map[queue.TopicID]bool), recording: make(map[string]time.Time),
	}
}

func (m *indexModel) noteDelivery(body []byte) {
	uid, _ := uidOf(body)
	m.deliveredMu.Lock()
	defer m.deliveredMu.Unlock()
	m.delivered[uid] = true
}

func (m *indexModel) isDelivered(uid string) bool {
	m.deliveredMu.Lock()
	defer m.deliveredMu.Unlock()
	return m.delivered[uid]
}

// noteRequest records a request that arrives with the fault k. a is nil in other workloads.
func (a *activities) noteRequest(r *request, k faultKind) {
	if a == nil || subjectOfRequest(r) == "" {
		return
	}
	a.recording[r.label] = r.since
	if k == throttled {
		a.throttled[writerOf{r.inst, subjectOfRequest(r)}] = time.Now()
	}
}

// changed checks the index after every write, so the repair scan cannot hide a miss.
func (a *activities) changed(all []change) {
	for _, c := range all {
		if seg, ok := c.after.(*record.Segment); ok {
			a.topicOf[seg.ID] = seg.Topic
		}
	}
	cause := a.w.model.cause
	began := cause.sent
	if recorded, ok := a.recording[cause.label]; ok && recorded.Before(began) {
		began = recorded
	}
	for _, c := range all {
		subject := a.apply(c)
		if subject != "" {
			delete(a.recording, cause.label)
		}
		_, appends := c.after.(*record.Head)
		switch {
		case subject == "":
		case time.Since(began) > stallLimit:
			a.excuse(subject, "stalled writes")
		case appends && cause.sent.Sub(a.throttled[writerOf{cause.inst, subject}]) <= unrecordedTime:
			a.excuse(subject, "appends while the index is throttled")
		}
	}
	if a.complete {
		a.checkIndex()
	}
}

// apply updates the model, and returns the subject to which the change may have added work.
func (a *activities) apply(c change) (subject queue.TopicID) {
	switch r := latestRecord(&c).(type) {
	case *record.Activity:
		a.noteEntry(c, r)
	case *record.Progress:
		if c.key == scanKey() && !a.complete && strings.Contains(r.After, `"complete":true`) {
			a.complete = true
			if a.anyWork() != "" {
				a.w.count("scans completed with work waiting")
			}
		}
	case *record.Head:
		subject = a.topicOf[r.Segment]
		a.heads[subject] = r
		if before, ok := c.before.(*record.Head); !ok || before.Next == r.Next {
			return ""
		}
	case *record.Subscription:
		if r.Name == onlySub {
			subject = r.Topic
			a.subscriptions[subject] = r
		}
	case *record.Topic:
		subject = r.ID
		a.pending[subject] = r.Pending != ""
		if r.Closed() {
			a.closed[subject] = true
			maps.DeleteFunc(a.timed, func(_ string, work timedWork) bool { return work.subject == subject })
			a.w.count("seals completed")
		}
	case *record.Delayed:
		if !a.closed[r.Topic] { // a send that loses against a seal fails, but may leave its record
			return a.noteTimed(c, timedWork{r.Topic, r.Visible}, "delayed messages")
		}
	case *record.Occurrence:
		if c.key.PK == record.OccurrencesPK { // the other one is a marker
			return a.noteTimed(c, timedWork{activity.Schedules, r.At}, "occurrences")
		}
	case *record.RedriveRequest:
		return a.noteTimed(c, timedWork{activity.Requests, a.w.clients.now()}, "redrives")
	}
	return subject
}

func scanKey() meta.Key { return record.ProgressKey("topics") }

func (a *activities) noteEntry(c change, entry *record.Activity) {
	if c.after == nil {
		delete(a.entries, entry.Subject)
		a.w.count("entries deleted")
		return
	}
	a.entries[entry.Subject] = entry
	if entry.Due > a.w.clients.now().Add(activitySkew) {
		a.w.count("entries postponed")
	}
}

func (a *activities) noteTimed(c change, work timedWork, kind string) (subject queue.TopicID) {
	if c.after == nil {
		delete(a.timed, c.key.String())
		a.w.count(kind + " finished")
		return ""
	}
	a.timed[c.key.String()] = work
	return work.subject
}

// excuse stands in for the repair scan after a write that the index is allowed to miss. So no later miss is excused with it.
func (a *activities) excuse(subject queue.TopicID, why string) {
	w := a.w
	w.count(why)
	index := activity.New(activity.Deps{
		Meta: w.rawMeta, IDs: w.ids.ids(), Clock: time.Now, NameOf: func(queue.TopicID) string { return "" },
	})
	if err := index.Touch(w.background(), subject); err != nil {
		w.violation("errors", "repair the entry of %s: %v", subject, err)
	}
	if entry, ok := w.model.stored(record.ActivityKey(subject)).(*record.Activity); ok {
		a.entries[subject] = entry
		w.logf("the entry of %s is renewed, because of: %s", subject, why)
	}
}

// checkIndex checks that all work has an entry that is due no later than the work.
func (a *activities) checkIndex() {
	now := a.w.clients.now()
	covers := func(subject queue.TopicID, due queue.Millis) bool {
		entry := a.entries[subject]
		return entry != nil && entry.Due <= max(due, now.Add(activitySkew))
	}
	for _, key := range sortedKeys(a.timed) {
		if work := a.timed[key]; !covers(work.subject, work.due) {
			a.w.violation(ruleIndexCovers, "%s is due at %s, and has the entry %+v", key, work.due, a.entries[work.subject])
		}
	}
	for _, topic := range sortedKeys(a.heads) {
		due := now
		if sub := a.subscriptions[topic]; sub != nil && sub.Trigger == nil {
			due = now.Add(checkLimit)
		}
		if !covers(topic, due) && a.unfinished(topic) {
			a.w.violation(ruleIndexCovers, "%s has unfinished messages, and the entry %+v", topic, a.entries[topic])
		}
		if a.pending[topic] && a.entries[topic] == nil {
			a.w.violation(ruleIndexCovers, "%s has an unfinished seal, and no entry", topic)
		}
	}
}

// unfinished reports whether a topic's subscription has messages left. It always starts at the first message.
func (a *activities) unfinished(topic queue.TopicID) bool {
	sub, head := a.subscriptions[topic], a.heads[topic]
	if sub == nil {
		return false
	}
	next, left := a.w.model.unfinished(record.CursorKey(sub.ID, head.Segment))
	return next < head.Next || len(left) > 0
}

// overdueWork describes a delayed message, an occurrence or a redrive that is late, or returns "".
func (a *activities) overdueWork() string {
	for _, key := range sortedKeys(a.timed) {
		if late := a.w.clients.now().Sub(a.timed[key].due); late > lateLimit {
			return fmt.Sprintf("%s is %s late", key, late)
		}
	}
	return ""
}

// anyWork describes some work that is left, or returns "".
func (a *activities) anyWork() string {
	if keys := sortedKeys(a.timed); len(keys) > 0 {
		return keys[0] + " is waiting"
	}
	for _, topic := range sortedKeys(a.heads) {
		if a.pending[topic] || a.unfinished(topic) {
			return fmt.Sprintf("%s has unfinished messages or an unfinished seal", topic)
		}
	}
	return ""
}

// postponeScan keeps a complete scan from coming due.
func (a *activities) postponeScan() {
	w := a.w
	stored, ok := w.model.stored(scanKey()).(*record.Progress)
	if !ok || !strings.Contains(stored.After, `"complete":true`) {
		return
	}
	later := *stored
	later.Again = w.clients.now().Add(30 * time.Minute)
	if _, err := w.rawMeta.Apply(w.background(), meta.Put{Record: &later, Version: meta.NewVersion(w.ids.ids())}); err != nil {
		w.violation("errors", "postpone the scan: %v", err)
	}
}

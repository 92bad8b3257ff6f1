package delay

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// retryAfter is how long the periodic scan waits before it retries a topic that has failed.
const retryAfter = time.Second

// DueTracker remembers when each topic has something due, so that the periodic scan makes no store call while nothing
// is due, however many topics there are. It learns of the process's own writes from its Listener. Service.Rescan adds
// the entries that existed before, that other processes wrote, or that arrived after a write had ended with an unknown
// outcome.
//
// It is only an optimization: an entry that it misses waits for the next rescan or for a claim. It is safe for
// concurrent use.
//
// A due time is recorded after the entry is written, and removed before the index is read, so no interleaving loses an
// entry. At worst a scan promotes the entry before its time is recorded, and the next scan finds nothing.
type DueTracker struct {
	mu  sync.Mutex // guards what follows
	due map[queue.TopicID]queue.Millis
	// names has the name of each topic seen since the last rescan began. oldNames has those seen earlier, and is
	// dropped when that rescan succeeds. So deleted topics are eventually forgotten.
	names, oldNames map[queue.TopicID]string
	// subscriptions has the topics that may be quiet (quiet.go).
	subscriptions map[queue.TopicID]subscriptionList
}

// NewDueTracker returns an empty tracker. Pass it to Rescan before relying on it.
func NewDueTracker() *DueTracker {
	return &DueTracker{
		due: make(map[queue.TopicID]queue.Millis), names: make(map[queue.TopicID]string),
		subscriptions: make(map[queue.TopicID]subscriptionList),
	}
}

// Listener returns the listener that feeds the tracker. It must observe every write of the process.
func (t *DueTracker) Listener() meta.Listener {
	return meta.Listener{AfterWrite: func(w meta.Write) {
		if !w.MayHaveCommitted() {
			return
		}
		for op := range w.Ops() {
			t.observe(op, w)
		}
	}}
}

func (t *DueTracker) observe(op meta.Op, w meta.Write) {
	put, ok := op.(meta.Put)
	if !ok {
		return
	}
	switch r := put.Record.(type) {
	case *record.Delayed:
		t.noteDue(r.Topic, r.Visible)
	case *record.Topic:
		t.observeSubscriptions(r.ID, put, w)
		if r.Pending != "" {
			t.noteDue(r.ID, r.Modified.Add(takeOverAfter))
		}
	case *record.Name:
		if !r.IsLink() {
			t.noteName(r.Topic, r.Name)
		}
	}
}

// noteDue records that something in the topic becomes due at the given time. It ignores 0.
func (t *DueTracker) noteDue(topic queue.TopicID, at queue.Millis) {
	t.mu.Lock()
	defer t.mu.Unlock()
	at = earlier(t.due[topic], at)
	if at != 0 {
		t.due[topic] = at
	}
}

func (t *DueTracker) noteName(topic queue.TopicID, name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.names[topic] = name
}

// TakeDueTimes removes and returns the due times, for the tracker that continues after this one.
func (t *DueTracker) TakeDueTimes() map[queue.TopicID]queue.Millis {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer clear(t.due)
	return maps.Clone(t.due)
}

// AddDueTimes adds the result of another tracker's TakeDueTimes. A wrong time only causes a needless scan of its topic.
func (t *DueTracker) AddDueTimes(due map[queue.TopicID]queue.Millis) {
	for topic, at := range due {
		t.noteDue(topic, at)
	}
}

// Forget empties the tracker, which would only grow while nobody uses it. Pass it to Rescan before relying on it again.
func (t *DueTracker) Forget() {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.due)
	clear(t.names)
	clear(t.subscriptions)
	t.oldNames = nil
}

// ForgetNames drops the names of topics and subscriptions, which only a rescan would otherwise remove. PromoteDueByID
// does not need them.
func (t *DueTracker) ForgetNames() {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.names)
	clear(t.subscriptions)
	t.oldNames = nil
}

// beginRescan and endRescan enclose a rescan.
func (t *DueTracker) beginRescan() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.oldNames == nil {
		t.oldNames, t.names = t.names, make(map[queue.TopicID]string)
	}
}

func (t *DueTracker) endRescan() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.oldNames = nil
	maps.DeleteFunc(t.subscriptions, func(id queue.TopicID, _ subscriptionList) bool { return t.names[id] == "" })
}

// Topics returns the number of topics seen since the last rescan began.
func (t *DueTracker) Topics() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.names)
}

type dueTopic struct {
	topic queue.TopicID
	name  string // empty if the name is unknown
}

// takeDue removes and returns the topics that have something due at now.
func (t *DueTracker) takeDue(now queue.Millis) []dueTopic {
	t.mu.Lock()
	defer t.mu.Unlock()
	var out []dueTopic
	for topic, at := range t.due {
		if at > now {
			continue
		}
		name := t.names[topic]
		if name == "" {
			name = t.oldNames[topic]
		}
		delete(t.due, topic)
		out = append(out, dueTopic{topic, name})
	}
	return out
}

// PromoteDue is PromoteAll for the topics that are due according to the tracker. It makes no store call if there are
// none.
func (s *Service) PromoteDue(ctx context.Context, t *DueTracker) (promoted int, err error) {
	// The next rescan lists the topics whose names are unknown, if they still exist.
	return s.promoteTopics(ctx, t, slices.DeleteFunc(t.takeDue(s.Clock.Millis()), func(due dueTopic) bool { return due.name == "" }))
}

// PromoteDueByID is like PromoteDue, but does not depend on rescans: it reads a topic by ID if its name is unknown.
func (s *Service) PromoteDueByID(ctx context.Context, t *DueTracker) (promoted int, err error) {
	return s.promoteTopics(ctx, t, t.takeDue(s.Clock.Millis()))
}

func (s *Service) promoteTopics(ctx context.Context, t *DueTracker, topics []dueTopic) (promoted int, err error) {
	var errs []error
	now := s.Clock.Millis()
	for _, due := range topics {
		n, err := s.scanAndTrack(ctx, t, due.topic, due.name)
		promoted += n
		if err != nil {
			errs = append(errs, err)
			t.noteDue(due.topic, now.Add(retryAfter))
		}
	}
	return promoted, errors.Join(errs...)
}

// Rescan is like PromoteAll, and also records all topics and their next due times in the tracker.
func (s *Service) Rescan(ctx context.Context, t *DueTracker) (promoted int, err error) {
	t.beginRescan()
	filter := func(page []*record.Name) []*record.Name {
		for _, listed := range page {
			t.noteName(listed.Topic, listed.Name)
		}
		if !s.SkipQuiet {
			return page
		}
		quiet := s.quietTopics(ctx, t, page)
		return slices.DeleteFunc(page, func(listed *record.Name) bool { return quiet[listed.Topic] })
	}
	promoted, err = s.eachTopic(ctx, filter, func(id queue.TopicID, name string) (int, error) {
		n, err := s.scanAndTrack(ctx, t, id, name)
		if err != nil {
			t.noteDue(id, s.Clock.Millis().Add(retryAfter))
		}
		return n, err
	})
	if err == nil {
		t.endRescan()
	}
	return promoted, err
}

// scanAndTrack scans one topic and records its next due time.
func (s *Service) scanAndTrack(ctx context.Context, t *DueTracker, id queue.TopicID, name string) (int, error) {
	var scan Scan
	began := s.Clock.Millis()
	t.forgetSubscriptions(id)
	m, n, err := s.scanTopic(ctx, id, name, &scan)
	if s.SkipQuiet && m != nil && err == nil && scan.Next == 0 {
		s.rememberIfQuiet(t, m, began)
	}
	t.noteDue(id, scan.Next)
	return n, err
}

package trigger

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// minHeldBytes is the smallest share of Hooks.MaxHeldBytes that a hosted dispatcher gets. Smaller claims would spend most
// of their time on writing the cursor.
const minHeldBytes = 64 << 10

// host is what a fan-out dispatcher shares with the dispatchers that it runs for single subscribers. Safe for concurrent use.
type host struct {
	topic *pinnedTopic
	// heads wakes the hosted dispatchers after commits. The fan-out dispatcher must poll through it: see newHeadWatcher.
	heads *sharedHeads
	// run and stop are nil in a function. deadline is 0 if there is no time limit.
	run                 *runState
	stop                <-chan struct{}
	startedAt, deadline queue.Millis
	// canShare reports whether the host can serve a subscription that has caught up. Hosted dispatchers call it concurrently.
	canShare func(*record.Subscription) bool
	// running counts the calls of runHosted in progress.
	running atomic.Int64
	// retired makes the hosted dispatchers finish their calls and return, because another function continues.
	retired atomic.Bool
}

func (s *Service) newHost(topic *pinnedTopic, life lifetime, canShare func(*record.Subscription) bool) *host {
	return &host{
		topic: topic, heads: newSharedHeads(topic), canShare: canShare,
		run: life.run, stop: life.stop, startedAt: s.Clock.Millis(), deadline: life.deadline,
	}
}

// newHeadWatcher returns the fan-out dispatcher's watcher, whose polls also serve the hosted dispatchers.
func (h *host) newHeadWatcher(s *Service, markID string, linger time.Duration) *headWatcher {
	w := s.newHeadWatcher(markID, linger)
	w.read = h.heads.read
	return w
}

// runHosted runs the dispatcher of one subscription until it has no more work, or hands the subscription back (handback.go).
// It takes the trigger's lease, but writes no awake marks, sends no events and makes no final poll. So the host must compare
// the cursor with the heads afterwards.
//
// due is when there is work even without a commit, or 0. It equals h.deadline if no further call fits before the deadline, in
// which case the host should hand over. Errors are as for Dispatch.
func (s *Service) runHosted(ctx context.Context, e Event, h *host) (due queue.Millis, err error) {
	h.running.Add(1)
	defer h.running.Add(-1)
	topic := &topicView{pinned: h.topic, shared: true}
	return s.dispatchWith(ctx, e, topic, lifetime{run: h.run, stop: h.stop, deadline: h.deadline, host: h})
}

// share returns one hosted dispatcher's part of a memory limit.
func (h *host) share(bytes int64) int64 { return max(bytes/h.running.Load(), min(bytes, minHeldBytes)) }

// sharedHeads lets one read of a topic's heads serve a host and all of its dispatchers. They do not wait on the hub, because
// each ack or release of one would then wake all the others. Safe for concurrent use.
type sharedHeads struct {
	topic *pinnedTopic
	reads *readCoalescer

	mu sync.Mutex // guards the fields below
	// heads are the result of the read number lastRead, which began at readAt. begun counts the reads.
	heads           []*record.Head
	readAt          queue.Millis
	begun, lastRead uint64
	// changed is closed and replaced when a read finds a commit or other segments.
	changed chan struct{}
}

func newSharedHeads(topic *pinnedTopic) *sharedHeads {
	return &sharedHeads{topic: topic, reads: newReadCoalescer(), changed: make(chan struct{})}
}

// read is the host's headReader. It always reads the store.
func (s *sharedHeads) read(ctx context.Context, m *catalog.Map) ([]*record.Head, error) {
	began := s.topic.clock.Millis()
	s.mu.Lock()
	s.begun++
	number := s.begun
	s.mu.Unlock()
	heads, err := s.topic.Heads(ctx, m, m.Open)
	if err == nil {
		s.publish(heads, number, began)
	}
	return heads, err
}

func (s *sharedHeads) publish(heads []*record.Head, number uint64, began queue.Millis) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if number < s.lastRead {
		return
	}
	same := func(a, b *record.Head) bool {
		return a.Segment == b.Segment && a.Next == b.Next && a.Sealed == b.Sealed
	}
	if !slices.EqualFunc(s.heads, heads, same) {
		if slices.ContainsFunc(heads, func(h *record.Head) bool { return h.Sealed }) {
			s.topic.changes.Add(1) // so that one load finds the successors for all dispatchers
		}
		close(s.changed)
		s.changed = make(chan struct{})
	}
	s.heads, s.lastRead, s.readAt = heads, number, began
}

// recent is the headReader of hosted dispatchers. It reads the store only if the host is too busy to poll. The heads may be
// those of a newer map than the caller's.
func (s *sharedHeads) recent(ctx context.Context, m *catalog.Map) ([]*record.Head, error) {
	maxAge := 2 * max(maxPollInterval, time.Duration(len(m.Open))*pollIntervalPerHead)
	isRecent := func() bool {
		now := s.topic.clock.Millis()
		s.mu.Lock()
		defer s.mu.Unlock()
		return !elapsed(s.readAt, maxAge, now)
	}
	err := s.reads.do(ctx, isRecent, func(ctx context.Context) error {
		_, err := s.read(ctx, s.topic.lastMap())
		return err
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.heads, err
}

// nextChange returns a channel that is closed when a read finds that the heads have changed.
func (s *sharedHeads) nextChange() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed
}

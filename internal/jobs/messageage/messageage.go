// Package messageage is the use case that measures how long the oldest message has been waiting to be claimed,
// over all subscriptions of all topics: the metric for an alarm on consumers that fall behind.
//
// Vocabulary: a place is one subscription in one segment; it is settled if no message there waits, is in flight or is
// to be retried; a walk reads all places, topic by topic, in several runs if there are many; the activity marker is a
// record that says that messages were appended lately (ActivityListener).
//
// The cost of a run:
//   - Nothing was appended since the last walk, and all places are settled: one read, of the activity marker. The walk
//     reads idleLooks more places, so that messages without a marker (their writer died) are found in the end.
//   - Messages were appended: the walk reads maxLooks more places. A settled place whose head has not moved costs one
//     read, any other two, or three if its messages are in a page. A topic costs the two reads that open it, and counts
//     as a place.
//   - Places that are not settled are read in each run, the longest waiting first, at most maxLooks of them.
//
// So the age is exact, to a run, while there are no more than maxLooks topics and places together. With more, a
// place that falls behind is noticed within (places / maxLooks) runs, and is exact from then on.
//
// Invariants: nothing but the marker is written; what is kept between runs only saves reads, so any
// number of processes may run, and a new one walks once.
//
// Non-goals: counts of messages (internal/engine/consume has them, for one subscription), ages of messages in flight.
package messageage

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxLooks bounds the topics and places of one run's walk, and the places that are looked at again.
	maxLooks = 200
	// idleLooks is the bound for a walk while nothing was appended: a topic and a place.
	idleLooks = 2
	// maxKnown bounds the places that are kept between runs; the others are read again.
	maxKnown = 20_000
)

// Topics finds topics; *topics.Service is one.
type Topics interface {
	List(ctx context.Context, prefix, cursor string, limit int) ([]*record.Name, string, error)
	Open(ctx context.Context, name string) (*topics.Map, error)
}

// Backlogs reads places; *consume.Service is one.
type Backlogs interface {
	Backlog(ctx context.Context, m *topics.Map, sub *record.Subscription, seg *record.Segment, settled queue.Offset) (consume.Backlog, error)
}

// Deps are what a Service stands on. Topics, Backlogs and Clock are required.
type Deps struct {
	Topics   Topics
	Backlogs Backlogs
	Clock    queue.Clock
	// Meta is where the activity marker is read. Nil is for a process whose reads cost nothing: each run then
	// walks as if messages had been appended.
	Meta meta.Store
}

// Report is what a run found.
type Report struct {
	// Oldest is for how long the oldest message that may be claimed, and is not, has been visible;
	// 0 if there is none.
	Oldest time.Duration
	// BySubscription is Oldest for each subscription that has such messages, by TOPIC/SUBSCRIPTION.
	BySubscription map[string]time.Duration
	// Waiting is how many places have such messages, and Looks how many the run read.
	Waiting, Reads int
}

// Service measures. Safe for concurrent use; runs of one Service wait for each other.
type Service struct {
	Deps
	// last is nil unless the last run has read the activity marker.
	last atomic.Pointer[activity]

	mu    sync.Mutex // guards what follows, for a whole run
	known map[place]*state
	walk  walk
	// runs counts the runs.
	runs uint64
}

// place is a subscription in a segment. A seek gives the subscription another id.
type place struct {
	sub queue.SubscriptionID
	seg queue.SegmentID
}

// state is what was last read of a place.
type state struct {
	topic, sub string
	// open: not settled. Otherwise settled is the segment's end.
	open    bool
	settled queue.Offset
	// ended: the segment is sealed and settled.
	ended bool
	// oldest is when the oldest waiting message became visible; 0 if none waits.
	oldest queue.Millis
	// looked is the run that read it.
	looked uint64
}

// New makes a Service.
func New(d Deps) *Service {
	return &Service{Deps: d, known: make(map[place]*state)}
}

// Measure makes one run. If a place cannot be read the error says so, and the report has what was last known of that
// place. If ctx ends, the run ends early with what it has.
func (s *Service) Measure(ctx context.Context) (Report, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.runs++
	r := &run{
		Service: s, opened: make(map[string]*topics.Map), counted: make(map[string]bool), seen: make(map[place]bool),
	}
	now := s.Clock.Millis()
	looks, seen, err := s.looks(ctx, now)
	r.note(err)
	r.again(ctx)
	r.goOn(ctx, looks, now)
	report := Report{Reads: len(r.seen), BySubscription: make(map[string]time.Duration)}
	now = s.Clock.Millis()
	for p, st := range s.known {
		if seen != nil && st.open {
			seen.open[p.sub] = true
		}
		if st.oldest != 0 {
			report.Waiting++
			age, name := now.Sub(st.oldest), st.topic+"/"+st.sub
			report.Oldest, report.BySubscription[name] = max(report.Oldest, age), max(report.BySubscription[name], age)
		}
	}
	s.last.Store(seen)
	return report, r.err()
}

// looks is how many places the walk may read in this run, by the activity marker if that was read.
func (s *Service) looks(ctx context.Context, now queue.Millis) (int, *activity, error) {
	if s.Meta == nil || s.walk.ended == 0 {
		return maxLooks, nil, nil
	}
	at, err := lastActivity(ctx, s.Meta)
	if err != nil {
		return maxLooks, nil, err
	}
	seen := &activity{marker: at, read: now, open: make(map[queue.SubscriptionID]bool)}
	if seen.after(s.walk.ended) { // perhaps when the walk had passed their place
		return maxLooks, seen, nil
	}
	return idleLooks, seen, nil
}

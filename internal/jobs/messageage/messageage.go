// Package messageage measures how long the oldest message has been waiting to be claimed, over all subscriptions of all
// topics. That is the metric for an alarm on consumers that fall behind.
//
// It tracks one backlog per subscription and segment. A backlog is settled if none of its messages is waiting, in
// flight or due for a retry. A scan reads all backlogs, topic by topic, and takes several runs if there are many.
// Producers write an activity marker (ActivityListener), which shows whether anything was appended recently.
//
// The cost of a run:
//   - If nothing was appended since the last scan and all backlogs are settled, a run reads the activity marker. It
//     also advances the scan by idleReads, so that messages whose writer could not write the marker are found
//     eventually.
//   - If messages were appended, a run advances the scan by maxReads. A settled backlog whose head has not moved costs
//     one read. Any other backlog costs two, or three if its messages are in a page. Opening a topic costs up to two reads
//     and counts as one backlog.
//   - Every run reads up to maxReads unsettled backlogs, the longest waiting first.
//
// So the age is exact, as of the last run, while topics and backlogs together number at most maxReads. With more, a
// backlog that falls behind is noticed within (backlogs / maxReads) runs, and is exact from then on. A server
// whose reads are free narrows such a scan to the topics in which the overview has seen a backlog (Deps.Backlogged).
//
// Nothing but the marker is written. The state that is kept between runs only saves reads, so any number of processes
// may measure, and a new one starts with a full scan.
//
// The package does not count messages (package consume does, for one subscription), and ignores the age of messages in
// flight.
package messageage

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/backlog"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxReads bounds the topics and backlogs by which one run advances the scan. It separately bounds the unsettled
	// backlogs that a run reads again.
	maxReads = 200
	// idleReads is the bound for the scan while nothing is appended: one topic and one backlog.
	idleReads = 2
	// maxKnown bounds the backlogs that are remembered between runs. Forgotten ones are read again.
	maxKnown = 20_000
)

// Topics finds topics. *topics.Service implements it.
type Topics interface {
	List(ctx context.Context, prefix, cursor string, limit int) ([]*record.Name, string, error)
	Open(ctx context.Context, name string) (*topics.Map, error)
}

// Backlogs reads the backlog of a subscription in a segment. *backlog.Service implements it.
type Backlogs interface {
	Backlog(ctx context.Context, m *topics.Map, sub *record.Subscription, seg *record.Segment,
		settled queue.Offset) (backlog.Backlog, error)
}

// Deps are the dependencies of a Service. Topics, Backlogs and Clock are required.
type Deps struct {
	Topics   Topics
	Backlogs Backlogs
	Clock    queue.Clock
	// Meta is the store from which the activity marker is read. Leave it nil if reads are free: every run then scans as
	// if messages had been appended.
	Meta meta.Store
	// Backlogged, if not nil, returns the sorted names of the topics that may have unfinished messages, and the number of
	// all topics, or 0 if it cannot tell. If one run cannot scan them all, the scan covers only the named ones. It is
	// ignored with Meta, because the marker proves nothing without a complete scan.
	Backlogged func() (names []string, total int)
}

// Report is the result of a run.
type Report struct {
	// Oldest is how long the oldest claimable message has been visible, or 0 if there is none.
	Oldest time.Duration
	// BySubscription is Oldest for each subscription that has claimable messages. The key is TOPIC/SUBSCRIPTION.
	BySubscription map[string]time.Duration
	// States has every subscription that a run has reached. Some may have been deleted since.
	States map[Subscription]State
	// Waiting is the number of backlogs with claimable messages, and Reads the number of backlogs that the run read.
	Waiting, Reads int
	// SettledAt is when the last complete scan began, if that scan read every backlog and all are settled. Otherwise it
	// is 0.
	SettledAt queue.Millis
	// ScannedAt is like SettledAt, but is also set if some backlogs are not settled.
	ScannedAt queue.Millis
}

// State summarizes the backlogs of a subscription. Two States differ if a run between them has seen messages arrive, get
// claimed or leave, or has seen new settings.
type State struct {
	// Unsettled is set if there are unfinished messages, including those in flight or due for a retry.
	Unsettled bool
	// changed is the number of the last run that saw a change.
	changed uint64
}

// Subscription names a subscription.
type Subscription struct{ Topic, Name string }

// Service measures message age. It is safe for concurrent use, and serializes its runs.
type Service struct {
	Deps
	// last is nil unless the last run read the activity marker.
	last atomic.Pointer[activity]

	mu    sync.Mutex // guards the fields below, and is held for a whole run
	known map[backlogKey]*backlogState
	scan  scanPosition
	// lastGap is when a run last failed to read a backlog, or forgot an unsettled one.
	lastGap queue.Millis
	// runs counts the runs.
	runs uint64
}

// backlogKey identifies the backlog of a subscription in a segment. A seek gives the subscription a new ID.
type backlogKey struct {
	sub queue.SubscriptionID
	seg queue.SegmentID
}

// backlogState is the result of the last read of a backlog.
type backlogState struct {
	topic, sub string
	// open is set if the backlog is not settled. Otherwise settled is the end of the segment.
	open    bool
	settled queue.Offset
	// ended is set if the segment is sealed and the backlog is settled.
	ended bool
	// oldest is when the oldest waiting message became visible, or 0 if none is waiting.
	oldest queue.Millis
	// lastRun is the number of the run that last read the backlog.
	lastRun uint64
	// seen is what that run read, and changed is the number of the first run that read the same.
	seen    observation
	changed uint64
}

// observation is a backlog, and the time at which its topic or its subscription was last modified.
type observation struct {
	backlog.Backlog
	modified queue.Millis
}

// New returns a Service.
func New(d Deps) *Service {
	return &Service{Deps: d, known: make(map[backlogKey]*backlogState)}
}

// Measure performs one run. If a backlog cannot be read, it returns an error together with a report that has the last
// known state of that backlog. If ctx ends, it returns early with what it has.
func (s *Service) Measure(ctx context.Context) (Report, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.runs++
	r := &run{
		Service: s, opened: make(map[string]*topics.Map), counted: make(map[string]bool), seen: make(map[backlogKey]bool),
	}
	now := s.Clock.Millis()
	budget, seen, err := s.readBudget(ctx, now)
	r.addError(err)
	r.rereadUnsettled(ctx)
	r.advanceScan(ctx, budget, now)
	now = s.Clock.Millis()
	report := s.ages(now)
	report.Reads, report.States = len(r.seen), make(map[Subscription]State)
	if r.incomplete || r.err() != nil || ctx.Err() != nil {
		s.lastGap = now
	}
	if s.scan.lastComplete > s.lastGap {
		report.SettledAt, report.ScannedAt = s.scan.lastComplete, s.scan.lastComplete
	}
	for key, st := range s.known {
		name := Subscription{st.topic, st.sub}
		state := report.States[name]
		report.States[name] = State{Unsettled: state.Unsettled || st.open, changed: max(state.changed, st.changed)}
		if st.open {
			report.SettledAt = 0
		}
		if seen != nil && st.open {
			seen.open[key.sub] = true
		}
	}
	s.last.Store(seen)
	return report, r.err()
}

// Ages returns the ages that the messages which the last run found waiting have by now. It makes no store call, and sets
// only Oldest, BySubscription and Waiting.
func (s *Service) Ages() Report {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ages(s.Clock.Millis())
}

func (s *Service) ages(now queue.Millis) Report {
	report := Report{BySubscription: make(map[string]time.Duration)}
	for _, st := range s.known {
		if st.oldest != 0 {
			report.Waiting++
			age, name := now.Sub(st.oldest), st.topic+"/"+st.sub
			report.Oldest, report.BySubscription[name] = max(report.Oldest, age), max(report.BySubscription[name], age)
		}
	}
	return report
}

// AnyClaimed reports whether a claim has taken messages from an unsettled backlog since a run last read it. Claims do not
// write the activity marker. It reads the cursor of each such backlog, and needs Deps.Meta.
func (s *Service) AnyClaimed(ctx context.Context) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, st := range s.known {
		if !st.open {
			continue
		}
		cur, _, err := meta.Fetch[*record.Cursor](ctx, s.Meta, record.CursorKey(key.sub, key.seg))
		switch {
		case queue.Is(err, queue.KindNotFound): // nothing was ever claimed
		case err != nil:
			return false, err
		case cur.LastClaim != st.seen.LastClaim:
			return true, nil
		}
	}
	return false, nil
}

// Rescan makes the next runs read every backlog, whatever the activity marker says.
func (s *Service) Rescan() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.scan = scanPosition{}
}

// readBudget returns the number of backlogs by which this run may advance the scan, and the activity marker if it read
// that.
func (s *Service) readBudget(ctx context.Context, now queue.Millis) (int, *activity, error) {
	if s.Meta == nil || s.scan.lastComplete == 0 {
		return maxReads, nil, nil
	}
	marker, err := ReadMarker(ctx, s.Meta)
	if err != nil {
		return maxReads, nil, err
	}
	seen := &activity{marker: marker, read: now, open: make(map[queue.SubscriptionID]bool)}
	if seen.after(s.scan.lastComplete) { // possibly after the scan had passed their segment
		return maxReads, seen, nil
	}
	return idleReads, seen, nil
}

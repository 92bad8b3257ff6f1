package compact

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxWorkLimit is the page size to which the queries of the work index grow while its records are small.
	maxWorkLimit = 256
	// minGarbageTurn is the turn that all garbage records share. It is half of a run on Lambda.
	minGarbageTurn = 2 * time.Minute
	// listedRunBytes is roughly the size of a run in the compressed list of an intent record.
	listedRunBytes = 16
)

// runState is the state of one runOnce.
type runState struct {
	// behindAt is the time from which the run has lasted so long that it processes topics and intent records concurrently.
	// Until then it takes one at a time, to compete less with requests.
	behindAt queue.Millis
	// mergeUntil is the end of the turn that all merges share. It is 0 until the first of them begins.
	mergeUntil queue.Millis
	// garbageTime is how much of garbageTurn has been used.
	garbageTurn, garbageTime time.Duration
	// merged has the segments for which this run has attempted a merge. The value is false if the merge is incomplete.
	merged map[queue.SegmentID]bool
	// retained has the topics whose retention this run has applied. The value is not nil if the pass ran out of time.
	retained map[queue.TopicID]error
	// cleaned has the topics whose compaction by key this run has handled.
	cleaned map[queue.TopicID]bool
	pacer   pacer

	mu sync.Mutex // guards the fields below while records are processed concurrently
	// intentPending is set when an intent record has to wait for the next run. Processing it needs the object that
	// lists the dropped runs, and a later garbage record may release that very object, so all garbage waits too. A
	// damaged list may never become readable. It only holds back the garbage that names its object, which is noted in
	// listNeeded.
	intentPending bool
	listNeeded    map[string]bool
	report        Report
	// errs has the failures, and outOfTime is set if some work has stopped early.
	errs      []error
	outOfTime bool
}

func newRunState(began queue.Millis, garbageTurn time.Duration) *runState {
	return &runState{
		behindAt: began.Add(turnTime), garbageTurn: garbageTurn, merged: map[queue.SegmentID]bool{},
		retained: map[queue.TopicID]error{}, cleaned: map[queue.TopicID]bool{}, listNeeded: map[string]bool{},
	}
}

func (state *runState) addResult(r Report, err error) {
	state.mu.Lock()
	defer state.mu.Unlock()
	state.report.add(r)
	state.outOfTime = state.outOfTime || errors.Is(err, errOutOfTime)
	if failure := ignoreOutOfTime(err); failure != nil {
		state.errs = append(state.errs, failure)
	}
}

// retainOnce calls pass, unless this run has applied the topic's retention. Only a pass that has failed is repeated.
func (state *runState) retainOnce(id queue.TopicID, pass func() (Report, error)) (Report, error) {
	if err, applied := state.retained[id]; applied {
		return Report{}, err
	}
	report, err := pass()
	if ignoreOutOfTime(err) == nil {
		state.retained[id] = err
	}
	return report, err
}

// mustWait reports whether g must be left for the next run.
func (state *runState) mustWait(g garbageItem) bool {
	state.mu.Lock()
	defer state.mu.Unlock()
	return state.intentPending || slices.ContainsFunc(g.Runs, func(r record.Run) bool { return state.listNeeded[r.Object] })
}

// intentFailed holds back the garbage that may depend on an intent record that has failed or was skipped.
// It returns the error to report.
func (state *runState) intentFailed(intent *record.PageMove, err error) error {
	state.mu.Lock()
	defer state.mu.Unlock()
	if queue.Is(err, queue.KindCorrupt) {
		state.listNeeded[intent.Object] = true
		return err
	}
	state.intentPending = true
	return ignoreConditionFailed(err)
}

// Run processes the work that is due, until none is left or the deadline of ctx is near. The next run continues from
// there. Run does not stop at a failure, and returns all errors joined.
func (s *Service) Run(ctx context.Context) (Report, error) {
	report, err := s.runTurns(ctx)
	return report, ignoreOutOfTime(err)
}

// runTurns calls runOnce until no work stops early. Its error includes errOutOfTime if some work is left.
func (s *Service) runTurns(ctx context.Context) (total Report, err error) {
	began := s.Clock.Millis()
	for now, garbageTurn := began, minGarbageTurn; ; {
		state := newRunState(began, garbageTurn)
		state.addResult(Report{}, s.runOnce(ctx, s.horizon(now), state))
		total.add(state.report)
		err = errors.Join(err, errors.Join(state.errs...))
		end := s.Clock.Millis()
		if !state.outOfTime {
			return total, err
		}
		if checkTime(ctx) != nil || err != nil && end.Sub(began) >= maxErrorDelay {
			return total, errors.Join(err, errOutOfTime)
		}
		// The other work creates garbage, so it must not get more time than the garbage does.
		now, garbageTurn = end, max(minGarbageTurn, end.Sub(now)-state.garbageTime)
	}
}

// runOnce gives each record that is due one turn, and adds its result to state.
func (s *Service) runOnce(ctx context.Context, due queue.Millis, state *runState) error {
	q := meta.Range{PK: record.WorkPK(0), To: record.WorkSK(due+1, ""), Limit: workLimit, IncludeDamaged: true}
	for {
		page, err := s.Meta.Query(ctx, q)
		if err != nil || len(page.Items) == 0 {
			return err
		}
		s.processPage(ctx, page.Items, state)
		if !page.More {
			return nil
		}
		if err := checkTime(ctx); err != nil {
			return err
		}
		size := 1
		for _, item := range page.Items {
			size += item.Size
		}
		q.From = meta.After(page.Items[len(page.Items)-1].Record.Key().SK)
		q.Limit = min(max(len(page.Items)*maxScanBytes/size, workLimit), maxWorkLimit)
	}
}

// processPage processes records of the work index by kind. Merges and garbage come first, because their turns end.
func (s *Service) processPage(ctx context.Context, items []meta.Item, state *runState) {
	var garbage []garbageItem
	var topics []queue.TopicID
	byTopic := make(map[queue.TopicID][]meta.Item)
	addToTopic := func(id queue.TopicID, item meta.Item) {
		if byTopic[id] == nil {
			topics = append(topics, id)
		}
		byTopic[id] = append(byTopic[id], item)
	}
	for _, item := range items {
		switch r := item.Record.(type) {
		case *record.Work:
			if earlier := byTopic[r.Topic]; len(earlier) > 0 { // a merge may have to wait for a retention pass
				s.processTopic(ctx, earlier, state)
				byTopic[r.Topic] = earlier[:0]
			}
			state.addResult(s.processSegment(ctx, r, state))
		case *record.Garbage:
			garbage = append(garbage, garbageItem{r, item.Version})
		case *record.RetentionWork:
			addToTopic(r.Topic, item)
		case *record.Removal:
			addToTopic(r.Topic, item)
		case *meta.Damaged: // whatever it would have released is kept, and package damage reports it
		default:
			state.addResult(Report{}, &queue.Error{
				Op: "compact", Subject: r.Key().String(), Kind: queue.KindCorrupt, Message: "unexpected kind of record in the work index",
			})
		}
	}
	s.processGarbage(ctx, garbage, state)
	s.processTopics(ctx, topics, byTopic, state)
}

// processTopics calls processTopic for each topic, concurrently once the run is behind.
func (s *Service) processTopics(ctx context.Context, topics []queue.TopicID, byTopic map[queue.TopicID][]meta.Item, state *runState) {
	var passes, removals errgroup.Group
	passes.SetLimit(maxConcurrency)
	removals.SetLimit(maxPaidWrites) // unlike a retention pass, a removal holds no bodies in memory
	for _, id := range topics {
		if err := checkTime(ctx); err != nil {
			state.addResult(Report{}, err)
			break
		}
		s.pace(ctx, &state.pacer)
		if !s.hasPassed(state.behindAt) {
			s.processTopic(ctx, byTopic[id], state)
			continue
		}
		group := &passes
		if s.PaidCalls && slices.ContainsFunc(byTopic[id], removesTopic) {
			group = &removals
		}
		group.Go(func() error {
			s.processTopic(ctx, byTopic[id], state)
			return nil
		})
	}
	_, _ = passes.Wait(), removals.Wait() // state has the errors
}

func removesTopic(item meta.Item) bool {
	r, ok := item.Record.(*record.Removal)
	return ok && r.Subscription == ""
}

// processTopic processes the retention work and the removals of one topic, which would conflict if they ran concurrently.
func (s *Service) processTopic(ctx context.Context, items []meta.Item, state *runState) {
	for _, item := range items {
		if err := checkTime(ctx); err != nil {
			state.addResult(Report{}, err)
			return
		}
		switch r := item.Record.(type) {
		case *record.RetentionWork:
			state.addResult(s.newRetentionPass().execute(ctx, r.Topic, r))
		case *record.Removal:
			n, err := s.newRemovalPass(r, item.Version).execute(ctx)
			state.addResult(Report{Removed: n}, err)
		}
	}
}

// processGarbage collects garbage records in batches of about maxRuns runs, until their turn is over. From then on the
// run collects none, so it cannot reach one that depends on an intent record that it has skipped.
func (s *Service) processGarbage(ctx context.Context, garbage []garbageItem, state *runState) {
	for len(garbage) > 0 {
		if checkTime(ctx) != nil || state.garbageTime >= state.garbageTurn {
			state.addResult(Report{}, errOutOfTime)
			return
		}
		var intents, lists []garbageItem
		for runs := 0; len(garbage) > 0 && runs < maxRuns; garbage = garbage[1:] {
			if g := garbage[0]; g.PageMove() != nil {
				intents, runs = append(intents, g), runs+int(g.PageMove().Len/listedRunBytes)
			} else {
				lists, runs = append(lists, g), runs+len(g.Runs)
			}
		}
		began := s.Clock.Millis()
		s.processIntents(ctx, intents, state)
		s.processLists(ctx, slices.DeleteFunc(lists, state.mustWait), state)
		state.garbageTime += s.Clock.Millis().Sub(began)
	}
}

// processIntents collects intent records. collectEarlierIntents orders those that depend on each other.
func (s *Service) processIntents(ctx context.Context, intents []garbageItem, state *runState) {
	limit := 1
	if s.hasPassed(state.behindAt) {
		limit = maxConcurrency
	}
	parallel.ForAtMost(limit, len(intents), func(i int) {
		if state.mustWait(intents[i]) {
			return
		}
		n, err := 0, checkTime(ctx)
		if err == nil {
			n, err = s.collectIntent(ctx, intents[i].Garbage)
		}
		if err != nil {
			err = state.intentFailed(intents[i].PageMove(), err)
		}
		state.addResult(Report{Deleted: n}, err)
	})
}

// processLists collects garbage records together. If that fails, it collects each by itself, so that an object that always
// fails holds back only its own record.
func (s *Service) processLists(ctx context.Context, lists []garbageItem, state *runState) {
	n, err := s.collectGarbage(ctx, lists)
	state.addResult(Report{Deleted: n}, err)
	if err == nil || len(lists) == 1 || queue.Is(err, queue.KindThrottled) {
		return
	}
	until := s.Clock.Millis().Add(turnTime)
	for i := 0; i < len(lists) && checkTime(ctx) == nil && !s.hasPassed(until); i++ { // the failure above is reported for the rest
		s.processLists(ctx, lists[i:i+1], state)
	}
}

package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The starvation workload never drains. Some messages always fail, and are due again before the workers have got through them, while a
// producer keeps new messages waiting. The queue model checks each write, and starvation_model.go checks that no message waits too long.

const (
	starvationWorkload = "starvation"
	// starvationSteps gives a run some hundred responses. It continues while a message of that time is still waiting.
	starvationSteps = 8000
	// The workers together handle one message in handlerTime, so they cannot get through poisonMessages within failureDelay.
	handlerTime    = 100 * time.Millisecond
	failureDelay   = queue.MinVisibilityTimeout
	poisonMessages = 24
	// responseBytes is the byte limit of a response in the runs with large bodies.
	responseBytes = 2000
	// responsesPerEvent is the number of responses between two splits, merges or drops.
	responsesPerEvent = 40
)

// deliveryRule is the kind of subscription and claims in a run.
type deliveryRule string

const (
	plainRule      deliveryRule = "no rule"
	orderedRule    deliveryRule = "ordering"
	fifoRule       deliveryRule = "FIFO claims"
	fairRule       deliveryRule = "fairness"
	keyLimitRule   deliveryRule = "a limit per key"
	rateRule       deliveryRule = "a rate limit"
	ratePerKeyRule deliveryRule = "a rate limit per key"
)

func deliveryRules() []deliveryRule {
	return []deliveryRule{plainRule, orderedRule, fifoRule, fairRule, keyLimitRule, rateRule, ratePerKeyRule}
}

// cursorLayout is the layout that a run's settings lead to.
type cursorLayout uint8

const (
	oneRecordLayout cursorLayout = iota
	// leafLayout means chains if the subscription tracks keys.
	leafLayout
	// distributedLayout means leaves that many functions compete for, if the rule allows no distribution.
	distributedLayout

	cursorLayouts
)

// starvationRule and starvationLayout make any 21 consecutive seeds cover all combinations.
func (w *world) starvationRule() deliveryRule {
	return deliveryRules()[w.opts.Seed%uint64(len(deliveryRules()))]
}

func (w *world) starvationLayout() cursorLayout {
	return cursorLayout(w.opts.Seed % uint64(cursorLayouts))
}

// drawStarvationProfile leaves out the long pauses in which workers would idle, and makes faults rare enough for them to stay busy.
func (w *world) drawStarvationProfile(s *profile) {
	s.maxOps, s.serveChance = competingInstances+4, 96+w.rng.IntN(4)
	s.processFaults /= 8
	s.faults[none] *= 10
	s.longPauses, s.veryLongPauses = 0, false
	s.bursts, s.oneSegment, s.retention, s.producers, s.keyed = false, false, false, 0, false
	s.paidRequests = w.rng.IntN(3) == 0
	switch w.starvationLayout() {
	case oneRecordLayout:
		s.cursorBytes = 64 << 10
	case leafLayout:
		s.cursorBytes = []int{0, 40, 200}[w.rng.IntN(3)]
	default:
		s.cursorBytes = []int{60, 200}[w.rng.IntN(2)]
		s.paidRequests, s.cacheWrites, s.commitInterval = true, false, 0
	}
}

// failureMode is what a worker does with a message that has failed.
type failureMode string

const (
	failsByExpiry     failureMode = "an expired claim"
	failsByRelease    failureMode = "a release"
	failsByUncounted  failureMode = "an uncounted release"
	failsByVisibility failureMode = "a visibility change"
)

// dropMode is how the messages that wait for a long retry delay are dropped.
type dropMode string

const (
	noDrops           dropMode = ""
	dropsByPurge      dropMode = "a purge"
	dropsByTruncation dropMode = "a truncation"
	dropsByTimeToLive dropMode = "a time to live"
	postponedLifetime          = 20 * time.Second
	postponedMessages          = 3
)

// taskKind says how the handler of a message behaves.
type taskKind uint8

const (
	healthyTask taskKind = iota
	// flakyTask fails once, and poisonTask always.
	flakyTask
	poisonTask
	// postponedTask is released with a delay that outlasts the run.
	postponedTask
)

// task is the handler's view of a message.
type task struct {
	kind   taskKind
	large  bool
	failed bool
}

// starvation is the state of the workload.
type starvation struct {
	*workload
	sub      *subSpec
	producer *producer
	workers  []*worker
	request  consume.ClaimRequest
	failure  failureMode
	// retryDelay is the delay of a release.
	retryDelay time.Duration
	drops      dropMode
	// backlog is how many new messages the producer keeps waiting, and keys the number of their keys.
	backlog, keys int
	// events are the splits, merges and drops that are still to come, and event is the op of the last one.
	events     []func() bool
	event      *op
	eventAfter int
	tasks      map[string]*task // by UID
	// postponedKeys holds the keys of the messages that workers have postponed.
	postponedKeys map[string]bool
	waits
}

func newStarvation(w *world) scenario {
	s := &starvation{
		workload: &workload{w: w}, backlog: 8, keys: 16, eventAfter: responsesPerEvent,
		tasks: make(map[string]*task), postponedKeys: make(map[string]bool), waits: newWaits(),
	}
	w.load = s.workload
	topic := &topicSpec{name: "t0", config: topics.Config{MinSegments: pick(s.workload, []int{1, 1, 1, 2})}}
	s.sub = &subSpec{topic: topic, name: "s0"}
	topic.subs, s.topics = []*subSpec{s.sub}, []*topicSpec{topic}
	s.producer = &producer{id: "p0", topic: topic, idempotency: bySequence, last: make(map[string]queue.MessageID)}
	s.drawSubscription()
	s.drawWorkers()
	s.drawEvents()
	w.logf("%s", s)
	return s
}

func (s *starvation) String() string {
	return fmt.Sprintf("%s (fair: %v), failures by %s, %d workers, %d messages and %d bytes per claim, cursors of %d bytes, DynamoDB: %v, drops by %q",
		s.w.starvationRule(), s.sub.config.Fair, s.failure, len(s.workers), s.request.MaxMessages, s.request.MaxBytes,
		s.w.profile.cursorBytes, s.w.profile.paidRequests, s.drops)
}

func (s *starvation) drawSubscription() {
	c, rng := &s.sub.config, s.w.rng
	switch s.w.starvationRule() {
	case orderedRule, fifoRule:
		c.Ordering, c.Fair = record.OrderingKey, rng.IntN(4) == 0
	case fairRule:
		c.Fair = true
	case keyLimitRule:
		c.MaxInFlightPerKey = 1 + rng.IntN(3)
	case rateRule:
		c.RateLimit = record.RateLimit{Deliveries: 6, Burst: 4, Period: time.Second}
	case ratePerKeyRule:
		c.RateLimitPerKey = record.RateLimit{Deliveries: 1, Burst: 2, Period: time.Second}
	}
	s.failure = pick(s.workload, []failureMode{failsByExpiry, failsByExpiry, failsByRelease, failsByRelease, failsByUncounted, failsByVisibility})
	if s.failure == failsByUncounted && s.w.starvationRule() == fifoRule {
		s.failure = failsByVisibility // SQS counts every receive
	}
	s.retryDelay = time.Duration(rng.IntN(2)) * failureDelay
	c.VisibilityTimeout, c.NoIsolation = 10*time.Second, rng.IntN(4) == 0
	if s.failure == failsByExpiry {
		c.VisibilityTimeout = failureDelay
	}
}

func (s *starvation) drawWorkers() {
	rng := s.w.rng
	s.request = consume.ClaimRequest{
		Topic: s.sub.topic.name, Subscription: s.sub.name, MaxMessages: pick(s.workload, []int{1, 1, 2, 5}), FIFO: s.w.claimsAsFIFO(s.sub.name),
	}
	workers := 1 + rng.IntN(3)
	if s.w.competes() { // a distribution needs a backlog of 64 messages, with different keys if they are ordered
		workers, s.backlog, s.keys = competingInstances, 70, 200
		s.request.MaxMessages = min(s.request.MaxMessages, 2)
	}
	if s.request.MaxMessages > 1 && rng.IntN(2) == 0 {
		s.request.MaxBytes = responseBytes
	}
	for range workers {
		s.workers = append(s.workers, &worker{})
	}
}

func (s *starvation) drawEvents() {
	s.drops = pick(s.workload, []dropMode{noDrops, dropsByPurge, dropsByTruncation, dropsByTimeToLive})
	changes := pick(s.workload, []int{0, 0, 1, 2})
	if changes > 0 {
		s.events = append(s.events, s.split)
	}
	if s.drops == dropsByPurge || s.drops == dropsByTruncation {
		s.events = append(s.events, s.dropPostponed)
	}
	if changes > 1 {
		s.events = append(s.events, s.merge)
	}
}

func (s *starvation) next() {
	switch {
	case s.w.opCount == 0:
		s.setUp()
	case s.beginEvent(), s.topUp(), s.beginWork(), s.w.serveOne():
	default:
		time.Sleep(handlerTime / 4)
	}
}

// setUp creates the topic and its subscription without faults.
func (s *starvation) setUp() {
	for _, i := range s.w.instances {
		s.w.resume(i)
	}
	s.w.healed.Store(true)
	defer s.w.healed.Store(false)
	s.await(s.createTopic(s.sub.topic))
	s.await(s.createSub(s.sub))
}

// beginEvent starts the next event when its time has come, and repeats it until it has succeeded.
func (s *starvation) beginEvent() bool {
	if s.event != nil && s.event.ended() {
		if s.event.ok() || !s.event.killed && !retryable(s.event.err) {
			s.events, s.eventAfter = s.events[1:], s.responses+responsesPerEvent
		}
		s.event = nil
	}
	if s.event != nil || len(s.events) == 0 || s.responses < s.eventAfter {
		return false
	}
	if !s.events[0]() {
		s.events = s.events[1:]
		return false
	}
	s.event = s.w.ops[len(s.w.ops)-1]
	return true
}

// dropPostponed purges the topic, or truncates it behind the postponed messages.
func (s *starvation) dropPostponed() bool {
	name := s.sub.topic.name
	if s.drops == dropsByPurge {
		return s.call("purge "+name, func(ctx context.Context, sys *system.System) error {
			_, _, err := sys.Delay.Purge(ctx, name)
			return err
		}, nil)
	}
	before := topics.Start{Kind: topics.StartCut, Cut: make(map[queue.SegmentID]queue.Offset)}
	for _, seg := range s.w.model.order {
		for off, msg := range s.w.model.logs[seg].msgs {
			if s.tasks[msg.uid].kind == postponedTask {
				before.Cut[seg] = queue.Offset(off + 1)
			}
		}
	}
	return s.call(fmt.Sprintf("truncate %s before %v", name, before.Cut), func(ctx context.Context, sys *system.System) error {
		_, err := sys.Topics.Truncate(ctx, name, before)
		return err
	}, nil)
}

// topUp repeats an unfinished produce call, or sends messages if the last response has left too few new or poison ones.
func (s *starvation) topUp() bool {
	p := s.producer
	if p.busy || p.call == nil && s.calls > 0 && s.latest == nil {
		return false
	}
	if p.call != nil && p.call.mayRetry() {
		return s.produceAs(p)
	}
	c := &produceCall{p: p, number: s.calls + 1, began: time.Now(), ids: make(map[int]queue.MessageID)}
	if s.calls == 0 && s.drops != noDrops {
		for i := range postponedMessages {
			s.addTask(c, postponedTask, fmt.Sprint("k", i))
		}
	}
	unfinished, fresh, poison := s.countLatest()
	s.addPoison(c, poisonMessages-poison)
	if fresh < s.backlog && unfinished < maxBacklog {
		s.addNewTasks(c)
	}
	s.latest, p.call = nil, nil
	if len(c.messages) == 0 {
		return false
	}
	s.calls, p.call = c.number, c
	s.register(c)
	return s.produceAs(p)
}

// countLatest counts the messages that were unfinished at the last response, those of them that were never delivered and had no poison
// message before them, and the poison messages.
func (s *starvation) countLatest() (unfinished, fresh, poison int) {
	if s.latest == nil {
		return 0, 0, 0
	}
	for _, messages := range s.latest.bySegment {
		for _, pm := range messages {
			unfinished++
			switch j := s.tasks[pm.msg.uid]; {
			case j.kind == poisonTask:
				poison++
			case !j.failed && pm.state.claim == nil && !strings.HasPrefix(pm.msg.key, poisonKeyPrefix):
				fresh++
			}
		}
	}
	return unfinished, fresh, poison
}

const poisonKeyPrefix = "p"

// addPoison adds poison messages with a key each. The messages between them scatter the failures, and some of those share a key with them.
func (s *starvation) addPoison(c *produceCall, n int) {
	for range n {
		key := fmt.Sprint(poisonKeyPrefix, len(s.tasks))
		s.addTask(c, poisonTask, key)
		if s.w.rng.IntN(4) > 0 {
			key = s.drawTaskKey()
		}
		s.addTask(c, pick(s.workload, []taskKind{healthyTask, healthyTask, flakyTask}), key)
	}
}

// addNewTasks adds messages that succeed at the first or second delivery. With fairness, they are sometimes a flood of one key.
func (s *starvation) addNewTasks(c *produceCall) {
	const floodMessages = 30
	if s.sub.config.Fair && s.w.rng.IntN(4) == 0 {
		for range floodMessages {
			s.addTask(c, healthyTask, "flood")
		}
	}
	for range max(8, s.backlog/3) {
		s.addTask(c, pick(s.workload, []taskKind{healthyTask, healthyTask, healthyTask, flakyTask}), s.drawTaskKey())
	}
}

func (s *starvation) drawTaskKey() string { return fmt.Sprint("k", s.w.rng.IntN(s.keys)) }

// addTask adds a message to a call. A large body takes between three quarters and five quarters of a response.
func (s *starvation) addTask(c *produceCall, kind taskKind, key string) {
	uid := fmt.Sprintf("m%d.%d", c.number, len(c.messages))
	j := &task{kind: kind, large: s.request.MaxBytes > 0 && s.w.rng.IntN(10) == 0}
	m := produce.Message{Key: []byte(key), Body: []byte(uid + "|")}
	if j.large {
		m.Body = slices.Concat(m.Body, make([]byte, responseBytes*3/4+s.w.rng.IntN(responseBytes/2)))
	}
	if kind == postponedTask && s.drops == dropsByTimeToLive {
		m.TTL = postponedLifetime
	}
	s.tasks[uid], c.messages = j, append(c.messages, m)
}

func (s *starvation) changed(all []change) { s.w.model.checkChanges(all) }

// drain only checks the stores. Every check for starvation has been made while the workers were busy.
func (s *starvation) drain() {
	s.w.checkNoneLost()
	s.w.fsck()
}

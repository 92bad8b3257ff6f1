package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
)

// workload generates client ops. Only the scheduler goroutine uses it.
type workload struct {
	w *world
	// topics are the topics that clients use, with the dead-letter topic last.
	topics    []*topicSpec
	producers []*producer
	// bursting are the producers of bursts. During a burst, pinned is the process that gets all requests.
	bursting []*producer
	pinned   *instance
	// large is nil unless the run has LargeGroups.
	large   *largeGroups
	claimed []*heldClaim
	// delayed holds the delayed messages whose IDs a client knows.
	delayed []*delayedMessage
	calls   int
	actions []action
	weights []int
	// cancels counts the cancellations that clients have requested, by message.
	cancels map[string]int
	// delayChanged holds the topics whose delay settings a client has updated.
	delayChanged map[string]bool
	// distributions is nil unless the run has Distributions.
	distributions *distributions
}

// topicSpec is the configuration with which clients create a topic.
type topicSpec struct {
	name   string
	config topics.Config
	subs   []*subSpec
}

type subSpec struct {
	topic  *topicSpec
	name   string
	config topics.SubscriptionConfig
	start  topics.Start
}

const deadLetterTopic = "dead"

func newWorkload(w *world) *workload {
	l := &workload{w: w, cancels: make(map[string]int), delayChanged: make(map[string]bool)}
	for i := range 1 + w.rng.IntN(3) {
		l.topics = append(l.topics, l.newTopic(fmt.Sprintf("t%d", i)))
	}
	if w.frequent(Rates) || w.opts.Workload == jobsWorkload {
		l.topics = l.topics[:1] // so that a subscription gets enough claims to reach its limits
	}
	if w.distributes() {
		l.setUpDistributions()
	}
	dead := &topicSpec{name: deadLetterTopic, config: topics.Config{MinSegments: 1 + w.rng.IntN(2)}}
	l.drawRetention(&dead.config)
	dead.subs = []*subSpec{l.newSub(dead, "s0")}
	l.topics = append(l.topics, dead)
	if w.profile.oneSegment {
		l.topics[0].config = topics.Config{MinSegments: 1}
	}
	for i := range 2 + w.rng.IntN(6) {
		p := &producer{id: fmt.Sprintf("p%d", i), topic: l.topics[w.rng.IntN(len(l.topics))], idempotency: idempotencyKind(w.rng.IntN(3))}
		if w.profile.oneSegment || w.distributes() {
			p.topic = l.topics[0]
		}
		if w.profile.producers > 0 {
			p.idempotency = bySequence
		}
		p.last = make(map[string]queue.MessageID)
		l.producers = append(l.producers, p)
	}
	if w.frequent(LongCalls) {
		l.setUpLongCalls()
	}
	if w.profile.bursts {
		l.addBurstProducers()
	}
	l.actions = actions
	if w.distributes() {
		l.actions = l.distributionActions()
	}
	if w.rec.enabled() {
		l.actions = slices.Concat(actions, recordedActions)
	}
	if w.frequent(Operators) {
		l.actions = slices.Concat(l.actions, operatorActions())
	}
	if w.frequent(Compression) {
		l.actions = slices.Concat(l.actions, compressionActions())
	}
	if w.frequent(LargeGroups) {
		l.addLargeGroupProducers()
		l.actions = slices.Concat(l.actions, largeGroupActions())
	}
	if w.frequent(Rates) {
		l.addRates()
	}
	if w.signals != nil {
		l.actions = slices.Concat(l.actions, signalActions())
	}
	l.weights = make([]int, len(l.actions))
	for i, a := range l.actions {
		l.weights[i] = a.weight
		if w.disabled(a.name) {
			l.weights[i] = 0
		}
		if w.profile.oneSegment && a.name == "produce" {
			l.weights[i] *= 6
		}
		if w.profile.veryLongPauses && a.name == "compact" {
			l.weights[i] *= 4
		}
		if w.profile.producers > 0 && a.name == "compact" {
			l.weights[i] *= 10
		}
		if a.name == "delete-topic" && w.opts.Seed%4 != 0 &&
			slices.ContainsFunc([]string{Operators, Compression, LargeGroups, Rates, Ownership, Cluster, Signals, Reverts, LongCalls, LongClaims}, w.frequent) {
			l.weights[i] = 0 // these themes need topics that live long enough to collect messages
		}
		if a.name == "update-topic" && w.peers != nil && w.opts.Seed%3 != 0 {
			l.weights[i] = 0 // nothing is forwarded for half an hour after a change of the config
		}
		if a.rare && w.rng.IntN(2) == 0 {
			l.weights[i] = 0
		}
		if w.profile.bursts && (a.name == "split" || a.name == "merge") && !w.disabled(a.name) {
			l.weights[i] = 3 * a.weight
		}
		if w.frequent(a.name) {
			l.weights[i] = l.weights[0] / 2 // half the weight of produce
		}
	}
	return l
}

func (l *workload) newTopic(name string) *topicSpec {
	rng := l.w.rng
	t := &topicSpec{name: name, config: topics.Config{MinSegments: []int{1, 1, 1, 2, 3, 8}[rng.IntN(6)], Delays: record.DelaysIgnored}}
	if rng.IntN(2) == 0 && !l.w.disabled("delayed topics") {
		t.config.DefaultDelay = time.Duration(1+rng.IntN(20)) * time.Second
		t.config.MaxDelay = time.Minute
		if t.config.DefaultDelay <= 6*time.Second {
			t.config.DefaultDelay, t.config.Delays = 0, record.DelaysAllowed
		}
	}
	if rng.IntN(4) == 0 {
		t.config.DefaultTTL = time.Duration(20+rng.IntN(100)) * time.Second
	}
	l.drawScaling(&t.config)
	l.drawRetention(&t.config)
	for i := range 1 + rng.IntN(3) {
		t.subs = append(t.subs, l.newSub(t, fmt.Sprintf("s%d", i)))
	}
	return t
}

func (l *workload) newSub(t *topicSpec, name string) *subSpec {
	rng := l.w.rng
	s := &subSpec{topic: t, name: name}
	s.config.VisibilityTimeout = time.Duration(1+rng.IntN(20)) * time.Second
	if t.name != deadLetterTopic && l.w.profile.keyed {
		s.config.Ordering = record.OrderingKey
	}
	if t.name != deadLetterTopic && rng.IntN(2) == 0 {
		s.config.MaxDeliveries, s.config.DeadLetterTopic = 1+rng.IntN(4), deadLetterTopic
	}
	if t.name != deadLetterTopic && l.w.opts.totals {
		s.config.CompletionTopic = deadLetterTopic // no topic is sealed, so it gets no announcement
	}
	if rng.IntN(3) == 0 {
		s.config.Backoff = []time.Duration{time.Duration(rng.IntN(3)) * time.Second, 5 * time.Second}
	}
	if rng.IntN(4) == 0 {
		s.config.MaxInFlight = 1 + rng.IntN(20)
	}
	if rng.IntN(4) == 0 {
		s.start = topics.Start{Kind: topics.StartLatest}
	}
	if l.w.frequent(Floods) {
		l.drawFloodSettings(&s.config)
	}
	if l.w.frequent(Rates) {
		l.drawRateSettings(&s.config)
	}
	if l.w.frequent(Operators) && rng.IntN(3) > 0 {
		s.config.Backoff = []time.Duration{5 * time.Minute} // so that messages wait long enough for an operator to retry them
	}
	return s
}

// action is a kind of op that clients start.
type action struct {
	name   string
	weight int
	// rare actions are disabled in half of the runs.
	rare  bool
	begin func(l *workload) bool
}

var actions = []action{
	{"produce", 60, false, (*workload).produce},
	{"claim", 40, false, (*workload).claim},
	{"settle", 50, false, (*workload).settleRandom},
	{"create-topic", 3, false, func(l *workload) bool { return l.createTopic(pick(l, l.topics)) }},
	{"create-subscription", 4, false, func(l *workload) bool { return l.createSub(pick(l, pick(l, l.topics).subs)) }},
	{"edit", 6, true, (*workload).edit},
	{"cancel", 4, true, (*workload).cancelDelayed},
	{"promote", 4, false, (*workload).promote},
	{"peek", 3, true, (*workload).peek},
	{"records", 6, false, (*workload).records},
	{"message", 4, false, (*workload).message},
	{"status", 2, true, (*workload).status},
	{"list", 2, true, (*workload).list},
	{"seek", 1, true, (*workload).seek},
	{"delete-subscription", 1, true, (*workload).deleteSub},
	{"delete-topic", 1, true, (*workload).deleteTopic},
	{"update-topic", 1, true, (*workload).updateTopic},
	{"sweep", 2, true, (*workload).sweep},
	{"compact", 5, false, (*workload).compact},
	{"split", 4, true, (*workload).split},
	{"merge", 4, true, (*workload).merge},
	{"lead", 8, false, (*workload).lead},
	{"rescale", 2, true, (*workload).rescale},
}

func pick[T any](l *workload, list []T) T { return list[l.w.rng.IntN(len(list))] }

// begin starts a random op. The first ops of a run create the topics and subscriptions.
func (l *workload) begin() {
	if s := l.w.scenario; s != nil {
		s.next()
		return
	}
	if s := l.w.streams; s != nil {
		s.next()
		return
	}
	if n := l.w.opCount; n < len(l.topics) {
		l.createTopic(l.topics[len(l.topics)-1-n])
		return
	}
	var subs []*subSpec
	for _, t := range l.topics {
		subs = append(subs, t.subs...)
	}
	if n := l.w.opCount - len(l.topics); n < len(subs) {
		l.createSub(subs[n])
		return
	}
	l.draw()
}

// draw starts a random action, chosen by weight.
func (l *workload) draw() {
	for range 10 {
		total := 0
		for _, n := range l.weights {
			total += n
		}
		x := l.w.rng.IntN(max(total, 1))
		for i, n := range l.weights {
			if x < n {
				if l.beginAction(l.actions[i]) {
					return
				}
				break
			}
			x -= n
		}
	}
}

func (l *workload) instance() *instance {
	if l.pinned != nil {
		return l.pinned
	}
	if l.distributions != nil || l.w.opts.Workload == starvationWorkload {
		return pick(l, l.w.responsiveInstances())
	}
	return pick(l, l.w.instances)
}

// call starts a client op on a random instance.
func (l *workload) call(what string, do func(context.Context, *system.System) error, then func(*op)) bool {
	inst := l.instance()
	l.w.begin(inst, what, func(ctx context.Context) error { return do(ctx, inst.system) }, then)
	return true
}

// await runs the scheduler until the op that was just started has ended, and checks that it succeeded.
func (l *workload) await(bool) {
	o := l.w.ops[len(l.w.ops)-1]
	l.w.runUntilIdle()
	if l.w.result.Finding == nil && o.err != nil {
		l.w.violation("drain", "%s fails although no faults are injected: %v", o.description, o.err)
	}
}

func (l *workload) createTopic(t *topicSpec) bool {
	return l.call("create-topic "+t.name, func(ctx context.Context, s *system.System) error {
		_, _, err := s.Topics.Create(ctx, t.name, t.config)
		return err
	}, nil)
}

func (l *workload) createSub(s *subSpec) bool {
	return l.reset("create-subscription", s, func(ctx context.Context, sys *system.System) (bool, error) {
		_, created, err := sys.Topics.CreateSubscription(ctx, s.topic.name, s.name, s.config, s.start)
		return created, err
	})
}

// reset starts and records an op that resets a subscription. do reports whether it changed anything.
func (l *workload) reset(what string, s *subSpec, do func(context.Context, *system.System) (changed bool, err error)) bool {
	changed := false
	recorded := l.w.rec.reset(s.topic.name, s.name)
	return l.call(what+" "+s.topic.name+"/"+s.name, func(ctx context.Context, sys *system.System) (err error) {
		changed, err = do(ctx, sys)
		return err
	}, func(o *op) { l.w.rec.endReset(o, recorded, changed) })
}

func (l *workload) deleteTopic() bool {
	t := pick(l, l.topics)
	return l.call("delete-topic "+t.name, func(ctx context.Context, s *system.System) error { return s.Topics.Delete(ctx, t.name) }, nil)
}

func (l *workload) updateTopic() bool {
	t := pick(l, l.topics)
	if t.name == deadLetterTopic || t.name == copiesTopic {
		return false
	}
	above, seconds := l.w.rng.IntN(2), 1+l.w.rng.IntN(10)
	delay := time.Duration(above*seconds) * time.Second
	patch := wire.TopicPatch{DefaultDelay: new(delay.Seconds())}
	if delays := []string{record.DelaysAllowed, record.DelaysIgnored}[seconds%2]; delay == 0 || delays == record.DelaysAllowed {
		patch.Delays = &delays
	}
	l.delayChanged[t.name] = true
	what := fmt.Sprintf("update-topic %s delay %s, allowed %v", t.name, delay, patch.Delays != nil && *patch.Delays == record.DelaysAllowed)
	return l.call(what, func(ctx context.Context, s *system.System) error {
		_, err := s.Topics.Update(ctx, t.name, patch)
		return err
	}, nil)
}

func (l *workload) deleteSub() bool {
	s := pick(l, pick(l, l.topics).subs)
	return l.reset("delete-subscription", s, func(ctx context.Context, sys *system.System) (bool, error) {
		return true, sys.Topics.DeleteSubscription(ctx, s.topic.name, s.name)
	})
}

func (l *workload) seek() bool { return l.seekSub(pick(l, pick(l, l.topics).subs)) }

func (l *workload) seekSub(s *subSpec) bool {
	start := topics.Start{Kind: topics.StartKind(l.w.rng.IntN(3))}
	if start.Kind == topics.StartTime {
		start.Time = l.w.clients.now().Add(-time.Duration(l.w.rng.IntN(60)) * time.Second)
	}
	return l.seekTo(s, start)
}

func (l *workload) seekTo(s *subSpec, start topics.Start) bool {
	return l.reset("seek", s, func(ctx context.Context, sys *system.System) (bool, error) {
		_, err := sys.Topics.Seek(ctx, s.topic.name, s.name, start)
		return true, err
	})
}

func (l *workload) status() bool {
	s := pick(l, pick(l, l.topics).subs)
	return l.call("status "+s.topic.name+"/"+s.name, func(ctx context.Context, sys *system.System) error {
		_, err := sys.Backlog.Status(ctx, s.topic.name, s.name)
		if err == nil {
			_, err = sys.Topics.Status(ctx, s.topic.name)
		}
		return err
	}, nil)
}

func (l *workload) promote() bool {
	n := 0
	return l.call("promote", func(ctx context.Context, s *system.System) (err error) {
		n, _, err = delaytest.PromoteAll(ctx, s.Delay)
		return err
	}, func(o *op) {
		if o.err == nil {
			o.summary = fmt.Sprintf("%d messages", n)
		}
	})
}

// sweep removes expired records as DynamoDB's TTL does: by the store's own clock, and with a delay.
func (l *workload) sweep() bool {
	n := l.w.rawMeta.Sweep(l.w.clients.now().Add(-time.Duration(l.w.rng.IntN(60)) * time.Second))
	l.w.logf("the store removes %d expired records", n)
	return true
}

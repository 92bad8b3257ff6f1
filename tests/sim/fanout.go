package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const fanOutWorkload = "fanout"

// fanOuts is the forward workload with more subscribers, which share cursor groups. Clients keep
// disturbing the subscribers, which then leave their groups and rejoin them.
type fanOuts struct {
	*forwards
	fanOutModel
	// active has the current disturbance of each subscriber, by name.
	active map[string]*disturbance
	// begun has the last disturbance of each cause and subscriber. The drain ends each again, because a request may have
	// failed or arrived late.
	begun []*disturbance
}

// clientCall is the body of an op.
type clientCall = func(context.Context, *system.System) error

// disturbance makes one subscriber leave its groups. end is nil if it ends by itself.
type disturbance struct {
	cause, subscriber string
	begin, end        clientCall
}

// The reasons for which a subscriber leaves a group.
const (
	causePause    = "pause"
	causeFence    = "fenced destination"
	causeFull     = "full destination"
	causeRate     = "rate limit"
	causeClaim    = "native claim"
	causeSeek     = "seek"
	causeDeletion = "deletion"
)

func leaveCauses() []string {
	return []string{causePause, causeFence, causeFull, causeRate, causeClaim, causeSeek, causeDeletion}
}

func newFanOuts(w *world) scenario {
	names, plain := []string{[]string{"plain", "delayed", "dedup", "delayed-dedup"}[w.rng.IntN(4)]}, 2+w.rng.IntN(3)
	wide := w.opts.Seed%profilePeriod == 4
	if wide {
		plain = meta.MaxTransactOps/2 + 4 // each append takes two ops
	}
	for i := range plain {
		names = append(names, fmt.Sprint("copy", i))
	}
	f := &fanOuts{forwards: newForwardSource(w), fanOutModel: newFanOutModel(), active: make(map[string]*disturbance)}
	f.addDestinations(names)
	w.profile.maxOps = 3 + w.rng.IntN(3) // one op dispatches for all subscribers
	f.addActions(
		action{name: "disturb", weight: 25, begin: func(*workload) bool { return f.disturb() }},
		action{name: "split", weight: 2, begin: func(l *workload) bool { return l.splitIn(f.source) }},
	)
	return f
}

// maxHeldBytes gives the dispatchers of some runs so little memory that even a few subscribers need several transactions.
func (w *world) maxHeldBytes() int64 {
	if w.opts.Workload == fanOutWorkload && w.opts.Seed%2 == 1 {
		return 24 << 10
	}
	return 0
}

func (f *fanOuts) next() {
	w := f.w
	if w.opCount == 0 {
		f.setUp()
		w.step = 1 // creating many subscribers would use up the steps of the run
		return
	}
	if w.rng.IntN(3) == 0 {
		// Otherwise a subscriber that has left its group would rarely catch up before the next crash or disturbance.
		f.favor(func(o *op) bool { return o.kind() == "dispatch" })
	}
	f.forwards.next()
}

// favor serves some requests of the selected ops ahead of all others, with the usual faults.
func (f *fanOuts) favor(selects func(*op) bool) {
	w := f.w
	selected := func(r *request) bool {
		return slices.ContainsFunc(w.ops, func(o *op) bool { return o.label == r.label && selects(o) })
	}
	for range w.rng.IntN(80) {
		if served := w.serveFirst(selected); !served {
			break
		}
		w.quiesce()
		switch n := w.rng.IntN(6); {
		case n < 2: // a late commit can take effect only before the dispatcher's next one
			w.deliverLate()
		case n == 2 && slices.ContainsFunc(w.requests(), func(r *request) bool { return r.groupStep && r.stage == sent }):
			f.overtakeByClaim()
			return
		}
	}
}

// overtakeByClaim lets a native consumer claim the messages of a shared commit that is still in flight.
func (f *fanOuts) overtakeByClaim() {
	label := opLabel(f.w.opCount + 1)
	f.start(f.newDisturbance(causeClaim, pick(f.workload, f.destinations).spec))
	for served := true; served; {
		served = f.w.serveFirst(func(r *request) bool { return r.label == label })
	}
}

// disturb ends a disturbance or begins one.
func (f *fanOuts) disturb() bool {
	name := pick(f.workload, f.destinations).name
	if f.w.rng.IntN(4) < len(f.active) {
		name = pick(f.workload, sortedKeys(f.active))
	}
	if d := f.active[name]; d != nil {
		delete(f.active, name)
		return f.end(d)
	}
	cause, to := pick(f.workload, leaveCauses()), f.destinationNamed(name)
	if (cause == causeSeek || cause == causeDeletion) && to.config.DedupWindow+to.config.DefaultDelay > 0 {
		return false // the model tells repeated messages apart by the cursor that their append advances
	}
	d := f.newDisturbance(cause, to.spec)
	if d.end != nil {
		f.active[name] = d
		f.begun = append(slices.DeleteFunc(f.begun, func(o *disturbance) bool { return o.cause == cause && o.subscriber == name }), d)
	}
	// Without a message, a destination cannot fail and a consumer has nothing to claim.
	first := opLabel(f.w.opCount + 1)
	f.sendToAll()
	f.w.quiesce()
	f.start(d)
	f.favor(func(o *op) bool { return o.label >= first })
	return true
}

func (f *fanOuts) start(d *disturbance) {
	f.call(fmt.Sprintf("disturb %s: %s", d.subscriber, d.cause), d.begin, nil)
}

func (f *fanOuts) end(d *disturbance) bool {
	return f.call(fmt.Sprintf("restore %s: %s", d.subscriber, d.cause), d.end, nil)
}

func errorOf[T any](_ T, err error) error { return err }

// toggle returns the calls that change a setting and restore it.
func toggle[T any](on, off T, set func(context.Context, *topics.Service, T) error) (begin, end clientCall) {
	return func(ctx context.Context, s *system.System) error { return set(ctx, s.Topics, on) },
		func(ctx context.Context, s *system.System) error { return set(ctx, s.Topics, off) }
}

func (f *fanOuts) newDisturbance(cause string, spec *subSpec) *disturbance {
	source, name := f.source.name, spec.name
	d := &disturbance{cause: cause, subscriber: name}
	start := pick(f.workload, []topics.Start{{}, {Kind: topics.StartLatest}, {Kind: topics.StartTime, Time: f.w.clients.now().Add(-5 * time.Second)}})
	switch cause {
	case causePause:
		d.begin, d.end = toggle(true, false, func(ctx context.Context, s *topics.Service, paused bool) error {
			return errorOf(s.PauseSubscription(ctx, source, name, paused))
		})
	case causeFence:
		d.begin, d.end = toggle("token", "", func(ctx context.Context, s *topics.Service, token string) error {
			return errorOf(s.Fence(ctx, name, token, nil))
		})
	case causeFull:
		d.begin, d.end = toggle(1, 0, func(ctx context.Context, s *topics.Service, limit int64) error {
			return errorOf(s.Update(ctx, name, wire.TopicPatch{MaxBacklogBytes: &limit}))
		})
	case causeRate:
		d.begin, d.end = toggle(&wire.RateLimit{Deliveries: 3, Period: 1}, &wire.RateLimit{}, func(ctx context.Context, s *topics.Service, limit *wire.RateLimit) error {
			return errorOf(s.UpdateSubscription(ctx, source, name, wire.SubscriptionConfig{RateLimit: limit}))
		})
	case causeClaim: // the claim expires, and the trigger gets its messages
		d.begin = func(ctx context.Context, s *system.System) error {
			return errorOf(s.Consume.Claim(ctx, consume.ClaimRequest{Topic: source, Subscription: name, MaxMessages: 2, Wait: 2 * time.Second}))
		}
	case causeSeek:
		d.begin = func(ctx context.Context, s *system.System) error {
			return errorOf(s.Topics.Seek(ctx, source, name, start))
		}
	case causeDeletion:
		d.begin = func(ctx context.Context, s *system.System) error {
			return s.Topics.DeleteSubscription(ctx, source, name)
		}
		addTrigger := f.drawTrigger(spec)
		d.end = func(ctx context.Context, s *system.System) error {
			if _, _, err := s.Topics.CreateSubscription(ctx, source, name, spec.config, start); err != nil && !queue.Is(err, queue.KindExists) {
				return err
			}
			return addTrigger(ctx, s)
		}
	}
	return d
}

// heal begins to end all disturbances when the faults stop. Otherwise the running dispatchers would probe a failing
// destination for the rest of their lifetimes.
func (f *fanOuts) heal() {
	for _, d := range f.begun {
		f.end(d)
		f.w.quiesce()
	}
}

// drain ends all disturbances, and checks that the subscribers catch up and rejoin.
func (f *fanOuts) drain() {
	if f.w.opCount == 0 {
		return
	}
	// A trigger needs a destination that accepts messages, and the last two need their subscriptions.
	for _, cause := range []string{causeFence, causeFull, causeDeletion, causePause, causeRate} {
		for _, d := range f.begun {
			if d.cause == cause && f.w.result.Finding == nil {
				f.await(f.end(d))
			}
		}
	}
	for _, step := range []func(){f.forwardRemaining, f.checkWakeUps, f.checkRejoined, f.checkStores} {
		if f.w.result.Finding == nil {
			step()
		}
	}
}

// checkWakeUps checks that no tick is needed without faults, even for a message that arrives while the dispatcher exits.
func (f *fanOuts) checkWakeUps() {
	for round := 0; round < 3 && f.w.result.Finding == nil; round++ {
		f.sendToAll()
		f.raceDispatchers(round, func() bool { return f.unforwarded() == "" }, f.sendToAll)
		if what := f.unforwarded(); what != "" {
			f.w.violation("asleep", "no dispatcher runs, but %s", what)
		}
	}
	f.w.promoteAll()
}

// sendToAll produces a message that passes every filter.
func (f *fanOuts) sendToAll() bool {
	m := f.drawMessage(f.source, 0, 0, false)
	m.Headers[kindHeader] = "0"
	return f.call("produce "+f.source.name, func(ctx context.Context, s *system.System) error {
		return errorOf(s.Produce.Produce(ctx, produce.Request{Topic: f.source.name, Messages: []produce.Message{m}}))
	}, nil)
}

// checkRejoined checks that all subscribers are in the group of the segment that got the last message.
func (f *fanOuts) checkRejoined() {
	segment := f.log[len(f.log)-1].id.Segment
	members := sortedKeys(memberOffsets(f.w.model.stored, segment))
	for _, d := range f.destinations {
		if !slices.Contains(members, d.sub.ID) {
			f.w.violation("fan-out: rejoin", "%s has caught up, but is not in the group of %s", d.name, segment)
		}
	}
}

package sim

import (
	"slices"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Signals is the element of Options.Often that lets long polls sleep on signals, which arrive late or are lost. It applies
// to the queue and failover workloads. The checks are in signals_model.go.
const Signals = "signals"

const (
	// maxHintDelay is how long a running process may keep a hint before it sends it.
	maxHintDelay = time.Second
	// maxTick is the longest time that passes at once in a quiet period.
	maxTick = 250 * time.Millisecond
	// kindHeartbeat is the kind of a hint that only the relays see.
	kindHeartbeat notify.Kind = '.'
)

// signals does for all instances what package pgnotify does for a real process. Only the scheduler goroutine uses it.
type signals struct {
	w         *world
	endpoints map[*instance]*endpoint
	polls     []*watchedPoll
	bug       signalBug
}

// endpoint is the relay of one instance.
type endpoint struct {
	*relay
	inst *instance

	// outbox is sent at sendAt. inbox holds the hints that the process has yet to handle.
	outbox []notify.Hint
	inbox  []receivedHint
	// peers and heardAt belong to the current period of listening. The checks use heardAt, because peers is under test.
	peers   notify.Peers
	heardAt map[*instance]time.Time

	sendAt, heartbeatAt, checkAt, connectAt time.Time
	exemptions
}

type receivedHint struct {
	notify.Hint
	from *instance
}

// newSignals returns nil unless the run has the theme.
func newSignals(w *world) *signals {
	if !w.frequent(Signals) || w.opts.Streams || w.opts.Workload != "" && w.database == nil {
		return nil
	}
	s := &signals{w: w, endpoints: make(map[*instance]*endpoint)}
	if m := w.opts.Mutation; m != nil {
		s.bug = m.signalBug
	}
	w.profile.maxOps += 3 // for the polls that sleep
	return s
}

// newRelay returns the relay of a new instance, or nil if the run has none.
func (w *world) newRelay(i *instance) notify.Relay {
	if w.database == nil && w.signals == nil {
		return nil
	}
	r := &relay{}
	if w.database != nil {
		w.database.relays[i] = r
	}
	if w.signals != nil {
		w.signals.endpoints[i] = &endpoint{relay: r, inst: i, exemptions: exemptions{unheardWriters: make(map[*instance]time.Time)}}
	}
	return r
}

// tick lets the relays of the running processes do what is due.
func (s *signals) tick() {
	for _, phase := range []func(*endpoint){s.connect, s.send, s.receive, s.checkPeers} {
		for _, i := range s.w.instances {
			switch e := s.endpoints[i]; {
			case i.frozen:
			case i.server != nil && i.server.state != serving:
				s.disconnect(e)
			default:
				phase(e)
			}
		}
	}
}

// others returns the endpoints of the other processes that use the same database server as e.
func (s *signals) others(e *endpoint) (all []*endpoint) {
	for _, i := range s.w.instances {
		if i != e.inst && i.server == e.inst.server {
			all = append(all, s.endpoints[i])
		}
	}
	return all
}

func (s *signals) connect(e *endpoint) {
	if e.listening || time.Now().Before(e.connectAt) {
		return
	}
	s.w.logf("i%d listens for notifications", e.inst.number)
	e.listening = true
	if s.bug.hidesReconnects && e.heardAt != nil {
		return
	}
	e.peers = notify.Peers{}
	e.peers.HeardSelf(time.Now()) // a new listener sends a heartbeat at once
	e.heardAt = make(map[*instance]time.Time)
	s.deliver(e, notify.Hint{Kind: notify.KindGap})
}

// disconnect breaks the listening connection for up to three seconds. The process still commits and sends.
func (s *signals) disconnect(e *endpoint) {
	if !e.listening || e.inst.frozen {
		return
	}
	s.w.logf("i%d stops listening", e.inst.number)
	e.listening = false
	e.connectAt = time.Now().Add(s.drawDuration(3 * time.Second))
	if !s.bug.hidesReconnects {
		s.deliver(e, notify.Hint{Kind: notify.KindUnreliable})
	}
}

func (s *signals) drawDuration(limit time.Duration) time.Duration {
	return time.Duration(s.w.rng.Int64N(int64(limit)))
}

func (s *signals) send(e *endpoint) {
	now, hints := time.Now(), e.takeHints()
	if !now.Before(e.heartbeatAt) {
		hints = append(hints, notify.Hint{Kind: kindHeartbeat})
		e.heartbeatAt = now.Add(notify.HeartbeatInterval)
	}
	if len(e.outbox) == 0 && len(hints) > 0 && s.w.rng.IntN(2) == 0 {
		e.sendAt = now.Add(s.drawDuration(maxHintDelay))
		s.countHints(hints, "that arrive late")
	}
	e.outbox = append(e.outbox, hints...)
	if now.Before(e.sendAt) {
		return
	}
	for _, to := range s.others(e) {
		if !to.listening {
			s.countHints(e.outbox, "missed by a reconnecting listener")
			continue
		}
		for _, h := range e.outbox {
			to.inbox = append(to.inbox, receivedHint{h, e.inst})
		}
	}
	if e.listening && slices.Contains(e.outbox, notify.Hint{Kind: kindHeartbeat}) {
		e.peers.HeardSelf(now)
	}
	e.outbox = nil
}

func (s *signals) countHints(hints []notify.Hint, event string) {
	if slices.ContainsFunc(hints, func(h notify.Hint) bool { return h.Kind == notify.KindMessages }) {
		s.w.count("hints " + event)
	}
}

func (s *signals) receive(e *endpoint) {
	for _, h := range e.inbox {
		switch h.Kind {
		case kindHeartbeat:
			e.peers.Heard(strconv.Itoa(h.from.number), time.Now())
			e.heardAt[h.from] = time.Now()
		case s.bug.drops:
		default:
			s.deliver(e, h.Hint)
		}
	}
	e.inbox = nil
}

func (s *signals) checkPeers(e *endpoint) {
	now := time.Now()
	if !e.listening || now.Before(e.checkAt) {
		return
	}
	e.checkAt = now.Add(notify.CheckInterval)
	if s.bug.ignoresSilence {
		for i := range e.heardAt {
			e.peers.Heard(strconv.Itoa(i.number), now)
		}
	}
	listeners := slices.DeleteFunc(s.others(e), func(other *endpoint) bool { return !other.listening })
	if h, ok := e.peers.Check(len(listeners), now); ok {
		s.deliver(e, h)
	}
}

func (s *signals) deliver(e *endpoint, h notify.Hint) {
	s.w.logf("i%d is notified: %c %s", e.inst.number, h.Kind, h.Subject)
	e.deliver(h)
	s.w.quiesce()
}

func signalActions() []action {
	return []action{
		{"disconnect", 2, false, func(l *workload) bool {
			l.w.signals.disconnect(l.w.signals.endpoints[l.instance()])
			return true
		}},
		{"quiet-period", 6, false, func(l *workload) bool { return l.w.signals.quietPeriod(queue.MaxWait) }},
		{"write-to-sleepers", 30, false, (*workload).writeToSleepers},
	}
}

// writeToSleepers lets polls fall asleep, makes one process write, and often loses the hints of those writes.
func (l *workload) writeToSleepers() bool {
	w, s, p := l.w, l.w.signals, pick(l, l.producers)
	sub := pick(l, p.topic.subs)
	if l.pinned != nil || w.healed.Load() {
		return false
	}
	if l.storedSub(sub) == nil {
		return l.createSub(sub)
	}
	defer func() { l.pinned = nil }()
	listener, writer := l.instance(), l.instance()
	if writer == listener { // prefer another process
		writer = l.instance()
	}
	l.pinned = listener
	l.startSleepers(sub)

	l.pinned = writer
	for range 1 + w.rng.IntN(2) {
		switch n := w.rng.IntN(8); {
		case n < 5 && !p.busy:
			l.produceAs(p)
		case n == 5 && !w.disabled("seek"):
			l.seekSub(sub)
		case n == 6:
			l.settleRandom()
		default:
			l.draw()
		}
		s.serveAll()
	}
	restore := s.loseHints(writer, listener)
	s.quietPeriod(queue.MaxWait)
	restore()
	return true
}

// loseHints sometimes injects a fault that keeps a writer's unsent hints from a listener. restore ends the fault.
func (s *signals) loseHints(writer, listener *instance) (restore func()) {
	w, e, at := s.w, s.endpoints[writer], slices.Index(s.w.instances, writer)
	e.outbox = append(e.outbox, e.takeHints()...)
	switch n := w.rng.IntN(5); {
	case at < 0, writer == listener, writer.frozen, w.disabled("process"):
	case n == 0 && !w.disabled("kill"):
		s.countHints(e.outbox, "lost in a crash")
		w.kill(writer)
		w.instances = slices.Delete(w.instances, at, at+1) // the first heartbeat of a replacement would wake all polls
		return func() { w.instances = append(w.instances, w.newInstance()) }
	case n == 1 && !w.disabled("freeze"):
		s.countHints(e.outbox, "stuck in a frozen process")
		w.freeze(writer)
		return func() { w.resume(writer) }
	case n == 2 && !w.disabled("disconnect"):
		s.disconnect(s.endpoints[listener])
	}
	return func() {}
}

// startSleepers leaves one or two polls asleep, with as few reasons to wake as possible. It injects no faults.
func (l *workload) startSleepers(sub *subSpec) {
	w, s := l.w, l.w.signals
	w.healed.Store(true)
	defer w.healed.Store(false)
	for _, i := range w.instances { // a frozen listener keeps all hubs unreliable
		w.resume(i)
		w.quiesce()
	}
	for w.deliverLate() { // old writes that arrive during the polls would exempt them
		w.quiesce()
	}
	if w.rng.IntN(2) == 0 && !w.disabled("seek") { // drop the claims and retries, with their due times
		l.seekTo(sub, topics.Start{Kind: topics.StartLatest})
	}
	s.restartChecks()
	for end := time.Now().Add(queue.CommitTimeout); time.Now().Before(end); { // the repetitions of hints end
		s.quietTick()
	}
	for range 1 + w.rng.IntN(2) {
		l.pollUntilAsleep(sub)
	}
	s.quietPeriod(s.drawDuration(3 * time.Second))
}

// pollUntilAsleep works off a subscription's backlog until a poll waits. It acks most claims, because each one that is left to
// expire wakes the poll.
func (l *workload) pollUntilAsleep(sub *subSpec) {
	w := l.w
	for range 6 {
		known := len(l.claimed)
		l.beginClaim(sub, consume.ClaimRequest{
			Topic: sub.topic.name, Subscription: sub.name, MaxMessages: 200, Wait: queue.MaxWait, FIFO: w.claimsAsFIFO(sub.name),
		})
		poll := w.ops[len(w.ops)-1]
		w.signals.serveAll()
		if !poll.ended() {
			return
		}
		if len(l.claimed) > known && w.rng.IntN(5) > 0 {
			l.ack(l.claimed[len(l.claimed)-1])
			l.claimed = l.claimed[:len(l.claimed)-1]
			w.signals.serveAll()
		}
	}
}

// quietPeriod lets time pass with prompt stores and no new ops, and checks the polls meanwhile. At other times a slow store
// could explain a poll's delay, and the signals of later ops would hide a missing one. It returns false if no poll waits.
func (s *signals) quietPeriod(d time.Duration) bool {
	if !s.pollsWait() {
		return false
	}
	s.restartChecks()
	for end := time.Now().Add(d); time.Now().Before(end) && s.pollsWait() && s.w.result.Finding == nil; {
		s.quietTick()
	}
	return true
}

func (s *signals) quietTick() {
	s.w.quiesce()
	s.tick()
	if s.w.rng.IntN(20) == 0 {
		s.w.deliverLate()
	}
	s.serveAll()
	s.checkPolls()
	time.Sleep(maxTick - s.drawDuration(maxTick/4)) // irregular, so that timers are not due at the same instant
	s.w.quiesce()
}

// serveAll handles requests in random order until there are none. No time passes, so only a busy loop can prevent that.
func (s *signals) serveAll() {
	const limit = 20_000
	w := s.w
	for range limit {
		w.quiesce()
		all := w.requests()
		if len(all) == 0 || w.result.Finding != nil {
			return
		}
		r := pick(w.load, all)
		s.noteRequest(r)
		w.handle(r)
	}
	w.violation("busy loop", "%d requests were made while no time passed", limit)
}

// signalBug is what a mutation changes in the relays.
type signalBug struct {
	drops                           notify.Kind
	ignoresSilence, hidesReconnects bool
}

func signalMutations() []Mutation {
	all := []Mutation{
		{Name: "silent peers are ignored", signalBug: signalBug{ignoresSilence: true}},
		{Name: "a listener reconnects without a gap", signalBug: signalBug{hidesReconnects: true}},
		{Name: "hints of messages are dropped", signalBug: signalBug{drops: notify.KindMessages}},
		{Name: "hints of settings are dropped", signalBug: signalBug{drops: notify.KindTopic}},
	}
	for i := range all {
		all[i].Name = "signals: " + all[i].Name
		all[i].Rule = ruleOverslept
		all[i].Often = []string{Signals}
	}
	return all
}

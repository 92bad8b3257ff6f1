package engine

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// Time passes in rounds. In each, the producers make their sends, and every consumer makes one claim.
	roundTime      = 500 * time.Millisecond
	pathProducers  = 6
	pathConsumers  = 5
	pathVisibility = 8 * roundTime
	maxBodyBytes   = 200
	// smallCursorBytes makes a few claims or retries enough to split a cursor into leaves.
	smallCursorBytes = 300
	// generousRate is a rate limit that never holds a message back.
	generousRate = 10_000
	// busyKeys begins the keys that flood a fair subscription.
	busyKeys = "busy-"
)

// pathWorkload is everything that clients do, decided in advance, so that it is the same on every path.
type pathWorkload struct {
	rand  *rand.Rand
	scale int

	topic        topics.Config
	subscription topics.SubscriptionConfig
	fifo         bool
	cursorBytes  int
	limits       [pathConsumers]claimLimits
	// rounds has the sends of each round. The consumers continue afterwards, until all messages are finished.
	rounds   [][]plannedSend
	messages []*plannedMessage
	// competing names the kinds of messages that the workload makes compete for responses; see checkShares.
	competing []messageKind
}

type claimLimits struct{ messages, bytes int }

// plannedSend is one request of a producer.
type plannedSend struct {
	producer int
	// sequence, unless 0, makes the request idempotent. A request with the same sequence is a retry.
	sequence uint64
	messages []*plannedMessage
}

// plannedMessage is a message that must be stored once, however often it is sent.
type plannedMessage struct {
	// index is the position in pathWorkload.messages, and begins the body.
	index              int
	key, body, dedupID string
	// handlings says what the consumer does with each delivery. The last is an ack, unless it is the last allowed delivery.
	handlings []handling
}

type handling struct {
	outcome handlingOutcome
	// rounds is how many further rounds the consumer keeps the message.
	rounds int
	// A released message is hidden for delay, and at least until the round notBefore.
	delay     time.Duration
	notBefore int
}

type handlingOutcome int

const (
	outcomeAck handlingOutcome = iota
	outcomeRelease
	outcomeExpire
)

// workloadKinds generate the workloads. All begin with a trickle, because only an idle subscription gets handoffs.
var workloadKinds = []struct {
	name     string
	generate func(w *pathWorkload)
}{
	{"unordered", func(w *pathWorkload) { w.addMixedTraffic() }},
	{"ordered", func(w *pathWorkload) {
		w.subscription.Ordering = record.OrderingKey
		w.addMixedTraffic()
	}},
	{"FIFO with deduplication", func(w *pathWorkload) {
		w.subscription.Ordering, w.fifo, w.topic.DedupWindow = record.OrderingKey, true, time.Hour
		w.addMixedTraffic()
	}},
	{"limit per key", func(w *pathWorkload) {
		w.subscription.MaxInFlightPerKey = w.between(1, 3)
		w.maybeOrder()
		w.addMixedTraffic()
	}},
	{"limit in flight", func(w *pathWorkload) {
		w.subscription.MaxInFlight = w.between(25, 30)
		w.addMixedTraffic()
	}},
	{"rate limit", func(w *pathWorkload) {
		w.subscription.RateLimit = perSecond(w.between(24, 28), 12) // more than the first consumer of a round takes
		w.maybeOrder()
		w.addMixedTraffic()
		w.topic.MinSegments = 1 // so that the claims of a group compete for the tokens
	}},
	{"rate limit per key", func(w *pathWorkload) {
		w.subscription.RateLimitPerKey = perSecond(w.between(2, 4), w.between(1, 3))
		w.maybeOrder()
		w.addMixedTraffic()
	}},
	{"retries by count", func(w *pathWorkload) { w.addOutage(w.limitByCount(), 64<<10) }},
	{"retries by bytes", func(w *pathWorkload) { w.addOutage(w.limitByBytes(), 64<<10) }},
	{"retries in leaves by count", func(w *pathWorkload) { w.addOutage(w.limitByCount(), smallCursorBytes) }},
	{"retries in leaves by bytes", func(w *pathWorkload) { w.addOutage(w.limitByBytes(), smallCursorBytes) }},
	{"retries in leaves under a rate limit", func(w *pathWorkload) {
		w.subscription.RateLimit = perSecond(generousRate, generousRate)
		w.addOutage(w.limitByBytes(), smallCursorBytes)
	}},
	{"fair", func(w *pathWorkload) { w.addFlood(w.limitByCount()) }},
	{"fair by bytes", func(w *pathWorkload) { w.addFlood(w.limitByBytes()) }},
	{"fair and ordered", func(w *pathWorkload) {
		w.subscription.Ordering = record.OrderingKey
		w.addFlood(w.limitByBytes())
	}},
}

func newPathWorkload(r *rand.Rand, scale int) *pathWorkload {
	w := &pathWorkload{rand: r, scale: scale, topic: topics.Config{MinSegments: 1}, subscription: topics.SubscriptionDefaults()}
	w.subscription.VisibilityTimeout = pathVisibility
	return w
}

func (w *pathWorkload) between(lo, hi int) int { return lo + w.rand.IntN(hi-lo+1) }

func (w *pathWorkload) maybeOrder() {
	if w.rand.IntN(2) == 0 {
		w.subscription.Ordering = record.OrderingKey
	}
}

func (w *pathWorkload) limitByCount() claimLimits {
	return claimLimits{w.between(4, 9), queue.DefaultClaimBytes}
}

func (w *pathWorkload) limitByBytes() claimLimits {
	return claimLimits{100, w.between(5*maxBodyBytes, 7*maxBodyBytes)}
}

// addMixedTraffic has consumers with different limits, and messages that are slow, are released, expire and are dead-lettered.
func (w *pathWorkload) addMixedTraffic() {
	w.topic.MinSegments = w.between(1, 2)
	w.cursorBytes = []int{0, smallCursorBytes}[w.rand.IntN(2)]
	w.subscription.MaxDeliveries, w.subscription.DeadLetterTopic = w.between(2, 4), deadLetterTopic
	// The first claim of a round goes alone. The next two take one message each, so that they share a claim if they are coalesced.
	single, small := claimLimits{1, queue.DefaultClaimBytes}, claimLimits{w.between(2, 6), w.between(100, 500)}
	w.limits = [pathConsumers]claimLimits{w.limitByCount(), single, single, small, w.limitByBytes()}

	next := func() *plannedMessage {
		key := ""
		if w.rand.IntN(8) > 0 {
			key = fmt.Sprint("key-", w.rand.IntN(w.between(1, 16))) // low numbers are more frequent
		}
		return w.newMessage(key, w.randomHandlings()...)
	}
	w.addTrickle(next)
	// No rule by key holds these back, so that several consumers get messages at once on every seed.
	w.addRound(w.newSends(50, 8, w.newMessageOfNewKey)...)
	for range 2 * w.scale {
		w.addRound(w.newSends(w.between(25, 40), 5, next)...)
	}
	w.addRepeats()
}

func (w *pathWorkload) randomHandlings() (all []handling) {
	for len(all) < w.subscription.MaxDeliveries {
		h := handling{rounds: max(0, w.between(-4, 2))}
		switch n := w.rand.IntN(20); {
		case n == 0:
			h.outcome = outcomeExpire
		case n < 4 || len(all) > 0 && n < 10:
			h.outcome, h.delay = outcomeRelease, time.Duration(w.rand.IntN(3))*roundTime
		default:
			return append(all, h)
		}
		all = append(all, h)
	}
	return all
}

// addOutage releases a backlog of messages until one round, in which a backlog of new messages arrives too.
func (w *pathWorkload) addOutage(limits claimLimits, cursorBytes int) {
	w.setLimits(limits)
	w.cursorBytes, w.competing = cursorBytes, []messageKind{newMessages, redeliveries}
	healthy := func() *plannedMessage { return w.newMessage("", handling{}) }
	w.addTrickle(healthy)

	backlog := 100 * w.scale
	recovery := len(w.rounds) + backlog/(4*pathConsumers) + 3 // a response has room for at least four messages
	w.addRound(w.newSends(backlog, 30, func() *plannedMessage {
		return w.newMessage("", handling{outcome: outcomeRelease, notBefore: recovery}, handling{})
	})...)
	for len(w.rounds) < recovery-1 {
		w.addRound()
	}
	w.addRound(w.newSends(2*backlog, 30, healthy)...)
}

// addFlood sends a backlog of few keys to a fair subscription, and then more of them in each round, followed by quiet keys.
func (w *pathWorkload) addFlood(limits claimLimits) {
	w.setLimits(limits)
	w.subscription.Fair, w.competing = true, []messageKind{quietKeys}
	w.cursorBytes = smallCursorBytes
	w.addTrickle(w.newMessageOfNewKey)
	keys := 1
	if w.ordered() {
		keys = pathConsumers // a key goes to one consumer at a time
	}
	// A claim can come between any two requests, so each has enough messages to make its keys busy.
	flood := func(messages int) (send plannedSend) {
		for i := range messages {
			send.messages = append(send.messages, w.newMessage(fmt.Sprint(busyKeys, i%keys), handling{}))
		}
		return send
	}
	w.addRound(flood(w.between(120, 140)))
	for range 2 * w.scale {
		w.addRound(append([]plannedSend{flood(keys * w.between(22, 26))}, w.newSends(w.between(40, 50), 8, w.newMessageOfNewKey)...)...)
	}
}

func (w *pathWorkload) setLimits(limits claimLimits) {
	for i := range w.limits {
		w.limits[i] = limits
	}
}

// addTrickle adds rounds with a few small sends. The first two have one message, which no rule can hold back.
func (w *pathWorkload) addTrickle(next func() *plannedMessage) {
	for range 2 {
		m := w.newMessageOfNewKey()
		m.body = strings.TrimSpace(m.body) // within every consumer's max_bytes
		w.addRound(plannedSend{messages: []*plannedMessage{m}})
	}
	for range 6 * w.scale {
		w.addRound(w.newSends(w.between(1, 6), 4, next)...)
	}
}

// addRepeats makes some producers idempotent and retries their requests, or sends messages again with their dedup IDs.
func (w *pathWorkload) addRepeats() {
	var sequence uint64
	for i, round := range w.rounds {
		for j := range round {
			switch send := &round[j]; {
			case w.topic.DedupWindow > 0 && w.rand.IntN(3) == 0:
				// The copy overlaps with the original or follows it, and comes from another producer.
				at := min(i+w.rand.IntN(2), len(w.rounds)-1)
				w.rounds[at] = append(w.rounds[at], plannedSend{producer: (send.producer + 1) % pathProducers, messages: send.messages})
			case w.topic.DedupWindow == 0 && send.producer%2 == 1:
				sequence++
				send.sequence = sequence
			}
		}
	}
	for i, round := range w.rounds {
		for j, send := range round {
			if last := j+pathProducers >= len(round); last && send.sequence != 0 && w.rand.IntN(2) == 0 {
				w.rounds[i] = append(w.rounds[i], send) // a producer may repeat only its latest request
			}
		}
	}
}

func (w *pathWorkload) addRound(sends ...plannedSend) { w.rounds = append(w.rounds, sends) }

// newSends spreads n messages over requests of at most maxBatch, which the producers make in turn.
func (w *pathWorkload) newSends(n, maxBatch int, next func() *plannedMessage) (sends []plannedSend) {
	for n > 0 {
		send := plannedSend{producer: len(sends) % pathProducers}
		for range min(n, w.between((maxBatch+3)/4, maxBatch)) {
			send.messages = append(send.messages, next())
		}
		sends, n = append(sends, send), n-len(send.messages)
	}
	return sends
}

func (w *pathWorkload) newMessageOfNewKey() *plannedMessage {
	return w.newMessage(fmt.Sprint("quiet-", len(w.messages)), handling{})
}

func (w *pathWorkload) newMessage(key string, handlings ...handling) *plannedMessage {
	m := &plannedMessage{index: len(w.messages), key: key, handlings: handlings}
	m.body = fmt.Sprintf("%-*d", w.between(maxBodyBytes/2, maxBodyBytes), m.index)
	if w.topic.DedupWindow > 0 {
		m.dedupID = fmt.Sprint("id-", m.index)
	}
	w.messages = append(w.messages, m)
	return m
}

func (w *pathWorkload) limitsInFlight() bool {
	return w.subscription.MaxInFlight < queue.DefaultMaxInFlight
}

func (w *pathWorkload) limitsRate() bool {
	return w.subscription.HasRateLimit() && w.subscription.RateLimit.Burst < generousRate
}

func (w *pathWorkload) ordered() bool { return w.subscription.Ordering == record.OrderingKey }

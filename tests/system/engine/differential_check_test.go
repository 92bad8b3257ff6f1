package engine

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// The checks use only what clients see. A request takes effect at an unknown time within its span, so they report only what no
// order of overlapping requests can explain.

func (r *pathRun) checkGuarantees() {
	r.checkSends()
	byKey := r.messagesByKey()
	r.checkSendOrder(byKey)
	r.checkDeliveries()
	r.checkDeadLetters()
	for _, resp := range r.responses {
		r.checkResponseLimits(resp)
		r.checkKeyRules(resp, byKey)
	}
	r.checkRate("the subscription", r.subscription.RateLimit, r.seen)
	for key, messages := range byKey {
		r.checkRate(key, r.subscription.RateLimitPerKey, messages)
	}
	r.checkShares(byKey)
}

// checkSends checks that each message is stored once, and that every repeat gets the ID of the original.
func (r *pathRun) checkSends() {
	for _, send := range r.sends {
		for i, planned := range send.messages {
			m := r.seen[planned.index]
			if m.sent == nil {
				r.t.Fatalf("every send of %v was reported as a duplicate", m)
			}
			if send.ids[i] != m.id {
				r.t.Errorf("%v got the IDs %v and %v", m, m.id, send.ids[i])
			}
			if want := m.dedupID != "" && send != m.sent; send.duplicate[i] != want {
				r.t.Errorf("the send of %v at %v reports duplicate=%v", m, send.start, send.duplicate[i])
			}
		}
	}
}

// messagesByKey returns the messages of each key in the order of the log.
func (r *pathRun) messagesByKey() map[string][]*seenMessage {
	byKey := make(map[string][]*seenMessage)
	for _, m := range r.seen {
		if m.key != "" {
			byKey[m.key] = append(byKey[m.key], m)
		}
	}
	for _, messages := range byKey {
		slices.SortFunc(messages, func(a, b *seenMessage) int { return cmp.Compare(a.id.Offset, b.id.Offset) })
	}
	return byKey
}

// checkSendOrder checks that the log has a key's messages in the order of their requests, and of their positions in a request.
func (r *pathRun) checkSendOrder(byKey map[string][]*seenMessage) {
	for _, messages := range byKey {
		for i, m := range messages {
			for _, earlier := range messages[:i] {
				if earlier.id.Segment != m.id.Segment || m.sent.end < earlier.sent.start || m.sent == earlier.sent && m.index < earlier.index {
					r.t.Fatalf("%v is not stored before %v", m, earlier)
				}
			}
		}
	}
}

// checkDeliveries checks that deliveries are counted, and that no message is delivered while it is claimed or hidden.
func (r *pathRun) checkDeliveries() {
	for _, m := range r.seen {
		for i, d := range m.deliveries {
			if d.Segment != m.id.Segment || d.Offset != m.id.Offset || int(d.Attempt) != i+1 {
				r.t.Errorf("delivery %d of %v has offset %d and attempt %d", i+1, m, d.Offset, d.Attempt)
			}
			if i == 0 {
				continue
			}
			if previous := m.deliveries[i-1]; d.response.end < previous.settled.start.Truncate(time.Millisecond)+previous.hiddenFor {
				r.t.Errorf("%v has %v, which is still claimed or hidden", d.response, m)
			}
		}
	}
}

func (r *pathRun) checkDeadLetters() {
	var got, want []string
	for _, m := range r.seen {
		if m.handlings[len(m.handlings)-1].outcome != outcomeAck {
			want = append(want, m.body)
		}
	}
	for _, m := range consumetest.Messages(r.t, r.sys.Claim(deadLetterTopic, pathSubscription, queue.MaxClaimMessages).Deliveries) {
		got = append(got, m.Body)
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		r.t.Errorf("the dead letters are %.4q, want %.4q", got, want)
	}
}

// checkResponseLimits checks max_messages, max_bytes and max_in_flight.
func (r *pathRun) checkResponseLimits(resp *seenResponse) {
	size := sizeOf(resp.deliveries, func(*seenDelivery) bool { return true })
	if size.messages > resp.limits.messages || size.messages > 1 && size.bytes > resp.limits.bytes {
		r.t.Errorf("%v has %+v, but its limits are %+v", resp, size, resp.limits)
	}
	if !r.limitsInFlight() {
		return
	}
	inFlight := make(map[queue.SegmentID][]*seenDelivery)
	for _, m := range r.seen {
		for _, d := range m.deliveries {
			if d.heldAt(resp.end) {
				inFlight[d.Segment] = append(inFlight[d.Segment], d)
			}
		}
	}
	for _, held := range inFlight {
		if limit, excess := r.subscription.MaxInFlight, r.allowedExcess(held); len(held) > limit+excess {
			r.t.Errorf("%d messages of a segment are in flight after %v, but the limit is %d, and %d more are allowed", len(held), resp, limit, excess)
		}
	}
}

// allowedExcess returns by how much a segment's messages in flight may exceed max_in_flight. A claim from a leaf reaches the first record
// only with a later update, so the limit does not cover what overlapping requests of several processes have last claimed from leaves.
func (r *pathRun) allowedExcess(held []*seenDelivery) (n int) {
	if !r.path.lambda {
		return 0 // one process makes all claims
	}
	last := slices.MaxFunc(held, func(a, b *seenDelivery) int { return cmp.Compare(a.response.round, b.response.round) })
	for _, d := range held {
		n += countIf(d.response.round == last.response.round && r.evidence.claims[d.Claim].inLeaf)
	}
	return n
}

// checkKeyRules checks the order by key and max_in_flight_per_key.
func (r *pathRun) checkKeyRules(resp *seenResponse, byKey map[string][]*seenMessage) {
	ordered, limit := r.ordered(), r.subscription.MaxInFlightPerKey
	if !ordered && limit == 0 {
		return
	}
	heldElsewhere := func(d *seenDelivery) bool { return d.response != resp && d.heldAt(resp.end) }
	for i, d := range resp.deliveries {
		m, before := d.message, resp.deliveries[:i]
		unfinished := 0
		for _, other := range byKey[m.key] {
			isOther := func(d *seenDelivery) bool { return d.message == other }
			switch earlier := other.id.Offset < m.id.Offset; {
			case earlier && other.finished().start > resp.end:
				unfinished++
				if ordered && !slices.ContainsFunc(before, isOther) {
					r.t.Errorf("%v has %v ahead of %v", resp, m, other)
				}
			case ordered && !r.fifo && slices.ContainsFunc(other.deliveries, heldElsewhere):
				r.t.Errorf("%v has %v while %v is in flight", resp, m, other)
			}
		}
		if limit > 0 && unfinished >= limit {
			r.t.Errorf("%v has %v behind %d unfinished messages of its key, but the limit is %d", resp, m, unfinished, limit)
		}
		sameKey := func(d *seenDelivery) bool { return m.key != "" && d.message.key == m.key }
		if r.fifo && slices.ContainsFunc(before, sameKey) && !sameKey(before[i-1]) {
			r.t.Errorf("%v has %v apart from the other messages of its key", resp, m)
		}
	}
}

// checkRate checks that no span of time has more deliveries of the messages than the burst and its share of the rate, rounded up.
func (r *pathRun) checkRate(what string, limit record.RateLimit, messages []*seenMessage) {
	if !limit.IsSet() {
		return
	}
	var spans []timeSpan
	for _, m := range messages {
		for _, d := range m.deliveries {
			spans = append(spans, d.response.timeSpan)
		}
	}
	slices.SortFunc(spans, func(a, b timeSpan) int { return cmp.Compare(a.start, b.start) })
	for i, first := range spans {
		var end time.Duration
		for j, last := range spans[i:] {
			end = max(end, last.end)
			elapsed := end - first.start + time.Millisecond // buckets count whole milliseconds
			if j+1 > limit.Burst+int(math.Ceil(float64(limit.Deliveries)*float64(elapsed)/float64(limit.Period))) {
				r.t.Errorf("%s had %d deliveries from %v to %v, but the limit is %+v", what, j+1, first.start, end, limit)
				return
			}
		}
	}
}

// messageKind is a class of deliveries that is entitled to half of a response.
type messageKind struct {
	name string
	// reservesBytes is false for a kind that is scanned first. A scan may charge it for a whole batch, and others get the rest.
	reservesBytes bool
	// has reports whether a delivery of m after so many earlier ones belongs to the class.
	has func(m *seenMessage, earlierDeliveries int) bool
}

var (
	newMessages  = messageKind{"new messages", true, func(_ *seenMessage, earlier int) bool { return earlier == 0 }}
	redeliveries = messageKind{"redeliveries", false, func(_ *seenMessage, earlier int) bool { return earlier > 0 }}
	quietKeys    = messageKind{"quiet keys", true, func(m *seenMessage, _ int) bool { return !strings.HasPrefix(m.key, busyKeys) }}
)

// checkShares checks each response that leaves a claimable message behind. It must not be empty, and a competing kind of which it
// leaves a message must have got its share.
func (r *pathRun) checkShares(byKey map[string][]*seenMessage) {
	if r.limitsRate() || r.limitsInFlight() {
		return
	}
	contested := make([]bool, len(r.competing))
	for _, resp := range r.responses {
		if empty := len(resp.deliveries) == 0; empty && (resp.more || r.path.yields()) || !empty && len(r.competing) == 0 {
			continue
		}
		left := make([]*seenMessage, len(r.competing))
		for _, m := range r.seen {
			earlier, claimable := r.claimableDuring(m, resp.timeSpan, byKey[m.key])
			if !claimable {
				continue
			}
			if len(resp.deliveries) == 0 {
				r.t.Errorf("%v is empty, although %v is claimable", resp, m)
				return
			}
			for i, kind := range r.competing {
				if kind.has(m, earlier) {
					left[i] = m
				}
			}
		}
		for i, kind := range r.competing {
			if left[i] != nil {
				contested[i] = r.checkShare(resp, kind, left[i]) || contested[i]
			}
		}
	}
	if i := slices.Index(contested, false); i >= 0 {
		r.t.Errorf("%s never had to compete for a response", r.competing[i].name)
	}
}

// checkShare checks that other messages have not displaced a kind from its share of a response, and reports whether the response
// has other messages. left is a message of the kind that stayed behind.
func (r *pathRun) checkShare(resp *seenResponse, kind messageKind, left *seenMessage) (contested bool) {
	isOther := func(d *seenDelivery) bool { return !kind.has(d.message, int(d.Attempt)-1) }
	own := sizeOf(resp.deliveries, func(d *seenDelivery) bool { return !isOther(d) })
	others := sizeOf(resp.deliveries, isOther)
	fromLeaves := sizeOf(resp.deliveries, func(d *seenDelivery) bool { return isOther(d) && r.evidence.claims[d.Claim].inLeaf })

	// Leaves may take half of the response, and the cursor's first record divides the rest in half again.
	divisor := 2
	if fromLeaves.messages > 0 && fromLeaves != others {
		divisor = 4
	}
	share := claimLimits{resp.limits.messages / divisor, resp.limits.bytes / divisor}
	// A share of bytes is used up if another message might not fit.
	served := own.messages >= share.messages || own.messages > 0 && own.bytes+maxBodyBytes > share.bytes
	displaced := others.messages > resp.limits.messages-share.messages || kind.reservesBytes && others.bytes > resp.limits.bytes-share.bytes
	starved := own.messages == 0 && !r.path.yields()
	if !served && (displaced || starved) {
		r.t.Errorf("%s got %+v of %v, and others %+v of %+v, although %v is claimable", kind.name, own, resp, others, resp.limits, left)
	}
	return others.messages > 0
}

// claimableDuring reports whether m could certainly be claimed throughout a span, and how many deliveries it had before. ofKey
// are all messages of its key.
func (r *pathRun) claimableDuring(m *seenMessage, span timeSpan, ofKey []*seenMessage) (earlierDeliveries int, _ bool) {
	n := slices.IndexFunc(m.deliveries, func(d *seenDelivery) bool { return d.response.start > span.end })
	if n < 0 || m.sent.end >= span.start {
		return 0, false
	}
	if n > 0 {
		if previous := m.deliveries[n-1]; previous.settled.end+previous.hiddenFor+time.Millisecond >= span.start {
			return 0, false
		}
	}
	if !r.ordered() && r.subscription.MaxInFlightPerKey == 0 {
		return n, true
	}
	return n, !slices.ContainsFunc(ofKey, func(other *seenMessage) bool {
		if other.id.Offset < m.id.Offset {
			return other.finished().end >= span.start
		}
		return slices.ContainsFunc(other.deliveries, func(d *seenDelivery) bool {
			return d.response.start <= span.end && d.settled.end >= span.start
		})
	})
}

// finished returns the span in which the message was acknowledged or dead-lettered.
func (m *seenMessage) finished() timeSpan {
	last := m.deliveries[len(m.deliveries)-1]
	if last.outcome == outcomeExpire {
		return timeSpan{last.settled.start, never} // any later claim may move it
	}
	return last.settled
}

// heldAt reports whether the consumer certainly held the message at a time.
func (d *seenDelivery) heldAt(at time.Duration) bool {
	return d.response.end <= at && at < d.settled.start
}

func sizeOf(deliveries []*seenDelivery, include func(*seenDelivery) bool) (size claimLimits) {
	for _, d := range deliveries {
		if include(d) {
			size.messages++
			size.bytes += len(d.Body)
		}
	}
	return size
}

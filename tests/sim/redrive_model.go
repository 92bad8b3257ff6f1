package sim

import (
	"reflect"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ledger is the model of the redrive workload. Its times are logical ticks, which only order events.
type ledger struct {
	ticks  int
	copies map[string]*ledgerCopy // by message ID
	// resumed and purged hold when each last took effect in the stores. pauses and purges hold the successful calls.
	resumed, purged map[scope]int
	pauses, purges  []completedCall
	// started holds when each redrive started. newest holds the arrival time of the last dead letter that was moved, by
	// redrive ID, topic and key.
	started     map[string]int
	newest      map[[3]string]int
	lastRedrive string
	// lastSegment holds the segment of the last dead letter that was moved by ID, with the same keys as newest.
	lastSegment map[[3]string]queue.SegmentID
}

// ledgerCopy is one stored copy of a message.
type ledgerCopy struct {
	loggedMessage
	id    queue.MessageID
	topic string
	at    int
	// only is the subscription that the copy is restricted to, or "". origin is where a dead letter failed.
	only   string
	origin scope
	// settled holds the subscriptions that no longer owe the message. movedFrom holds those that a redrive moved it
	// from.
	settled   map[string]bool
	movedFrom map[queue.SubscriptionID]bool
}

// completedCall is a successful pause or purge, with the ticks at which it began and returned.
type completedCall struct {
	scope
	began, returned int
}

// appliesTo reports whether a claim that began at the given tick must observe the call.
func (p completedCall) appliesTo(of scope, began int) bool {
	return p.topic == of.topic && (p.sub == "" || p.sub == of.sub) && p.returned < began
}

func newLedger() ledger {
	return ledger{
		copies: make(map[string]*ledgerCopy), resumed: make(map[scope]int), purged: make(map[scope]int),
		started: make(map[string]int), newest: make(map[[3]string]int), lastSegment: make(map[[3]string]queue.SegmentID),
	}
}

func (l *ledger) tick() int {
	l.ticks++
	return l.ticks
}

func (r *redrives) nameOf(id queue.TopicID) string {
	for _, t := range r.topics {
		if r.topicID(t.name) == id {
			return t.name
		}
	}
	return ""
}

func (r *redrives) changed(all []change) {
	var step *record.Redrive
	var counted, moved uint64
	for _, c := range all {
		switch rec := c.after.(type) {
		case *record.Redrive:
			was, ok := c.before.(*record.Redrive)
			if !ok {
				r.started[rec.ID], r.lastRedrive = r.tick(), rec.ID
			} else {
				step, counted = rec, rec.Moved-was.Moved
				if was.State != record.RedriveRunning {
					r.w.violation("redrive: end", "%s continues, but was %s", rec.ID, was.State)
				}
			}
			r.w.count("redrives " + string(rec.State))
		case *record.Segment:
			r.w.model.log(rec.ID).topic, r.w.model.segments[rec.ID] = rec.Topic, rec
		case *record.Topic:
			if was, ok := c.before.(*record.Topic); ok {
				r.note(scope{topic: r.nameOf(rec.ID)}, was.Paused && !rec.Paused, !reflect.DeepEqual(was.Start, rec.Start))
			}
		case *record.Subscription:
			if was, ok := c.before.(*record.Subscription); ok {
				r.note(scope{r.nameOf(rec.Topic), rec.Name}, was.Paused && !rec.Paused, rec.MovedSince(was))
			}
		case *record.Head:
			if was, ok := c.before.(*record.Head); ok {
				moved += r.appended(rec, was.Next, step)
			}
		}
	}
	if moved != counted {
		r.w.violation("redrive: one transaction", "a step counts %d messages, but appends %d", counted, moved)
	}
	if step != nil && step.State == record.RedriveDone && step.Filter.IDs != nil {
		r.checkDoneByID(step)
	}
}

// checkDoneByID checks that a finished redrive has moved each of its IDs, unless it reports the ID as skipped or its filter
// excludes the message.
func (r *redrives) checkDoneByID(step *record.Redrive) {
	moved := uint64(0)
	for _, id := range step.Filter.IDs {
		dead, key := r.copies[id], string(step.Filter.Key)
		switch {
		case slices.Contains(step.SkippedIDs, id):
			r.w.count("IDs skipped by a redrive")
		case key != "" && key != dead.key:
		case dead.movedFrom[step.SubscriptionID]:
			moved++
		default:
			r.w.violation("redrive: by ID", "%s is done, but has neither moved nor skipped %s", step.ID, id)
		}
	}
	if moved != step.Moved || step.Examined() != uint64(len(step.Filter.IDs)) {
		r.w.violation("redrive: by ID", "%s has moved %d of %d IDs, but counts %d of %d", step.ID, moved, len(step.Filter.IDs), step.Moved, step.Examined())
	}
}

func (r *redrives) note(of scope, resumed, purged bool) {
	if resumed {
		r.resumed[of] = r.tick()
	}
	if purged {
		r.purged[of] = r.tick()
	}
}

// appended adds a head's messages from an offset onward to the ledger, and returns how many of them a redrive moved.
func (r *redrives) appended(h *record.Head, from queue.Offset, step *record.Redrive) (moved uint64) {
	for _, loc := range segment.TailOf(h) {
		if loc.Offset < from {
			continue
		}
		msgs, what := r.w.model.read(loc.Ref)
		if what != "" {
			r.w.violation("durable", "%s-%d: %s", h.Segment, loc.Offset, what)
		}
		headers, id := batch.Headers(loc.Ref.Headers).Map(), queue.MessageID{Segment: h.Segment, Offset: loc.Offset}
		for _, msg := range msgs {
			c := &ledgerCopy{
				loggedMessage: msg, id: id, topic: r.nameOf(r.w.model.log(h.Segment).topic), at: r.tick(),
				settled: make(map[string]bool), movedFrom: make(map[queue.SubscriptionID]bool),
			}
			r.copies[id.String()] = c
			if !h.Range.Contains(queue.SlotOf([]byte(c.key))) {
				r.w.violation("routing", "%s does not belong to %s", c.uid, h.Segment)
			}
			if failed := r.copies[headers[queue.HeaderDeadSourceID]]; failed != nil {
				c.origin = scope{failed.topic, headers[queue.HeaderDeadSubscription]}
				failed.settled[c.origin.sub] = true
			}
			if dead := r.copies[headers[queue.HeaderRedriveSourceID]]; dead != nil {
				moved++
				if step != nil {
					r.checkRedriven(c, dead, step)
				}
			}
			id.Offset++
		}
	}
	return moved
}

func (r *redrives) checkRedriven(c, dead *ledgerCopy, step *record.Redrive) {
	to, key := dead.origin, [3]string{step.ID, c.topic, c.key}
	if step.To != "" {
		to = scope{topic: step.To}
	}
	switch filter := string(step.Filter.Key); {
	case dead.movedFrom[step.SubscriptionID]:
		r.w.violation("redrive: once", "%s is moved again", c.uid)
	case !c.sameBody(&dead.loggedMessage) || c.key != dead.key || c.topic != to.topic:
		r.w.violation("redrive: destination", "%s for %v arrives as %s in %s", dead.uid, to, c.uid, c.topic)
	case filter != "" && filter != c.key || dead.at > r.started[step.ID]:
		r.w.violation("redrive: selection", "%s does not match, or failed after the start", c.uid)
	case step.Filter.IDs != nil && !slices.Contains(step.Filter.IDs, dead.id.String()):
		r.w.violation("redrive: selection", "%s is not among the IDs of %s", dead.id, step.ID)
	case dead.at < r.newest[key]:
		r.w.violation("redrive: order", "%s comes after a later dead letter of its key", c.uid)
	}
	if step.Filter.IDs != nil {
		r.w.count("messages redriven by ID")
		if last, ok := r.lastSegment[key]; ok && last != dead.id.Segment {
			r.w.count("keys redriven by ID from several segments")
		}
		r.lastSegment[key] = dead.id.Segment
	}
	c.only, r.newest[key] = to.sub, dead.at
	dead.settled[step.Subscription], dead.movedFrom[step.SubscriptionID] = true, true
	r.w.count("messages redriven")
	if r.w.model.cause.inst.frozen || r.w.model.cause.late {
		r.w.count("messages redriven late")
	}
}

// checkClaim checks the response of a claim.
func (r *redrives) checkClaim(of scope, began int, got *consume.Claimed, acked bool) {
	if got.Paused {
		r.w.count("paused claims")
	}
	for _, receipt := range receiptsOf(got.Deliveries) {
		c := r.copies[queue.MessageID{Segment: receipt.Segment, Offset: receipt.Lo}.String()]
		c.settled[of.sub] = c.settled[of.sub] || acked
		if c.only != "" && c.only != of.sub {
			r.w.violation("redrive: one subscription", "%v gets %s, which is for %s", of, c.uid, c.only)
		}
		for _, p := range r.pauses {
			if p.appliesTo(of, began) && r.resumed[p.scope] < p.began {
				r.w.violation("pause", "%v gets %s while %v is paused", of, c.uid, p.scope)
			}
		}
		for _, p := range r.purges {
			if p.appliesTo(of, began) && c.at < p.began {
				r.w.violation("purge", "%v gets %s after %v was purged", of, c.uid, p.scope)
			}
		}
	}
}

// checkNoneLost checks that each subscription has acked or moved every message that was meant for it and not purged.
func (r *redrives) checkNoneLost() {
	for _, id := range sortedKeys(r.copies) {
		c := r.copies[id]
		for _, of := range redriveSubs() {
			owed := of.topic == c.topic && (c.only == "" || c.only == of.sub) && c.at > max(r.purged[of], r.purged[scope{topic: of.topic}])
			if owed && !c.settled[of.sub] {
				r.w.violation("lost", "%v has not settled %s (%s)", of, c.uid, id)
			}
		}
	}
}

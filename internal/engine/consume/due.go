package consume

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// due is a retry whose time has come, or the expired parts of a claim.
type due struct {
	// at is since when.
	at     queue.Millis
	ranges []record.OffsetRange
	count  int
	// attempts is how often the messages were delivered.
	attempts uint32
	// claim is set for an expired claim, and live are its parts that are not due; retry is set for a retry.
	claim *record.Claim
	live  []record.Part
	retry *record.Retry
	// whole says that the expired claim is not cut up to find a message that fails.
	whole bool
}

// together is the time within which messages come back in their order instead of one by one as they were given back: a consumer
// that stops releases in several calls at once. Those that failed more often come behind the others, so that none holds them up.
const together = 10_000 // ms

// dueOf lists what is due in a cursor at now, oldest first. next is when more will be; 0 if nothing will.
func dueOf(sub *record.Subscription, cur *record.Cursor, now queue.Millis) (list []due, next queue.Millis) {
	wake := func(at queue.Millis) {
		if next == 0 || at < next {
			next = at
		}
	}
	for _, cl := range cur.Claims {
		d := due{claim: &cl, attempts: cl.Attempt, whole: sub.NoIsolation}
		for _, p := range cl.Parts {
			at := sub.RedeliverAt(cl.Attempt, p.Expires)
			if at > now {
				wake(at)
				d.live = append(d.live, p)
				continue
			}
			if d.at == 0 || at < d.at {
				d.at = at
			}
			d.ranges = appendRange(d.ranges, p.OffsetRange)
			d.count += p.Len()
		}
		if d.count > 0 {
			list = append(list, d)
		}
	}
	for i := range cur.Retries {
		r := &cur.Retries[i]
		if r.NotBefore > now {
			wake(r.NotBefore)
			continue
		}
		list = append(list, due{
			at: r.NotBefore, ranges: []record.OffsetRange{r.OffsetRange}, count: r.Len(),
			attempts: r.Attempts, retry: r,
		})
	}
	slices.SortFunc(list, func(a, b due) int {
		return cmp.Or(cmp.Compare(a.at/together, b.at/together), cmp.Compare(a.attempts, b.attempts), cmp.Compare(a.ranges[0].Lo, b.ranges[0].Lo))
	})
	if oneLine(sub) {
		passed := func(d due) bool { return d.retry != nil && passedOver(*d.retry) }
		others := slices.DeleteFunc(slices.Clone(list), passed)
		list = slices.Concat(others, slices.DeleteFunc(list, func(d due) bool { return !passed(d) }))
	}
	return list, next
}

// backedOff are the messages of expired claims that wait because of the subscription's backoff.
func backedOff(sub *record.Subscription, cur *record.Cursor, now queue.Millis) (waiting []record.OffsetRange) {
	for _, cl := range cur.Claims {
		for _, p := range cl.Parts {
			if p.Expires <= now && sub.RedeliverAt(cl.Attempt, p.Expires) > now {
				waiting = append(waiting, p.OffsetRange)
			}
		}
	}
	return waiting
}

// taken is how many messages count as in flight when a claim looks for room.
func taken(sub *record.Subscription, cur *record.Cursor, now queue.Millis) int {
	return cur.InFlight() - sum(backedOff(sub, cur, now))
}

func sum(ranges []record.OffsetRange) (n int) {
	for _, r := range ranges {
		n += r.Len()
	}
	return n
}

// alone reports whether d's messages must not be delivered with others of the run that they were in. That is not so for
// released messages, as the consumer said that these failed, nor for a first delivery, which is a whole run.
func (d *due) alone() bool {
	if d.retry != nil {
		return d.retry.Isolate
	}
	return d.attempts > 1 && !d.whole
}

// piece is how many of d's messages may be delivered together.
func (d *due) piece(sub *record.Subscription) int {
	last := sub.Exhausted(d.attempts + 1)
	switch {
	case d.count == 1, d.whole, d.retry != nil && !d.retry.Isolate:
		return d.count
	case d.attempts > 1 || last:
		return 1
	case d.claim != nil:
		return d.count / 2
	default:
		return d.count // the rest of a first run was cut into halves when it became retries
	}
}

// use enters d in an update as used up; the parts of a claim that are not due stay.
func (d *due) use(u *record.ClaimUpdate) {
	if d.retry != nil {
		u.DropRetries = append(u.DropRetries, *d.retry)
		return
	}
	u.Drop = append(u.Drop, *d.claim)
	if len(d.live) > 0 {
		u.Add = append(u.Add, record.Claim{ID: d.claim.ID, Attempt: d.claim.Attempt, Parts: d.live, FirstDelivered: d.claim.FirstDelivered})
	}
}

// back is the retry that d's messages become if they are not delivered after all; the caller sets its range.
func (d *due) back() record.Retry {
	if d.retry != nil {
		return *d.retry
	}
	return record.Retry{Attempts: d.attempts, NotBefore: d.at, Isolate: !d.whole, FirstDelivered: d.claim.FirstDelivered}
}

// rest makes retries of the messages of d that were not claimed. After a first delivery none is longer than half of that
// run, so that the second delivery is not either.
func (d *due) rest(ranges []record.OffsetRange) []record.Retry {
	most := d.count
	if d.claim != nil && d.attempts == 1 && !d.whole {
		most = max(1, d.count/2)
	}
	var out []record.Retry
	for _, r := range ranges {
		for r.Lo < r.Hi {
			retry := d.back()
			retry.OffsetRange = record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, r.Lo+queue.Offset(most))}
			out = append(out, retry)
			r.Lo = retry.Hi
		}
	}
	return out
}

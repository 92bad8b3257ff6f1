package sim

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/named"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// ruleNamedOnce applies if a request schedules its job twice, or if a job is delivered after it was delivered or removed.
	ruleNamedOnce = "named: once"
	// ruleNamedRemoved applies if a replacement or cancellation leaves a job waiting, or reports something that it did not do.
	ruleNamedRemoved = "named: removed"
	// ruleNamedLost applies if an acknowledged job is neither delivered nor removed on request.
	ruleNamedLost = "named: lost"
	// ruleNamedFound applies if a job that is not due cannot be found by its name.
	ruleNamedFound = "named: found"
)

// namedModel is the expected state of the named workload. It follows the delayed index and the segments.
type namedModel struct {
	window time.Duration
	names  []*jobName
	// jobs are by UID, and requests by the label of an op.
	jobs     map[string]*job
	requests map[string]*namedRequest
	// entries has the job of each delayed entry that has not been emptied.
	entries map[meta.Key]*job
}

func newNamedModel() namedModel {
	return namedModel{jobs: make(map[string]*job), requests: make(map[string]*namedRequest), entries: make(map[meta.Key]*job)}
}

type jobName struct {
	text    string
	waiting []*job
	// vacantAt is the last step in which the name had no job that must be found.
	vacantAt int
	// reservedBy is the request that has last written the dedup record.
	reservedBy *namedRequest
}

// namedRequest is what a client asks for, in any number of attempts.
type namedRequest struct {
	name  *jobName
	step  int
	began time.Time
	// removes says that the request removes all jobs of the name. target is the job that it cancels by its delayed ID.
	removes bool
	target  *job
	// removed counts the jobs that it has removed.
	removed int
	// overtaken says that another send has overwritten its dedup record.
	overtaken bool
}

func (n *namedJobs) newRequest(name *jobName) namedRequest {
	return namedRequest{name: name, step: n.w.step, began: time.Now()}
}

// isRemembered reports whether the system must still recognize a retry of the request.
func (r *namedRequest) isRemembered() bool {
	return time.Since(r.began) < queue.IdempotencyWindow-queue.ClockSlack
}

// job is a message, with the request that sends it or replaces a name's message by it.
type job struct {
	namedRequest
	uid         string
	message     produce.Message
	idempotency produce.Idempotency
	replaces    bool

	scheduled int
	id        queue.DelayedID
	visible   queue.Millis
	// removedAt is the step in which the job was replaced or cancelled, or 0.
	removedAt int
	// nameless says that the job may have lost its name in one of the permitted ways.
	nameless bool
}

// mustBeFound reports whether a waiting job is not yet due by any clock, and has kept its name.
func (n *namedJobs) mustBeFound(j *job) bool {
	return !j.nameless && j.visible > n.w.clients.now().Add(maxSkew)
}

func (n *namedJobs) noteVacancies() {
	for _, name := range n.names {
		if !slices.ContainsFunc(name.waiting, n.mustBeFound) {
			name.vacantAt = n.w.step
		}
	}
}

// jobChanges are the changes of one request to the jobs.
type jobChanges struct {
	// added has the new delayed entries, and taken the jobs that have left their entries.
	added           []*record.Delayed
	taken, appended []*job
}

func (n *namedJobs) collect(all []change) (jc jobChanges) {
	m := n.w.model
	for _, c := range all {
		entry, _ := c.after.(*record.Delayed)
		switch j, holds := n.entries[c.key], entry != nil && len(entry.Removed) == 0; {
		case j != nil && !holds:
			jc.taken = append(jc.taken, j)
			delete(n.entries, c.key)
		case j == nil && holds:
			jc.added = append(jc.added, entry)
		}
		switch rec := c.after.(type) {
		case *record.Segment:
			m.log(rec.ID).topic = rec.Topic
			m.segments[rec.ID] = rec
		case *record.Head:
			if before, ok := c.before.(*record.Head); ok {
				for _, msg := range m.readFrom(rec, before.Next) {
					jc.appended = append(jc.appended, n.jobs[msg.uid])
				}
			}
		case *record.Dedup:
			n.noteReservation()
		case *record.DedupOutcome:
			if r := n.request(); c.before == nil && !rec.Stored && r != nil && r.removes {
				n.w.count("sends aborted")
			}
		}
	}
	return jc
}

func (n *namedJobs) noteReservation() {
	r := n.request()
	if r == nil || r.target != nil {
		return
	}
	if earlier := r.name.reservedBy; earlier != nil && earlier != r && !r.removes {
		earlier.overtaken = true
	}
	r.name.reservedBy = r
}

// request returns the request that is changing the store, or nil if that is about no name.
func (n *namedJobs) request() *namedRequest { return n.requests[n.w.model.cause.label] }

func (n *namedJobs) changed(all []change) {
	n.noteVacancies()
	jc, r := n.collect(all), n.request()
	// takeBack reports whether the transaction moves a job, instead of scheduling it.
	takeBack := func(j *job) bool {
		i := slices.Index(jc.taken, j)
		if i >= 0 {
			jc.taken = slices.Delete(jc.taken, i, i+1)
		}
		return i >= 0
	}
	var scheduled *job
	for _, entry := range jc.added {
		for _, msg := range n.w.model.readStored(&entry.Ref) {
			j := n.jobs[msg.uid]
			n.entries[entry.Key()] = j
			if takeBack(j) {
				n.w.count("jobs edited")
				j.nameless, j.visible = !n.mustBeFound(j), entry.Visible // its name need not have outlasted its time
				continue
			}
			scheduled = j
			n.schedule(j, r)
			n.enqueue(j, entry)
		}
	}
	for _, j := range jc.appended {
		if takeBack(j) {
			n.w.count("jobs promoted")
			j.name.dequeue(j)
			continue
		}
		n.w.count("jobs run at once")
		scheduled = j
		n.schedule(j, r)
	}
	for _, j := range jc.taken {
		n.remove(j, r, scheduled != nil)
	}
	if len(jc.taken) > 1 {
		n.w.count("removals of several jobs")
	}
	if r != nil && r.removes && (scheduled != nil || len(jc.taken) > 0) {
		n.checkNoOtherWaits(r.name, scheduled)
	}
	n.checkNames()
	n.noteVacancies()
}

// schedule checks the transaction that stores a job.
func (n *namedJobs) schedule(j *job, r *namedRequest) {
	j.scheduled++
	switch {
	case r != &j.namedRequest:
		n.w.violation(ruleNamedOnce, "%s is delivered or scheduled although it is not waiting", j.uid)
	case j.scheduled > 1 && j.isRemembered():
		n.w.violation(ruleNamedOnce, "%s is scheduled twice", j.uid)
	}
}

func (n *namedJobs) enqueue(j *job, entry *record.Delayed) {
	j.id, j.visible = queue.DelayedID{Visible: entry.Visible, Entry: entry.ID}, entry.Visible
	j.name.waiting = append(j.name.waiting, j)
	// A send that outlasts its window can be overtaken by another one. After a retry that came too late, a job has two copies.
	late := !j.replaces && (n.window == shortWindow && j.overtaken || !j.isRemembered())
	j.nameless = late || j.scheduled > 1
}

func (name *jobName) dequeue(j *job) {
	if i := slices.Index(name.waiting, j); i >= 0 {
		name.waiting = slices.Delete(name.waiting, i, i+1)
	}
}

// remove checks the removal of a job that was not promoted.
func (n *namedJobs) remove(j *job, r *namedRequest, replaced bool) {
	j.removedAt = n.w.step
	j.name.dequeue(j)
	switch {
	case r == nil || r.name != j.name || !r.removes && r.target != j:
		n.w.violation(ruleNamedLost, "%s is removed although nobody has asked for that", j.uid)
		return
	case replaced:
		n.w.count("jobs replaced")
	case r.removes:
		n.w.count("jobs cancelled by name")
	default:
		n.w.count("jobs cancelled by ID")
	}
	r.removed++
}

func (n *namedJobs) checkNoOtherWaits(name *jobName, replacement *job) {
	for _, j := range name.waiting {
		if j != replacement && n.mustBeFound(j) {
			n.w.violation(ruleNamedRemoved, "%s still waits after %s was replaced or cancelled", j.uid, name.text)
		}
	}
}

func (n *namedJobs) dedupKey(name *jobName) meta.Key {
	return record.DedupKey(n.topicID(jobsTopic), record.DedupHash([]byte(name.text), nil))
}

func (n *namedJobs) dedupRecord(name *jobName) *record.Dedup {
	rec, _, _ := meta.Fetch[*record.Dedup](n.w.background(), n.w.rawMeta, n.dedupKey(name)) // nil if there is none
	return rec
}

// checkNames checks that each name leads to its jobs until they are due, which few runs last long enough to show.
func (n *namedJobs) checkNames() {
	for _, name := range n.names {
		rec := n.dedupRecord(name)
		for _, j := range name.waiting {
			if n.mustBeFound(j) && (rec == nil || !rec.Names(j.id) || rec.ExpiresAt() <= j.visible) {
				n.w.violation(ruleNamedFound, "%s does not lead to %s until that is due", name.text, j.uid)
			}
		}
	}
}

// checkResult checks the response to a send or a replacement.
func (n *namedJobs) checkResult(j *job, result *named.Result) {
	if result.Replayed {
		n.w.count("replacements replayed")
	}
	switch {
	case !result.Duplicate && j.scheduled == 0, result.Duplicate && j.replaces:
		n.w.violation(ruleNamedLost, "%s is acknowledged, but was not stored", j.uid)
	case j.replaces && j.scheduled == 1 && result.Replaced != (j.removed > 0):
		n.w.violation(ruleNamedRemoved, "%s has removed %d jobs, but reports replaced=%v", j.uid, j.removed, result.Replaced)
	case result.Duplicate && result.Delayed != nil:
		for _, original := range n.jobs {
			if original.id == *result.Delayed && original.scheduled == 1 && original.removedAt > 0 && original.removedAt < j.step {
				n.w.violation(ruleNamedLost, "%s is dropped as a duplicate of %s, which had been removed", j.uid, original.uid)
			}
		}
	}
}

// checkCancellation checks the response to a cancellation by name.
func (n *namedJobs) checkCancellation(r *namedRequest, o *op) {
	switch {
	case o.killed, queue.Is(o.err, queue.KindOutcomeUnknown):
	case o.ok() != (r.removed > 0):
		n.w.violation(ruleNamedRemoved, "%s has removed %d jobs, but its result is %v", o.label, r.removed, o.err)
	case !o.ok() && queue.CodeOf(o.err) == queue.CodeAlreadyPromoted:
		n.w.count("cancellations too late")
	}
	n.checkNotWaiting(r, o)
}

// checkNotWaiting checks a response which says that no job has the name. That must have been true at some time during the op.
func (n *namedJobs) checkNotWaiting(r *namedRequest, o *op) {
	if o.killed || o.err == nil || !slices.Contains([]queue.Code{queue.CodeDelayedNotFound, queue.CodeAlreadyPromoted}, queue.CodeOf(o.err)) {
		return
	}
	n.noteVacancies()
	if r.name.vacantAt < r.step {
		n.w.violation(ruleNamedFound, "%s fails with %v, although %s had a waiting job all the time", o.label, o.err, r.name.text)
	}
}

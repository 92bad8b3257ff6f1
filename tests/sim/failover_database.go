package sim

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file models a PostgreSQL primary with one standby. failover_process.go has the side of the processes.
//
// When replication stalls, the stores and their model are cloned, and the clone is the standby. The primary keeps showing
// new commits. Then either the standby catches up, which discards the clone, or it is promoted, which makes the clone the
// world's replica. So a promotion takes back exactly the unreplicated writes, in the stores and in the model alike.

// Synchronous and Asynchronous are the values of Options.Often that select the standby of the failover workload. Without
// them, the seed chooses.
const (
	Synchronous  = "synchronous"
	Asynchronous = "asynchronous"
)

// maxAsynchronousLag is far below the grace period. A standby that is further behind can refer to objects that have been
// deleted from a bucket, as an old backup can.
const maxAsynchronousLag = 10 * time.Minute

// serverState is how a database server treats requests.
type serverState string

const (
	serving  serverState = "serves requests"
	refusing serverState = "refuses connections"
	silent   serverState = "is silent"
)

// server is one run of a primary. A former primary that still serves requests has no standby.
type server struct {
	*replica
	id    primary.ID
	state serverState
}

// database is the state of a run with failovers. Only the scheduler goroutine changes it.
type database struct {
	w           *world
	synchronous bool
	// holdsObjects means that the objects fail over with the records. Otherwise they are in a bucket.
	holdsObjects bool
	bug          failoverBug

	primary *server
	// standby is nil while the standby has every commit. Otherwise it has had none since stalledAt.
	standby   *replica
	stalledAt time.Time
	// hanging holds the requests that wait for the standby or for a silent server.
	hanging []*request
	// mayLose holds the UIDs of the messages that a primary has stored without its asynchronous standby.
	mayLose map[string]bool
	former  []*server
	relays  map[*instance]*relay
}

// newDatabase returns nil unless the run has failovers.
func newDatabase(w *world) *database {
	if w.opts.Workload != failoverWorkload {
		return nil
	}
	w.profile.paidRequests, w.profile.paidCompactor = false, false // those belong to DynamoDB
	d := &database{
		w: w, synchronous: w.frequent(Synchronous), holdsObjects: w.rng.IntN(2) == 0,
		mayLose: make(map[string]bool), relays: make(map[*instance]*relay),
	}
	if m := w.opts.Mutation; m != nil {
		d.bug = m.failoverBug
	}
	d.startPrimary(w.replica, 1)
	w.logf("themes %q, objects in the database: %v", w.opts.Often, d.holdsObjects)
	return d
}

func (d *database) startPrimary(contents *replica, timeline uint32) {
	// A standby may have started before its primary, so the start times are in no order.
	d.primary = &server{replica: contents, id: primary.ID{Timeline: timeline, Started: 1 + d.w.rng.Int64N(1<<50)}, state: serving}
	d.w.replica = contents
}

// step sometimes changes the state of the replication, or lets a process react to it. It reports whether it has used the step.
func (d *database) step() bool {
	w, stalled := d.w, d.standby != nil
	switch n := w.rng.IntN(1000); {
	case w.opCount == 0:
		return false
	case stalled && !d.synchronous && time.Since(d.stalledAt) > maxAsynchronousLag:
		d.catchUp()
	case !stalled && n < 4:
		d.stall()
	case stalled && n < 5:
		d.promote()
	case stalled && n < 8:
		d.catchUp()
	case n == 999 && w.rng.IntN(2) == 0:
		d.promote()
	case n == 998:
		d.restart()
	case n >= 950:
		return d.timeOutOne()
	case n >= 900:
		return w.signals == nil && d.deliverHints()
	case n >= 600:
		return d.rebuildOne()
	default:
		return false
	}
	return true
}

func (d *database) stall() {
	objects := d.primary.rawBlobs
	if d.holdsObjects {
		objects = objects.Clone()
	}
	d.standby = newReplica(d.primary.model.clone(), d.primary.rawMeta.Clone(), objects)
	d.stalledAt = time.Now()
	d.w.logf("replication stalls")
}

// catchUp gives the standby all commits, and completes the writes that have waited for it.
func (d *database) catchUp() {
	d.standby = nil
	d.w.logf("the standby catches up")
	for _, r := range d.hanging {
		if d.hangs(r) && r.server == d.primary {
			d.w.count("commits that waited for the standby")
			d.w.net.setResponse(r, r.value, r.err)
		}
	}
}

func (d *database) promote() {
	w, old := d.w, d.primary
	if d.standby == nil {
		d.stall()
	}
	d.standby.model.learnSent(old.model)
	d.countLosses()
	if !d.synchronous {
		d.standby.model.rollbacks++
	}
	old.state = pick(w.load, []serverState{refusing, silent, serving})
	d.former = append(d.former, old)
	d.startPrimary(d.standby, old.id.Timeline+1)
	d.standby = nil
	w.count("promotions whose old primary " + string(old.state))
	w.logf("the standby is promoted to timeline %d, and the old primary %s", d.primary.id.Timeline, old.state)
}

// countLosses counts what a promotion is about to take back.
func (d *database) countLosses() {
	for id, visible := range d.primary.model.logs {
		switch replicated := d.standby.model.logs[id]; {
		case replicated == nil:
			d.w.count("segments lost")
		case len(replicated.msgs) < len(visible.msgs):
			d.w.count("appends lost")
			if d.primary.model.pageAt(id, queue.Offset(len(replicated.msgs))) != nil {
				d.w.count("pages lost")
			}
		}
	}
	if len(d.standby.model.claims) < len(d.primary.model.claims) {
		d.w.count("claims lost")
	}
}

// restart restarts the primary, which keeps its unreplicated commits.
func (d *database) restart() {
	d.primary.state = refusing
	d.startPrimary(d.primary.replica, d.primary.id.Timeline)
	d.w.count("restarts of the primary")
	d.w.logf("the primary restarts")
}

// serves reports whether a request goes to a database that can fail over.
func (d *database) serves(r *request) bool {
	return d != nil && r.call == nil && !r.external && (d.holdsObjects || !r.object)
}

// lacksStandby reports whether a server cannot confirm commits now.
func (d *database) lacksStandby(s *server) bool {
	return d.synchronous && (s != d.primary || d.standby != nil)
}

// intercept sends a request to a server. It returns false if the request is then served as in any other run.
func (d *database) intercept(r *request) bool {
	w := d.w
	if err := d.route(r); err != nil {
		w.count("requests of a replaced system")
		w.logf("%s: not admitted", r)
		w.net.setResponse(r, nil, err)
		return true
	}
	switch {
	case r.server.state == silent:
		w.count("requests to a silent primary")
		w.logf("%s: no response", r)
	case r.server.state == serving && r.write && d.lacksStandby(r.server) && w.rng.IntN(4) == 0:
		w.net.setStage(r, accepted)
		r.value, r.err = r.do(false)
		w.logf("%s: %s, waits for the standby", r, outcome(r.err))
	default:
		return false
	}
	w.net.setStage(r, accepted)
	d.hanging = append(d.hanging, r)
	return true
}

// onServer wraps the execution of a request, so that it uses the replica of the server that it was sent to. A write that
// neither reaches a synchronous standby nor waits for it is like one whose session was terminated: it is visible, but its
// caller learns nothing.
func (d *database) onServer(r *request, do func(late bool) (any, error)) func(bool) (any, error) {
	return func(late bool) (value any, err error) {
		s := r.server
		if s == nil { // its caller gave up before the scheduler routed it
			s = r.inst.server
		}
		if s.state != serving {
			return nil, requestError(r, queue.KindUnavailable)
		}
		if s != d.primary {
			d.w.count("requests served by an old primary")
		}
		d.w.withReplica(s.replica, func() { value, err = do(late) })
		switch {
		case !r.write || !d.lacksStandby(s) || r.stage == accepted:
			return value, err
		case err != nil:
			return nil, requestError(r, queue.KindUnavailable)
		}
		d.w.count("commits visible without the standby")
		return nil, lostResponse(r)
	}
}

// hangs reports whether the caller of an accepted request still expects a response.
func (d *database) hangs(r *request) bool { return d.w.net.isParkedAt(r, accepted) }

// timeOutOne ends the oldest hanging request, as the driver's timeout does. It returns false if there is none.
func (d *database) timeOutOne() bool {
	d.hanging = slices.DeleteFunc(d.hanging, func(r *request) bool { return !d.hangs(r) })
	if len(d.hanging) == 0 {
		return false
	}
	r := d.hanging[0]
	d.w.logf("%s times out", r)
	d.w.net.setResponse(r, nil, lostResponse(r))
	return true
}

func (d *database) stopFormerPrimaries() {
	for _, s := range d.former {
		s.state = refusing
	}
}

// heal resumes replication, stops the former primaries and the background tasks, and ends all hanging requests.
func (d *database) heal() {
	d.w.quiesce()
	d.catchUp()
	for range len(d.hanging) {
		d.timeOutOne()
	}
	d.stopFormerPrimaries()
	for _, s := range d.former {
		for uid := range s.model.sent {
			if !d.synchronous && s.model.everStored(uid) {
				d.mayLose[uid] = true
			}
		}
	}
	for _, i := range d.w.instances {
		d.cancelJobs(i)
	}
}

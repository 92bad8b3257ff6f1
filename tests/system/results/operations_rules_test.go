package results

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the rules of TestRandomJobOperations. A violation prints the job's history.

// stateUnknown stands for a lookup that fails with message_not_found.
const stateUnknown = "unknown"

// job is what the client has done to a job, and seen of it.
type job struct {
	index, id, key            string
	sendBegan, sendEnded, due queue.Millis
	// state is the last one that was seen, and outcome the last before stateUnknown.
	state, outcome string
	// holder is the latest run, unless a request may have ended its claim.
	holder *run
	// checkpoints has the values that the progress may have, where "" is none.
	checkpoints []string

	// These say which outcomes have a cause. truncated means that a purge of the topic has deleted the job's message.
	acked, mayFail, cancelled, expires, purged, truncated bool
	// recorded means that a handler has ended the job since the last seek, and mayReplay that a seek has just moved back.
	recorded, mayReplay bool
	// wasPostponed means that an attempt may have begun in an earlier claim.
	wasPostponed bool
	// ackedWhenGone means that an ack may have come after the deletion of the message, which has the job's ID.
	ackedWhenGone bool

	history, violations []string
}

// run is one delivery of a job.
type run struct {
	wire.Message
	job        *job
	claimBegan queue.Millis
	// started is the start that a status has shown for it.
	started wire.Time
}

func now() queue.Millis { return queue.Millis(time.Now().UnixMilli()) }

func (j *job) path() string { return queuePath + "/jobs/" + j.id }

func (j *job) isPending() bool { return j.state == wire.JobPending }

func (j *job) mayBeGone() bool { return j.truncated || j.expires }

// isHeld reports whether a claim certainly has the job. If so after a request, it had it throughout.
func (j *job) isHeld() bool { return j.holder != nil && now() < j.holder.ClaimExpiresAt.Millis() }

func (j *job) mayHaveCheckpoint(value string) bool {
	return slices.Contains(j.checkpoints, value) || value == "" && len(j.checkpoints) == 0
}

func (j *job) note(format string, args ...any) {
	j.history = append(j.history, time.Now().Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
}

func (m *model) noteAll(event string) {
	for _, j := range m.jobs {
		j.note("%s", event)
	}
}

// require notes a violation. The run continues, so that the history also shows what it leads to.
func (j *job) require(ok bool, format string, args ...any) {
	if violation := fmt.Sprintf(format, args...); !ok && !slices.Contains(j.violations, violation) {
		j.violations = append(j.violations, violation)
		j.note("VIOLATION: %s", violation)
	}
}

// reportViolations prints one job for each kind of first violation.
func (m *model) reportViolations() {
	reported := make(map[string]bool)
	for _, j := range m.jobs {
		if len(j.violations) > 0 && !reported[j.violations[0]] {
			reported[j.violations[0]] = true
			m.t.Errorf("job %s: %s\n%s", j.index, j.violations[0], strings.Join(j.history, "\n"))
		}
	}
}

// jobOf returns the job of a delivery, a result or a dead letter.
func (m *model) jobOf(message wire.Message) *job {
	index, err := strconv.Atoi(message.Headers[indexHeader])
	m.d.Must(err)
	return m.jobs[index]
}

// stateOr returns the state in a response, or stateUnknown in place of its refusal.
func (j *job) stateOr(state string, refusal *wire.Error) string {
	if refusal == nil {
		return state
	}
	j.require(refusal.Code == queue.CodeMessageNotFound, "the request has failed: %+v", *refusal)
	return stateUnknown
}

// checkState takes each state that a response reports or implies.
func (m *model) checkState(j *job, state string) {
	mayBeForgotten := now() > j.sendBegan.Add(lookupTime/2) || m.hasSought && !j.recorded // a replay can replace the records of other jobs
	hasCause := map[string]bool{
		wire.JobPending:      true,
		wire.JobSucceeded:    j.acked,
		wire.JobDeadLettered: j.mayFail,
		wire.JobCancelled:    j.cancelled,
		wire.JobRemoved:      j.purged || j.expires,
		stateUnknown:         mayBeForgotten,
	}
	j.require(hasCause[state], "nothing has caused the state %q", state)
	switch {
	case state == stateUnknown:
	case j.cancelled:
		j.require(state == wire.JobCancelled, "a cancelled job is %s", state)
	case state == wire.JobPending:
		j.require(j.isPending() || j.mayReplay, "the job was %s, and is pending without a retry or a seek", j.state)
	case !j.isPending() && j.outcome != wire.JobPending:
		j.require(state == j.outcome, "the outcome has changed from %s to %s", j.outcome, state)
	}
	j.require(!j.isHeld() || j.cancelled || state == wire.JobPending, "a running job is %s", state)
	j.state = state
	if state != stateUnknown {
		j.outcome = state
	}
}

func (m *model) checkDelivery(message wire.Message, claimBegan queue.Millis) *run {
	j := m.jobOf(message)
	id, checkpoint := cmp.Or(message.Headers[queue.HeaderJobID], message.ID), message.Headers[queue.HeaderProgress]
	j.note("claim at %s: attempt %d of %s until %s, job ID %s, progress %q", claimBegan, message.Attempt, message.ID, message.ClaimExpiresAt, id, checkpoint)
	j.require(id == j.id, "the handler has got another job ID")
	j.require(!j.isHeld(), "two claims hold the job")
	j.require(now() >= j.due && message.Attempt <= maxAttempts, "the job is early, or has no attempt left")
	j.require(j.mayHaveCheckpoint(checkpoint), "want one of the checkpoints %q", j.checkpoints)
	m.checkState(j, wire.JobPending)
	j.holder, j.mayFail = &run{Message: message, job: j, claimBegan: claimBegan}, j.mayFail || message.Attempt == maxAttempts
	return j.holder
}

// checkSettlement takes the response to an ack or a release. Even a receipt that has expired or was released can end its job.
func (m *model) checkSettlement(r *run, how settlement, refusal *wire.Error) {
	j := r.job
	wasHeld, isAck := j.isHeld() && j.holder == r && !j.cancelled, how == ack || how == ackWithResult
	j.note("%s, attempt %d of %s: error %+v", how, r.Attempt, r.ID, refusal)
	j.require(!wasHeld || refusal == nil, "a running job cannot be settled")
	j.holder, j.acked, j.mayFail = nil, j.acked || isAck, j.mayFail || how == reject
	j.wasPostponed, j.ackedWhenGone = j.wasPostponed || how == postpone, j.ackedWhenGone || isAck && j.mayBeGone()
	if m.ordered && !isAck { // the later jobs of its key go back with it
		for _, other := range m.jobs {
			if other.key == j.key {
				other.holder, other.wasPostponed = nil, true
			}
		}
	}
	j.recorded = j.recorded || wasHeld && isAck
	status := m.status(j)
	switch {
	case wasHeld && isAck:
		j.require(status.State == wire.JobSucceeded, "an acknowledged job has not succeeded")
		j.require(r.started <= status.EndedAt, "the job has ended before its start at %s", r.started)
	case wasHeld && how == reject && !j.purged && !j.expires:
		j.require(status.State == wire.JobDeadLettered, "a rejected job has not failed")
	}
}

func (m *model) observe(j *job) (state string) { return m.status(j).State }

func (m *model) observeAll() {
	for _, j := range m.jobs {
		m.observe(j)
	}
}

// status checks the status of a job, and compares that of its message.
func (m *model) status(j *job) wire.JobResult {
	status := m.readStatus(j)
	message, refusal := call[wire.MessageStatus](m, http.MethodGet, workersPath+"/messages/"+j.id, nil)
	state := j.stateOr(stateOfMessage(message), refusal)
	if state != status.State { // the job may just have expired, or lost its last claim
		j.note("message: %+v", message)
		status = m.readStatus(j)
		j.require(state == status.State, "the status of the message disagrees")
	}
	return status
}

func stateOfMessage(s wire.MessageStatus) string {
	switch {
	case s.State == wire.PendingReady, s.State == wire.PendingInFlight, s.State == wire.PendingWaiting:
		return wire.JobPending
	case s.Outcome == wire.OutcomeAcknowledged:
		return wire.JobSucceeded
	}
	return cmp.Or(s.Outcome, s.State)
}

func (m *model) readStatus(j *job) wire.JobResult {
	s, refusal := call[wire.JobResult](m, http.MethodGet, j.path(), nil)
	s.State = j.stateOr(s.State, refusal)
	text, err := json.Marshal(s)
	m.d.Must(err)
	if last := len(j.history) - 1; !strings.HasSuffix(j.history[last], string(text)) {
		j.note("status: %s", text)
	}
	m.checkState(j, s.State)
	j.checkTimes(s)
	j.require(j.isPending() == (s.Phase != ""), "want a phase only while the job is pending")
	j.require(s.Key == j.key || s.Key == "", "the status has another key")
	j.require(!j.isPending() || j.mayHaveCheckpoint(string(s.Progress)), "want one of the checkpoints %q", j.checkpoints)
	if r := j.holder; j.isHeld() && !j.cancelled {
		j.require(s.Phase == wire.PhaseRunning && s.Attempts == r.Attempt && s.MessageID == r.ID, "the status does not show the running attempt")
		j.require(s.StartedAt != 0 && (j.wasPostponed || s.StartedAt.Millis() >= r.claimBegan), "the start is not that of the running attempt")
		r.started = s.StartedAt
	}
	j.require((s.State == wire.JobDeadLettered) == (s.DeadLetter != nil), "want a dead letter if, and only if, the job has failed")
	if s.DeadLetter != nil {
		letter := must[wire.Message](m, http.MethodGet, "/v1/topics/"+s.DeadLetter.Topic+"/messages/"+s.DeadLetter.ID, nil)
		j.require(m.jobOf(letter) == j, "the status names the dead letter of another job")
	}
	return s
}

func (j *job) checkTimes(s wire.JobResult) {
	submitted, started, ended := s.SubmittedAt.Millis(), s.StartedAt.Millis(), s.EndedAt.Millis()
	hasRecord := s.State == wire.JobSucceeded || s.State == wire.JobDeadLettered
	// The time of the submit is in the job's message, which may be gone by the job's end.
	j.require(submitted != 0 || j.mayBeGone() || !hasRecord && !j.isPending(), "the status lacks the time of the submit")
	j.require(submitted == 0 || j.sendBegan <= submitted && submitted <= j.sendEnded, "the time of the submit is not that of its request")
	j.require(started == 0 || s.Phase == wire.PhaseRunning && max(submitted, j.sendBegan) <= started && started <= now(), "the start is wrong")
	j.require(ended != 0 || !hasRecord, "the status lacks the time of the end")
	j.require(ended == 0 || !j.isPending() && max(submitted, j.sendBegan) <= ended && ended <= now(), "the time of the end is wrong")
}

func (m *model) checkPendingList() {
	for _, listed := range must[wire.PendingList](m, http.MethodGet, workersPath+"/pending", nil).Messages {
		if i := slices.IndexFunc(m.runs, func(r *run) bool { return r.ID == listed.ID }); i >= 0 {
			j := m.runs[i].job
			j.require(cmp.Or(listed.JobID, listed.ID) == j.id || listed.JobID == "" && j.mayBeGone(), "the list of pending jobs has another job ID")
		}
	}
}

func (m *model) checkStored() {
	for _, suffix := range []string{wire.ResultsSuffix, wire.DeadLettersSuffix} {
		for _, message := range must[wire.MessageList](m, http.MethodGet, queuePath+suffix+"/messages?limit=1000", nil).Messages {
			j := m.jobOf(message)
			id := message.Headers[queue.HeaderJobID]
			j.require(id == j.id || id == "" && suffix == wire.ResultsSuffix && j.ackedWhenGone, "its message in %s has another job ID", suffix)
		}
	}
}

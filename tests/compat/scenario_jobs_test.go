package compat

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	jobsTopic    = "/v1/topics/jobs"
	asyncTrigger = `{"lambda":"encode","mode":"async","job_timeout":40000,"concurrency":2}`
)

// asyncTriggers stores an asynchronous trigger with one job that is only handed over, one that is started, and two that wait for room.
// A later version must count both jobs, and derive the same claim from the start's token. The state of a second trigger has the
// values that last only briefly.
func (s *scenario) asyncTriggers() {
	const sub = jobsTopic + "/subscriptions/encode"
	receipts := s.runningJobs()
	start := func(receipt, token string) step {
		return step{Do: "POST " + sub + "/extend", Body: fmt.Sprintf(`{"receipts":[%q],"start":%q,"visibility_timeout":40000}`, receipt, token)}
	}
	first := start(receipts[0], "first")
	started := s.do(first.Do, first.Body).Results[0].Receipt
	s.do("POST "+sub+"/pause", "") // TestServe must not call the target
	s.refusedJobs()

	s.record(
		step{Do: "GET " + sub + "/trigger"}, step{Do: "trigger-state jobs/encode"}, step{Do: "trigger-state jobs/refused"},
		step{Do: "POST " + sub + "/resume"}, step{Do: "dispatch jobs/encode"},
		start(receipts[0], "duplicate"), first, start(receipts[1], "second"),
		step{Do: "POST " + sub + "/ack", Body: fmt.Sprintf(`{"receipts":[%q]}`, started)},
		step{Do: "dispatch jobs/encode"}, step{Do: "DELETE " + sub + "/trigger"}, step{Do: "drain " + sub},
	)
}

// runningJobs creates the trigger of jobs/encode, which hands over two of four messages. It returns their receipts.
func (s *scenario) runningJobs() (receipts []string) {
	s.do("PUT "+jobsTopic, "")
	s.do("PUT "+jobsTopic+"/subscriptions/encode", "")
	s.do("PUT "+jobsTopic+"/subscriptions/encode/trigger", asyncTrigger)
	s.do("POST "+jobsTopic+"/messages", `{"messages":[{"body":"0"},{"body":"1"},{"body":"2"},{"body":"3"}]}`)
	s.dispatch(s.t, "jobs/encode")
	for _, m := range s.jobs.take() {
		receipts = append(receipts, m.Receipt.String())
	}
	if len(receipts) != 2 {
		s.t.Fatalf("got %d jobs, want 2", len(receipts))
	}
	return receipts
}

// refusedJobs stores the state of jobs/refused, with a lowered concurrency and the note of a settlement.
func (s *scenario) refusedJobs() {
	const sub = jobsTopic + "/subscriptions/refused"
	s.do("PUT "+sub, "")
	s.do("POST "+sub+"/pause", "")
	s.do("PUT "+sub+"/trigger", asyncTrigger)
	now := queue.MillisOf(s.now())
	state := &record.TriggerState{Trigger: s.triggerID(s.t, "jobs/refused"), Expires: now.Add(trigger.StateTTL)}
	state.Jobs.RefusalLimit = record.RefusalLimit{Limit: 2, RaiseAt: now.Add(time.Second), RaisedFrom: 1, Pause: 4 * time.Second}
	s.addAdvisory(state)
	state.SetSettleNote(record.NoteSettled)
	_, err := s.records.Apply(s.t.Context(), meta.Put{Record: state, If: meta.Absent(), Version: meta.NewVersion(queue.NewIDs(nil))})
	must(s.t, err)
}

// triggerID returns the ID of the trigger of "topic/subscription".
func (n *node) triggerID(t *testing.T, subscription string) string {
	t.Helper()
	topic, name, _ := strings.Cut(subscription, "/")
	m, err := n.system.Catalog.Reload(t.Context(), topic)
	must(t, err)
	return m.Subscriptions[name].Trigger.ID
}

// readTriggerState returns what a trigger's state says about its jobs, in the form of decoded JSON.
func (n *node) readTriggerState(t *testing.T, subscription string) any {
	t.Helper()
	state, _, err := meta.Fetch[*record.TriggerState](t.Context(), n.records, record.TriggerStateKey(n.triggerID(t, subscription)))
	must(t, err)
	jobs := state.Jobs
	return map[string]any{
		"note": string(state.SettleNote()), "counted": jobs.Counted, "at_most": float64(jobs.AtMost), "limit": float64(jobs.Limit),
		"raise_at": float64(jobs.RaiseAt), "raised_from": float64(jobs.RaisedFrom), "pause": jobs.Pause.Seconds(),
	}
}

// jobTarget is the target of all asynchronous triggers. It accepts every job.
type jobTarget struct {
	mu       sync.Mutex // guards accepted
	accepted []trigger.Message
}

// Deliver implements trigger.Target.
func (j *jobTarget) Deliver(_ context.Context, b trigger.Batch) trigger.Result {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.accepted = append(j.accepted, b.Messages...)
	return trigger.Result{}
}

// take returns the jobs since its last call, ordered by offset.
func (j *jobTarget) take() (accepted []trigger.Message) {
	j.mu.Lock()
	defer j.mu.Unlock()
	accepted, j.accepted = j.accepted, nil
	slices.SortFunc(accepted, func(a, b trigger.Message) int { return int(a.ID.Offset) - int(b.ID.Offset) })
	return accepted
}

// takeBodies is take in the form of decoded JSON. It returns nil if there are no jobs.
func (j *jobTarget) takeBodies() any {
	var bodies []any
	for _, m := range j.take() {
		bodies = append(bodies, string(m.Body))
	}
	if bodies == nil {
		return nil
	}
	return bodies
}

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

// refusedJobs stores the state of jobs/refused, with a lowered concurrency, a record of starts and the note of a settlement.
func (s *scenario) refusedJobs() {
	const sub = jobsTopic + "/subscriptions/refused"
	s.do("PUT "+sub, "")
	s.do("POST "+sub+"/pause", "")
	s.do("PUT "+sub+"/trigger", asyncTrigger)
	now := queue.MillisOf(s.now())
	state := &record.TriggerState{Trigger: s.trigger(s.t, "jobs/refused").ID, Expires: now.Add(trigger.StateTTL)}
	state.Jobs.RefusalLimit = record.RefusalLimit{Limit: 2, RaiseAt: now.Add(time.Second), RaisedFrom: 1, Pause: 4 * time.Second}
	s.addAdvisory(state)
	state.SetSettleNote(record.NoteSettled)
	state.SetStarts(record.TriggerStarts{Modified: now, Started: now + 1, Refused: now + 2, Doubted: now + 3, RefusingSince: now + 4})
	state.SetStartLimit(record.StartLimit{Limit: 1, CheckAt: now.Add(time.Minute), Pause: time.Minute, LoweredAt: now, Capacity: 3, Grown: true})
	_, err := s.records.Apply(s.t.Context(), meta.Put{Record: state, If: meta.Absent(), Version: meta.NewVersion(queue.NewIDs(nil))})
	must(s.t, err)
}

// trigger returns the trigger of "topic/subscription".
func (n *node) trigger(t *testing.T, subscription string) *record.Trigger {
	t.Helper()
	topic, name, _ := strings.Cut(subscription, "/")
	m, err := n.system.Catalog.Reload(t.Context(), topic)
	must(t, err)
	return m.Subscriptions[name].Trigger
}

// readTriggerState returns what a trigger's state says about its jobs, in the form of decoded JSON.
func (n *node) readTriggerState(t *testing.T, subscription string) any {
	t.Helper()
	config := n.trigger(t, subscription)
	state, _, err := meta.Fetch[*record.TriggerState](t.Context(), n.records, record.TriggerStateKey(config.ID))
	must(t, err)
	jobs, starts, limit := state.Jobs, state.Starts(), state.StartLimit(config)
	return map[string]any{
		"note": string(state.SettleNote()), "counted": jobs.Counted, "at_most": float64(jobs.AtMost), "limit": float64(jobs.Limit),
		"raise_at": float64(jobs.RaiseAt), "raised_from": float64(jobs.RaisedFrom), "pause": jobs.Pause.Seconds(),
		"starts": map[string]any{
			"modified": float64(starts.Modified), "started": float64(starts.Started), "refused": float64(starts.Refused),
			"doubted": float64(starts.Doubted), "refusing_since": float64(starts.RefusingSince),
		},
		"start_limit": map[string]any{
			"limit": float64(limit.Limit), "check_at": float64(limit.CheckAt), "pause": limit.Pause.Seconds(),
			"lowered_at": float64(limit.LoweredAt), "capacity": float64(limit.Capacity), "grown": limit.Grown,
		},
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

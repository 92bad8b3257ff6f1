package sim

import (
	"math/rand/v2"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func jobMutations() []Mutation {
	all := []Mutation{
		{Name: "jobs: the release of a lease ignores a settle's note", Rule: ruleAsleep, Records: overwritesNotes},
		onPuts("jobs: the release of a lease leaves no note", func(s *record.TriggerState) {
			if s.SettleNote() == record.NoteAwaited {
				s.SetSettleNote("")
			}
		}).detectedBy(ruleAsleep),
		{Name: "jobs: the stored bound leaves out the dispatcher's own jobs", Rule: ruleConcurrency, Records: neverRaisesBounds},
		{Name: "jobs: a start ignores the expiry", Rule: ruleStart, startIgnoresExpiry: true},
	}
	for i := range all {
		all[i].Workload = jobsWorkload
	}
	return all
}

// releasedState returns the state with which an op releases a trigger's lease, or nil.
func releasedState(op meta.Op) *record.TriggerState {
	put, _ := op.(meta.Put)
	if state, ok := put.Record.(*record.TriggerState); ok && state.Owner == 0 {
		return state
	}
	return nil
}

// overwritesNotes lets the release of a lease succeed although a settle has left a note since its holder last looked.
func overwritesNotes(s meta.Store, _ *rand.Rand) meta.Store {
	m := &mutant{Store: s}
	m.rewrite = func(ops []meta.Op) []meta.Op {
		if put, _ := ops[0].(meta.Put); releasedState(put) != nil {
			if stored, ok := m.find(put.Target()).(*record.TriggerState); ok && stored.SettleNote() == record.NoteSettled {
				put.If = meta.Any()
				ops[0] = put
			}
		}
		return ops
	}
	return m
}

// neverRaisesBounds stores no higher bound of the running jobs than the first holder of the lease has left.
func neverRaisesBounds(s meta.Store, _ *rand.Rand) meta.Store {
	bounds := make(map[string]int)
	return &mutant{Store: s, rewrite: func(ops []meta.Op) []meta.Op {
		if put, _ := ops[0].(meta.Put); releasedState(put) != nil {
			state := *releasedState(put)
			if last, ok := bounds[state.Trigger]; ok {
				state.Jobs.AtMost = min(state.Jobs.AtMost, last)
			}
			bounds[state.Trigger], put.Record = state.Jobs.AtMost, &state
			ops[0] = put
		}
		return ops
	}}
}

// mutateStart returns the process that gets a start. With startIgnoresExpiry, that is one whose clock is so far behind that it finds no
// claim expired, which the model does not know.
func (j *jobs) mutateStart(inst *instance, req *consume.StartRequest) *instance {
	const behind = time.Hour
	if m := j.w.opts.Mutation; m == nil || !m.startIgnoresExpiry {
		return inst
	}
	if j.lateClock == nil {
		j.lateClock = j.w.buildInstance(-behind, binding{})
		j.lateClock.skew = 0
	}
	req.Visibility = min(req.Visibility+behind, queue.MaxVisibilityTimeout)
	return j.lateClock
}

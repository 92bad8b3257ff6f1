package history

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// The lease model: epochs are consecutive, and a new holder finds the value of the last commit that took effect. Only
// the newest epoch may commit, consider itself valid, or release. A lease can be taken over no sooner than one TTL
// after its holder's last write began.

const leaseModel = "lease"

// clockSlack exceeds the difference that a Recorder introduces between equal clock readings.
const clockSlack = time.Millisecond

// leaseState is the state of a lease. It must be comparable.
type leaseState struct {
	epoch, value uint64
	// free means that the lease was released. ends is the earliest time at which it can be taken over, and now is a
	// lower bound on the time of the latest step.
	free      bool
	ends, now time.Duration
}

func (s leaseState) String() string {
	return fmt.Sprintf("epoch %d, value %d, free %v, until %v, now %v", s.epoch, s.value, s.free || s.epoch == 0, s.ends, s.now)
}

type leaseStep struct{ *Lease }

// readOnly implements step. Rejections and validity checks change nothing.
func (t leaseStep) readOnly() bool { return t.Kind == Holds || t.Outcome == Rejected }

// String implements step.
func (t leaseStep) String() string {
	result := [...]string{"unknown", "ok", "rejected", "no effect"}[t.Outcome]
	switch t.Kind {
	case Acquire:
		if t.Outcome == OK {
			return fmt.Sprintf("acquire: epoch %d, finds %d", t.Epoch, t.Value)
		}
		return "acquire: " + result
	case Commit:
		return fmt.Sprintf("commit %d under epoch %d: %s", t.Value, t.Epoch, result)
	case Holds:
		return fmt.Sprintf("valid in epoch %d", t.Epoch)
	}
	return fmt.Sprintf("release epoch %d: %s", t.Epoch, result)
}

func nextLease(s leaseState, t leaseStep) []leaseState {
	s.now = max(s.now, t.Call)
	if s.now > t.Return {
		return nil
	}
	isHolder := t.Kind != Acquire && s.epoch == t.Epoch && !s.free
	switch t.Outcome {
	case Rejected:
		// An acquire is rejected only while the lease is held, and a holder is fenced only if its epoch is not the
		// newest.
		if t.Kind == Acquire && (s.free || s.epoch == 0) || isHolder {
			return nil
		}
		return []leaseState{s}
	case OK:
		return t.effect(s, isHolder)
	}
	return append(t.effect(s, isHolder), s)
}

// effect returns the state after the step takes effect, or nil if it cannot. A step with an unknown outcome has no
// result to compare.
func (t leaseStep) effect(s leaseState, isHolder bool) []leaseState {
	switch t.Kind {
	case Acquire:
		if t.Outcome == OK && (t.Epoch != s.epoch+1 || t.Value != s.value) {
			return nil
		}
		if !s.free && s.epoch > 0 {
			s.now = max(s.now, s.ends-clockSlack)
		}
		if s.now > t.Return {
			return nil
		}
		s.epoch, s.free, s.ends = s.epoch+1, false, t.Call+t.TTL
		return []leaseState{s}
	case Commit:
		s.value, s.ends = t.Value, t.Call+t.TTL
	case ReleaseLease:
		s.free = true
	case Holds:
	}
	if !isHolder {
		return nil
	}
	return []leaseState{s}
}

func leaseParts(h *History) []part {
	steps := make(map[string][]step)
	for _, l := range h.Leases {
		if l.Outcome != NoEffect {
			own := *l
			own.Span = l.Span.forOutcome(l.Outcome)
			steps[l.Name] = append(steps[l.Name], leaseStep{&own})
		}
	}
	var out []part
	for _, name := range slices.Sorted(maps.Keys(steps)) {
		out = append(out, part{
			model: leaseModel, key: name, steps: steps[name],
			states: nondeterministic(leaseState{}, nextLease, same[leaseState]),
		})
	}
	return out
}

package trigger

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// A trigger's health is stored in the record of its lease, and so is written along with the lease.

// successSaveInterval is how old the stored last success may become before it alone justifies a write.
const successSaveInterval = time.Minute

// healthOf returns the stored health, without the failures that occurred under an earlier config of t.
func (st *state) healthOf(t *record.Trigger) record.TriggerHealth {
	if st.Modified < t.Modified {
		return reconfigured(st.TriggerHealth)
	}
	return st.TriggerHealth
}

// fetch reads the lease's record, and adopts its health unless the dispatcher has recorded outcomes of its own.
func (h *targetHealth) fetch(ctx context.Context) error {
	if err := h.lease.fetch(ctx); err != nil {
		return err
	}
	if !h.recorded {
		h.TriggerHealth = h.lease.state.healthOf(h.view.sub.Trigger)
	}
	h.adoptDeferral()
	return nil
}

// adoptDeferral adopts a Retry-After that another dispatcher has stored.
func (h *targetHealth) adoptDeferral() {
	stored := h.lease.state.healthOf(h.view.sub.Trigger)
	if stored.DeferredUntil > h.DeferredUntil && retryAfterActive(&stored, h.clock.Millis()) {
		h.DeferredUntil = stored.DeferredUntil
	}
}

// adoptRecovery ends the cooldown if another dispatcher has stored a newer success. A probe that takes minutes outlasts its dispatcher's
// term, so the holder of the lease would never see one succeed.
func (h *targetHealth) adoptRecovery() {
	if stored := h.lease.state.healthOf(h.view.sub.Trigger); h.inCooldown() && stored.Cooldown == 0 && stored.LastSuccess > h.LastSuccess {
		h.TriggerHealth = recovered(h.TriggerHealth)
		h.LastSuccess = stored.LastSuccess
	}
}

// changed reports whether the health has changed enough to justify a write.
func (h *targetHealth) changed() bool {
	stored := &h.lease.state.TriggerHealth
	return h.LastFailure > stored.LastFailure || h.DeferredUntil > stored.DeferredUntil || h.LastSuccess > stored.LastSuccess &&
		(stored.LastFailure > stored.LastSuccess || h.LastSuccess.Sub(stored.LastSuccess) >= successSaveInterval)
}

// deferralUnsaved reports whether the target has sent a Retry-After that other dispatchers cannot see yet.
func (h *targetHealth) deferralUnsaved() bool {
	return h.recorded && h.DeferredUntil > h.lease.state.DeferredUntil
}

// mergeInto is the stateEdit that stores the health. While another dispatcher holds the lease, it adds only the last
// success, which ends a cooldown, the last failure and a Retry-After.
func (h *targetHealth) mergeInto(next *record.TriggerState, heldByOther bool) {
	modified := h.view.sub.Trigger.Modified
	h.adoptRecovery()
	if heldByOther && next.Modified == modified && h.Failures == 0 && h.LastSuccess > next.LastSuccess {
		next.TriggerHealth = recovered(next.TriggerHealth)
	}
	next.LastSuccess = max(next.LastSuccess, h.LastSuccess)
	if h.LastFailure > next.LastFailure {
		next.LastFailure, next.LastError = h.LastFailure, h.LastError
	}
	h.adoptDeferral()
	if next.Modified == modified {
		next.DeferredUntil = h.DeferredUntil
	}
	if !heldByOther {
		merged := h.TriggerHealth
		merged.LastSuccess, merged.LastFailure, merged.LastError = next.LastSuccess, next.LastFailure, next.LastError
		next.TriggerHealth = merged
		next.Modified = modified
	}
}

package trigger

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Suspension is the reason why a trigger delivers nothing although nobody has paused it. Its messages wait as in a pause.
type Suspension int

// The values of Suspension.
const (
	NotSuspended Suspension = iota
	// SuspendedByRename means that the topic was renamed out of the scope of the token that set the trigger.
	SuspendedByRename
	// SuspendedByRevocation means that a token with a scope has set the trigger, and that no such token manages the topic any more.
	SuspendedByRevocation
	// SuspendedInCopy means that the store is a copy: see package copyhold.
	SuspendedInCopy
	// SuspendedUnverified means that the keys cannot be read, so that the one that made an SNS subscription may have been removed.
	SuspendedUnverified
)

// holds are the causes of suspensions that are not in a topic's records. So no write announces their end: commits and ticks keep
// waking the triggers that they suspend, whose dispatchers return at once.
type holds struct {
	copy bool
	// managed is the result of Hooks.ManagedScope.
	managed record.Scope
	// keys is the result of Hooks.KeyScope, unless that has failed, which sets keysUnknown.
	keys        record.Scope
	keysUnknown bool
}

// currentHolds returns the error of copyhold.Hold.Verdict, along with the other holds.
func (s *Service) currentHolds(ctx context.Context) (h holds, err error) {
	if s.ManagedScope != nil {
		h.managed = s.ManagedScope()
	}
	h.copy, err = s.Hold.Holds(ctx)
	return h, err
}

// addKeys adds the holds that the keys put on subscriptions with triggers. A failure to read them stops no other trigger.
func (s *Service) addKeys(ctx context.Context, h holds, subs ...*record.Subscription) holds {
	var since queue.Millis
	for _, sub := range subs {
		if needsKey(sub.Trigger) {
			since = max(since, sub.Trigger.Modified)
		}
	}
	if since != 0 && s.KeyScope != nil {
		var err error
		h.keys, err = s.KeyScope(ctx, since)
		h.keysUnknown = err != nil
	}
	return h
}

// needsKey reports whether a trigger is an SNS subscription that a key with a scope has made.
func needsKey(t *record.Trigger) bool { return t.SNS.Protocol != "" && t.Scope.Sources() != "" }

func (h holds) suspensionOf(m *catalog.Map, sub *record.Subscription) Suspension {
	switch {
	case suspended(m, sub):
		return SuspendedByRename
	case sub.Trigger.Scope.Sources() != "" && !h.managed.Covers(m.Name):
		return SuspendedByRevocation
	case needsKey(sub.Trigger) && !h.keysUnknown && !h.keys.Covers(m.Name):
		return SuspendedByRevocation
	case h.copy:
		return SuspendedInCopy
	case needsKey(sub.Trigger) && h.keysUnknown:
		return SuspendedUnverified
	}
	return NotSuspended
}

// stop reports whether a subscription's trigger is paused or suspended.
func (h holds) stop(m *catalog.Map, sub *record.Subscription) bool {
	return paused(m, sub) || h.suspensionOf(m, sub) != NotSuspended
}

// message returns what the trigger's health shows in place of an error.
func (s Suspension) message() string {
	switch s {
	case SuspendedByRename:
		return catalog.SuspensionMessage("trigger")
	case SuspendedByRevocation:
		return "the trigger is suspended: it was set by a token with prefixes, and no such token manages its topic any more; set it again to resume it"
	case SuspendedInCopy:
		return "the trigger is suspended, because this deployment is a copy; spillway status shows how to resume it"
	case SuspendedUnverified:
		return "the subscription's messages wait, because the keys of the SQS and SNS APIs cannot be read"
	case NotSuspended:
	}
	return ""
}

package topiccmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// retentionState is a snapshot of a topic, taken before and after a change of its retention.
type retentionState struct {
	// age (in seconds) and bytes are the topic's retention limits. 0 means no limit.
	age   float64
	bytes int64
	// subscriptions maps each subscription's name to its status.
	subscriptions map[string]*wire.SubscriptionStatus
}

func limitsOf(t *client.Topic) (state retentionState) {
	if r := t.Config.Retention; r != nil {
		if r.Age != nil {
			state.age = *r.Age
		}
		if r.Bytes != nil {
			state.bytes = *r.Bytes
		}
	}
	return state
}

// stricter reports whether limit a keeps less than b, where 0 is no limit.
func stricter[T int64 | float64](a, b T) bool { return a != 0 && (b == 0 || a < b) }

func unfinishedOf(st *wire.SubscriptionStatus) uint64 { return st.Ready + st.InFlight + st.Delayed }

// readStatuses reads the status of a topic's subscriptions. After an error it returns those read so far.
func readStatuses(ctx context.Context, s *app.Connection, topic string) (map[string]*wire.SubscriptionStatus, error) {
	all := make(map[string]*wire.SubscriptionStatus)
	for entry, err := range s.Client.ListSubscriptions(ctx, topic) {
		if err != nil {
			return all, err
		}
		sub, err := s.Client.GetSubscription(ctx, topic, entry.Name)
		if err != nil {
			return all, err
		}
		if sub.Status != nil {
			all[sub.Name] = sub.Status
		}
	}
	return all, nil
}

// snapshotUnread takes a snapshot before a truncation. Call the returned function afterwards with the number of dropped
// messages, to warn about subscriptions that had not finished them. The counts are upper bounds, because consumers keep
// running in the meantime.
func snapshotUnread(ctx context.Context, env *app.Env, s *app.Connection, topic string) func(dropped uint64) {
	read := func() (map[string]*wire.SubscriptionStatus, error) {
		ctx, cancel := context.WithTimeout(ctx, s.Timeout/4)
		defer cancel()
		return readStatuses(ctx, s, topic)
	}
	before, errBefore := read()
	return func(dropped uint64) {
		if dropped == 0 {
			return
		}
		after, err := read()
		if err := cmp.Or(errBefore, err); err != nil {
			env.Warn("could not check which subscriptions lose messages: " + exit.Line(err, ""))
		}
		for _, name := range slices.Sorted(maps.Keys(after)) {
			if previous, left := before[name], unfinishedOf(after[name]); previous != nil && unfinishedOf(previous) > left {
				env.Warn(fmt.Sprintf("subscription %s had not finished up to %s of the dropped messages",
					name, units.Group(min(dropped, unfinishedOf(previous)-left))))
			}
		}
	}
}

// retentionBefore reads the state before a patch. It leaves most of the command's timeout for the change itself.
func retentionBefore(ctx context.Context, s *app.Connection, topic string, patch *client.Retention) (retentionState, error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout/4)
	defer cancel()
	t, err := s.Client.GetTopic(ctx, topic)
	if err != nil {
		return retentionState{}, err
	}
	state := limitsOf(t)
	if patch.Age != nil && stricter(*patch.Age, state.age) {
		state.subscriptions, err = readStatuses(ctx, s, topic)
	}
	return state, err
}

// updateRetention applies a patch that sets the retention age or size, and reports which subscriptions lose or have
// lost messages. A failure to determine that is only a warning, because it must not prevent raising the retention.
func updateRetention(ctx context.Context, env *app.Env, s *app.Connection, topic string, patch client.TopicPatch) error {
	before, checkErr := retentionBefore(ctx, s, topic, patch.Retention)
	t, err := s.Client.UpdateTopic(ctx, topic, patch)
	if err != nil {
		return err
	}
	if err := printTopic(s, t); err != nil {
		return err
	}
	after := limitsOf(t)
	// Raising the age makes expired messages readable again if the compactor has not dropped them yet.
	revived := stricter(before.age, after.age) && t.OldestAt != 0 &&
		t.ModifiedAt.Millis().Sub(t.OldestAt.Millis()) >= time.Duration(before.age*float64(time.Second))
	if revived || stricter(after.age, before.age) || stricter(after.bytes, before.bytes) {
		if after.subscriptions, err = readStatuses(ctx, s, topic); err != nil {
			checkErr = err
		}
	}
	if checkErr != nil {
		env.Warn("could not check which subscriptions lose messages: " + exit.Line(checkErr, ""))
	}
	var skipped uint64
	for _, name := range slices.Sorted(maps.Keys(after.subscriptions)) {
		warnOfLowerLimits(env, t, name, before, after)
		if revived {
			skipped = max(skipped, warnOfSkipped(env, topic, t, name, after.subscriptions[name]))
		}
	}
	switch {
	case patch.Retention.Age != nil && t.Lost != nil:
		return lostError(t)
	case skipped > 0:
		return &exit.PartialError{
			Failed: skipped, Total: t.Messages.Stored,
			What: "restored for every subscription; the new age applies, and subscription seek delivers them",
		}
	}
	return nil
}

// warnOfLowerLimits warns about the unread messages that a subscription loses to a lower age or size limit.
func warnOfLowerLimits(env *app.Env, t *client.Topic, name string, before, after retentionState) {
	previous, left := before.subscriptions[name], unfinishedOf(after.subscriptions[name])
	// The age of the oldest message distinguishes a loss from messages that consumers finished in the meantime.
	if previous != nil && previous.OldestAge != nil && *previous.OldestAge >= after.age && unfinishedOf(previous) > left {
		env.Warn(fmt.Sprintf("subscription %s loses %s unread messages that are older than the new retention age",
			name, units.Group(unfinishedOf(previous)-left)))
	}
	if !stricter(after.bytes, before.bytes) || t.Messages.Bytes == 0 {
		return
	}
	// The compactor applies the size later, so the loss is estimated from the mean size of a message.
	if kept := uint64(float64(t.Messages.Stored) * min(1, float64(after.bytes)/float64(t.Messages.Bytes))); left > kept && kept < t.Messages.Stored {
		env.Warn(fmt.Sprintf("subscription %s will lose about %s unread messages when the compactor applies the new retention size",
			name, units.Group(left-kept)))
	}
}

// warnOfSkipped warns if a subscription may have skipped messages that are readable again, and returns their number.
// That is an upper bound, because the subscription's count includes messages that are no longer stored.
func warnOfSkipped(env *app.Env, topic string, t *client.Topic, name string, st *wire.SubscriptionStatus) uint64 {
	skipped := min(st.DroppedUnread, t.Messages.Stored-min(t.Messages.Stored, unfinishedOf(st)))
	if skipped > 0 {
		env.Warn(fmt.Sprintf("subscription %s has skipped up to %s messages that had aged out and are still stored; "+
			"to receive them (and to replay the stored messages that it has finished), run: spillway subscription seek %s %s --to earliest",
			name, units.Group(skipped), topic, name))
	}
	return skipped
}

// lostError returns the partial failure of setting a retention age that cannot save the messages in t.Lost.
func lostError(t *client.Topic) error {
	return &exit.PartialError{
		Failed: t.Lost.Messages, Total: t.Lost.Messages + t.Messages.Stored,
		What: "saved, because they had expired by the former retention age; the new age applies to the others",
	}
}

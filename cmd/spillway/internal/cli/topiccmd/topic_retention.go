package topiccmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// retentionAge returns a topic's retention age in seconds, or 0 for no limit.
func retentionAge(t *client.Topic) float64 {
	return render.ValueOf(render.ValueOf(t.Config.Retention).Age)
}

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

// retentionBefore returns the retention age before a patch, and what the patch will drop. It leaves most of the command's
// timeout for the change itself.
func retentionBefore(ctx context.Context, s *app.Connection, topic string, patch *client.TopicPatch) (age float64, _ *client.TopicEffect, _ error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout/4)
	defer cancel()
	t, err := s.Client.GetTopic(ctx, topic)
	if err != nil {
		return 0, nil, err
	}
	effect, err := s.Client.DryRunTopic(ctx, topic, client.TopicChange{Update: patch})
	return retentionAge(t), effect, err
}

// updateRetention applies a patch that sets the retention age or size, and reports which subscriptions lose or have
// lost messages. A failure to determine that is only a warning, because it must not prevent raising the retention.
func updateRetention(ctx context.Context, env *app.Env, s *app.Connection, topic string, patch client.TopicPatch, report func(*client.Topic) error) error {
	oldAge, effect, checkErr := retentionBefore(ctx, s, topic, &patch)
	t, err := s.Client.UpdateTopic(ctx, topic, patch)
	if err != nil {
		return err
	}
	if err := report(t); err != nil {
		return err
	}
	if checkErr == nil {
		warnOfLowerLimits(env, effect)
	}
	// Raising the age makes expired messages readable again if the compactor has not dropped them yet.
	raised := oldAge != 0 && (retentionAge(t) == 0 || retentionAge(t) > oldAge)
	var skipped uint64
	if raised && t.OldestAt != 0 && t.ModifiedAt.Millis().Sub(t.OldestAt.Millis()).Seconds() >= oldAge {
		statuses, err := readStatuses(ctx, s, topic)
		checkErr = cmp.Or(checkErr, err)
		for _, name := range slices.Sorted(maps.Keys(statuses)) {
			n, err := countSkipped(ctx, s, topic, t, oldAge, name, statuses[name])
			warnOfSkipped(env, topic, name, n)
			skipped, checkErr = max(skipped, n), cmp.Or(checkErr, err)
		}
	}
	if checkErr != nil {
		env.Warn("could not check which subscriptions lose messages: " + exit.Line(checkErr, ""))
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

// warnOfLowerLimits warns about the unread messages that subscriptions lose to a lower age or size limit.
func warnOfLowerLimits(env *app.Env, effect *client.TopicEffect) {
	for _, name := range slices.Sorted(maps.Keys(effect.Unread)) {
		env.Warn(fmt.Sprintf("subscription %s loses %s to the new retention", name, render.UpTo(effect.Unread[name], "unread message")))
	}
	if effect.More {
		env.Warn("there were too many messages to count, so subscriptions may lose more")
	}
}

// lastClaimSlack is how far the reported time of a subscription's last claim may be behind.
const lastClaimSlack = 10 * time.Second

// countSkipped returns how many messages a subscription may have skipped that the raised retention age of t has made readable
// again. That is an upper bound, because a cursor does not tell skipped messages from finished ones. With an error, the bound
// is less exact.
func countSkipped(
	ctx context.Context, s *app.Connection, topic string, t *client.Topic, oldAge float64, name string, st *wire.SubscriptionStatus,
) (uint64, error) {
	// Only a claim skips messages, and only those that have reached the age. DroppedUnread also counts the messages that the
	// compactor has dropped, and those that are too old even for the new age.
	oldestReadable := t.OldestAt.Millis()
	if age := retentionAge(t); age != 0 {
		oldestReadable = max(oldestReadable, t.ModifiedAt.Millis().Add(-time.Duration(age*float64(time.Second))))
	}
	if st.DroppedUnread == 0 || st.LastClaimAt == 0 || st.LastClaimAt.Millis().Add(lastClaimSlack).Sub(oldestReadable).Seconds() < oldAge {
		return 0, nil
	}
	readable := t.Messages.Stored
	seek := &wire.SeekRequest{To: &wire.Position{Word: wire.Earliest}}
	effect, err := s.Client.DryRunSubscription(ctx, topic, name, client.SubscriptionChange{Seek: seek})
	if err == nil {
		readable = effect.Remaining
	}
	return min(st.DroppedUnread, readable-min(readable, unfinishedOf(st))), err
}

func warnOfSkipped(env *app.Env, topic, name string, skipped uint64) {
	if skipped > 0 {
		env.Warn(fmt.Sprintf("subscription %s has skipped up to %s messages that had aged out and are still stored; "+
			"to receive them (and to replay the stored messages that it has finished), run: spillway subscription seek %s %s --to earliest",
			name, units.Group(skipped), topic, name))
	}
}

// lostError returns the partial failure of setting a retention age that cannot save the messages in t.Lost.
func lostError(t *client.Topic) error {
	return &exit.PartialError{
		Failed: t.Lost.Messages, Total: t.Lost.Messages + t.Messages.Stored,
		What: "saved, because they had expired by the former retention age; the new age applies to the others",
	}
}

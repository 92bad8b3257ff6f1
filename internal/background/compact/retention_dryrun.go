package compact

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// dryRunTime is how long a dry run reads refs before it reports a partial count.
const dryRunTime = 5 * time.Second

// Loss is what a new retention drops in addition to the current one.
type Loss struct {
	Messages, Bytes uint64
	// Unread counts the unfinished ones among these messages, by subscription.
	Unread map[string]uint64
	// Unfinished means that a subscription or reader group has not finished one of them, or that the topic has neither.
	Unfinished bool
	// More means that the counts are lower bounds, because not all refs were read.
	More bool
}

// DryRunRetention returns what a topic would lose with other limits. It moves the cuts of a retention pass, first by the
// current limits and then by the new ones, and drops nothing.
func (s *Service) DryRunRetention(ctx context.Context, topic *record.Topic, limits record.Retention) (Loss, error) {
	if limits == topic.Config.Retention || limits == (record.Retention{}) {
		return Loss{}, nil
	}
	rp := s.newRetentionPass()
	rp.dryRun = true
	rp.turnEnd = rp.now.Add(dryRunTime)
	all, err := rp.load(ctx, topic.ID)
	if err != nil {
		return Loss{}, err
	}
	rp.topic = new(*topic)
	rp.topic.Config.Retention = limits
	if all, err = rp.loadSegments(ctx, all); err != nil {
		return Loss{}, err
	}
	defer func() {
		for _, sc := range all {
			sc.closeRefs()
		}
	}()
	for _, sc := range all {
		sc.shared = true // skips the pages below the topic's start
		if err := rp.openRefs(ctx, sc); err != nil {
			return Loss{}, err
		}
	}
	for _, retention := range []record.Retention{topic.Config.Retention, limits} {
		if err := rp.moveCuts(ctx, all, retention); err != nil {
			return Loss{}, err
		}
	}
	return rp.loss(ctx, all)
}

// moveCuts advances all cuts by the given limits. The segments then count only the messages that this call has passed.
func (rp *retentionPass) moveCuts(ctx context.Context, all []*segmentCut, limits record.Retention) error {
	// Consumers lose a message when it reaches the age, but the compactor waits for ClockSlack more. So the dry run looks
	// that far ahead, except for the "consumed" limit, which has no slack.
	rp.now = rp.Clock.Millis().Add(queue.ClockSlack)
	if limits.Consumed > 0 {
		limits.Consumed += queue.ClockSlack
	}
	rp.topic.Config.Retention = limits
	for _, sc := range all {
		clear(sc.dropped)
		sc.lost = nil
		if sc.nextRef == nil || !rp.hasLimits() {
			continue
		}
		if err := rp.leaveBacklog(rp.advanceCut(ctx, sc)); err != nil {
			return err
		}
	}
	return rp.applySizeLimit(ctx, all)
}

func (rp *retentionPass) loss(ctx context.Context, all []*segmentCut) (Loss, error) {
	unread, err := rp.countUnread(ctx, all)
	if err != nil {
		return Loss{}, err
	}
	loss := Loss{Unread: unread, Unfinished: len(unread) > 0, More: rp.hasBacklog || rp.busy}
	for _, sc := range all {
		if n := len(sc.lost); n > 0 && !loss.Unfinished {
			read, err := rp.readByGroups(ctx, sc)
			if err != nil {
				return Loss{}, err
			}
			// A later subscription starts at the earliest message.
			loss.Unfinished = read < sc.lost[n-1].Hi || len(rp.subs)+len(rp.groups) == 0 && !rp.topic.NeedsNoSubscription()
		}
		for reason, dropped := range sc.dropped {
			if reason != record.DropExpired {
				loss.Messages += dropped.Messages
				loss.Bytes += dropped.Bytes
			}
		}
	}
	return loss, nil
}

// CompactsMore reports whether a new config turns on compaction by key, or extends it to unread messages.
func CompactsMore(old, updated *record.TopicConfig) bool {
	return updated.Compaction == record.LatestPerKey && (old.Compaction != record.LatestPerKey || updated.CompactUnread && !old.CompactUnread)
}

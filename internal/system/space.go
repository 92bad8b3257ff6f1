package system

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

const (
	shortOfSpace = "the disk is short of space, but "
	// maxNamedForks bounds the forks that a warning names.
	maxNamedForks = 3
)

// TopicSpaceWarning explains what will keep bodies on a disk that is short of space when a topic is purged, truncated or
// deleted, and must be called before that. It returns "" if nothing will, and makes no store call if the disk has space.
func (s *System) TopicSpaceWarning(ctx context.Context, topic string) string {
	if !s.Compact.Disk.Short() {
		return ""
	}
	reasons, err := s.describeHolders(ctx, topic)
	switch {
	case err != nil: // the operation that frees space must not fail because of its warning
		return shortOfSpace + "a fork, a backup or a presigned URL may keep some bodies: the server could not check that"
	case len(reasons) == 0:
		return ""
	}
	return shortOfSpace + "some bodies may stay: " + strings.Join(reasons, "; ")
}

// SubscriptionSpaceWarning is TopicSpaceWarning for an operation that removes messages from only one subscription.
func (s *System) SubscriptionSpaceWarning() string {
	if !s.Compact.Disk.Short() {
		return ""
	}
	return shortOfSpace + "the topic keeps the bodies until its retention drops them: purge the topic to free them now"
}

func (s *System) describeHolders(ctx context.Context, topic string) (reasons []string, _ error) {
	m, err := s.Topics.Reload(ctx, topic)
	if err != nil {
		return nil, err
	}
	holders, err := s.Compact.Holders(ctx, m.Topic)
	if err != nil {
		return nil, err
	}
	if len(holders.Forks) > 0 {
		reasons = append(reasons, fmt.Sprintf("for forks (%s), until those are purged or deleted", listForks(holders.Forks, topics.ScopeOf(ctx))))
	}
	if m.Topic.Depth > 0 {
		reasons = append(reasons, "for the topic that this one was forked from, until it drops them too")
	}
	if holders.Backup {
		reasons = append(reasons, "for a running backup, until it ends")
	}
	if holders.URLsUntil != 0 {
		reasons = append(reasons, "for presigned URLs, until "+holders.URLsUntil.Time().UTC().Format(time.RFC3339))
	}
	return reasons, nil
}

func listForks(forks []string, scope record.Scope) string {
	var names []string
	for _, name := range forks[:min(len(forks), maxNamedForks)] {
		names = append(names, scope.Redact(name))
	}
	if more := len(forks) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, ", ")
}

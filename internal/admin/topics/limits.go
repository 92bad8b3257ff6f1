package topics

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/lib/siunit"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the limits that an operator sets for tenants: the number of topics of a token, and the default backlog limit.
// Package quota enforces backlog limits.

// FieldMaxTopics is the name of a token's limit on topics in errors.
const FieldMaxTopics = "max_topics"

// NoBacklogLimit is the Config.MaxBacklogBytes that makes Create ignore the deployment's default.
const NoBacklogLimit = -1

// ValidateMaxBacklog returns an Invalid error unless bytes is a backlog limit, or 0 for none.
func ValidateMaxBacklog(bytes int64) error {
	return queue.Whole(catalog.FieldMaxBacklog, bytes, 0, queue.MaxRetentionBytes)
}

// ParseMaxBacklog parses a backlog limit such as "10GB". "0" and "" mean no limit. Errors are Invalid.
func ParseMaxBacklog(text string) (int64, error) {
	bytes, err := amount.Size(cmp.Or(text, "0"))
	if err != nil {
		return 0, queue.Invalid(catalog.FieldMaxBacklog, nil, "%v", err)
	}
	return bytes, ValidateMaxBacklog(bytes)
}

// initialMaxBacklog returns the backlog limit of a new topic.
func (s *Service) initialMaxBacklog(requested int64) int64 {
	if requested == NoBacklogLimit {
		return 0
	}
	return cmp.Or(requested, s.maxBacklog)
}

// authorizeMaxBacklog returns a Denied error if a caller with a limited number of topics raises a backlog limit above the
// default. That caller may keep or lower a higher limit that the operator has set.
func (s *Service) authorizeMaxBacklog(ctx context.Context, from, to int64) error {
	if catalog.CallerOf(ctx).MaxTopics == 0 || s.maxBacklog == 0 || from == 0 || to != 0 && to <= max(from, s.maxBacklog) {
		return nil
	}
	return &queue.Error{
		Kind: queue.KindDenied, Code: queue.CodeForbidden, Field: catalog.FieldMaxBacklog, Limit: s.maxBacklog,
		Message: fmt.Sprintf("a token with a limited number of topics cannot remove %s or raise it above the default of %s; ask the operator",
			catalog.FieldMaxBacklog, siunit.Bytes(s.maxBacklog)),
	}
}

// forkConfig returns the config of a fork. It has the default backlog limit if its parent has none, or has one that the caller
// could not give to a new topic. It belongs to no job queue.
func (s *Service) forkConfig(ctx context.Context, t *record.Topic) Config {
	parent := t.Config
	parent.Attributes = t.WithoutJobQueueMark()
	if parent.MaxBacklogBytes == 0 || s.authorizeMaxBacklog(ctx, s.maxBacklog, parent.MaxBacklogBytes) != nil {
		parent.MaxBacklogBytes = s.maxBacklog
	}
	return parent
}

// reserveTopics returns a Denied error if the caller may not have n more topics. Otherwise it returns the ops to add to
// the transaction that creates them. Their condition fails if a concurrent request has created a topic since the count.
func (s *Service) reserveTopics(ctx context.Context, n int) ([]meta.Op, error) {
	c := catalog.CallerOf(ctx)
	if c.MaxTopics == 0 {
		return nil, nil
	}
	marker := record.CreationMarker()
	put := s.putNew(marker)
	switch item, err := s.meta.Get(ctx, marker.Key()); {
	case err == nil:
		put = s.putAt(marker, item.Version)
	case !queue.Is(err, queue.KindNotFound):
		return nil, err
	}
	names, err := s.topicsIn(ctx, c.Scope, c.MaxTopics)
	if err != nil {
		return nil, err
	}
	if len(names)+n > c.MaxTopics {
		return nil, &queue.Error{
			Op: "create topic", Kind: queue.KindDenied, Code: queue.CodeForbidden, Field: FieldMaxTopics, Limit: c.MaxTopics,
			Message: fmt.Sprintf("the token or key has reached its %s of %d; delete a topic or queue, or ask the operator to raise the limit",
				FieldMaxTopics, c.MaxTopics),
		}
	}
	return []meta.Op{put}, nil
}

// lockCreation makes the creations of callers with a limited number of topics take turns in this process, because they would
// conflict in the store.
func (s *Service) lockCreation(ctx context.Context) (unlock func(), err error) {
	if catalog.CallerOf(ctx).MaxTopics == 0 {
		return func() {}, nil
	}
	if unlock, err = s.creating.Lock(ctx, struct{}{}); err != nil {
		return nil, meta.Canceled(ctx, "create topic")
	}
	return unlock, nil
}

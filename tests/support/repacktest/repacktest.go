// Package repacktest repacks messages for tests that run no leader.
package repacktest

import (
	"context"
	"math"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RepackAll reports the first page of topics to the compactor as active, and repacks them.
func RepackAll(ctx context.Context, service *topics.Service, compactor *compact.Service) error {
	names, _, err := service.List(ctx, "", "", queue.MaxPageSize)
	if err != nil {
		return err
	}
	for _, name := range names {
		if name.IsLink() {
			continue
		}
		status, err := service.Status(ctx, name.Name)
		if err == nil {
			_, err = compactor.Visit(ctx, compact.TopicState{Status: &status, ChangedUntil: math.MaxInt64})
		}
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return err
		}
	}
	return compactor.Repack(ctx)
}

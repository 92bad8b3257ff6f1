// Package delaytest promotes delayed messages for tests that run no leader.
package delaytest

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// PromoteAll maintains every topic, and starts over while more is due. It continues after a topic that fails, and joins the
// errors. next is when the first waiting message is due, or 0 if there is none.
func PromoteAll(ctx context.Context, s *delay.Service) (promoted int, next queue.Millis, err error) {
	var names []*record.Name
	for cursor, more := "", true; more; more = cursor != "" {
		var page []*record.Name
		if page, cursor, err = s.Topics.List(ctx, "", cursor, queue.MaxPageSize); err != nil {
			return 0, 0, err
		}
		names = append(names, page...)
	}
	for {
		next, err = 0, nil
		for _, name := range names {
			n, due, topicErr := maintain(ctx, s, name)
			promoted += n
			next, err = queue.Earlier(next, due), errors.Join(err, topicErr)
		}
		if next == 0 || next > s.Clock.Millis() || ctx.Err() != nil {
			return promoted, next, err
		}
	}
}

func maintain(ctx context.Context, s *delay.Service, name *record.Name) (promoted int, next queue.Millis, _ error) {
	if name.IsLink() {
		return 0, 0, nil
	}
	m, err := s.Catalog.Open(ctx, name.Name)
	if queue.Is(err, queue.KindNotFound) {
		return 0, 0, nil
	}
	if err != nil {
		return 0, 0, err
	}
	return s.Maintain(ctx, m)
}

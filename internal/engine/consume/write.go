package consume

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// write carries out a plan and returns the cursor after it. If made is false the update was refused, and the cursor is
// the one to plan from again.
func (s *Service) write(ctx context.Context, p *plan) (cur *record.Cursor, made bool, err error) {
	if cur, err = s.applyUpdate(ctx, source{sub: p.c.sub, seg: p.seg, view: p.view}, &p.update); err == nil {
		return cur, true, nil
	}
	if errors.Is(err, errAgeChanged) {
		cur, err = s.cursor(ctx, p.update.Target())
		return cur, false, err
	}
	if refused, ok := meta.AsConditionFailed(err); ok {
		// The store's client may have sent the update twice and returned the second answer.
		cur = cursorIn(refused)
		return cur, p.madeIn(cur), nil
	}
	switch queue.KindOf(err) {
	case queue.KindOutcomeUnknown, queue.KindCanceled:
		return s.resolve(ctx, p, err)
	default:
		return nil, false, err
	}
}

// resolve finds out whether an update whose answer was lost was carried out. If it was but the caller
// has gone away, its messages are given back.
func (s *Service) resolve(ctx context.Context, p *plan, cause error) (*record.Cursor, bool, error) {
	clean, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	cur, err := s.reread(clean, p.update.Target())
	switch {
	case err != nil:
		// Nobody has the receipts: the messages come back when their claim expires.
		return nil, false, cause
	case ctx.Err() == nil && !queue.Is(cause, queue.KindCanceled):
		return cur, p.madeIn(cur), nil
	case p.madeIn(cur):
		s.undo(ctx, p.leases)
	}
	return nil, false, canceled(ctx, "claim")
}

// reread reads a cursor after a lost answer, and tries again where the store fails once more.
func (s *Service) reread(ctx context.Context, key meta.Key) (*record.Cursor, error) {
	for try := 0; ; try++ {
		cur, err := s.cursor(ctx, key)
		if err == nil || !queue.Retryable(err) || try == maxTries || !pause(ctx, try) {
			return cur, err
		}
	}
}

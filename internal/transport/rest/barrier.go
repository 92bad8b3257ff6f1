package rest

import "github.com/spillway-mq/spillway/internal/store/meta"

// requireBarrier makes the response to a management request wait until everything that the request has read is
// replicated. A retry can succeed without writing, because it finds the change of an earlier attempt, and the standby may
// not have that change yet.
func (s *server) requireBarrier(c *requestContext) {
	store, _, _, _ := s.sys.Shared()
	if barrier := store.Barrier(); barrier != nil {
		ctx := c.Context()
		c.w.awaitBarrier = func() error { return barrier.Wait(ctx) }
	}
}

// awaitDurability waits for the request's barrier, at most once, if the handler's result tells the client that its change
// is applied. It returns the barrier's error, or else result.
func (rw *responseWriter) awaitDurability(result error) error {
	await := rw.awaitBarrier
	if await == nil || !meta.ImpliesApplied(result) {
		return result
	}
	rw.awaitBarrier = nil
	if err := await(); err != nil {
		return err
	}
	return result
}

package client

import "errors"

// claimHold keeps a run from claiming while a group of its acks waits for a retry. Further jobs would only add acks that compete with
// those, and finished work that a stop would lose. It is not safe for concurrent use.
type claimHold struct {
	run      *consumerRun
	acquired bool
}

// acquire may be called repeatedly.
func (h *claimHold) acquire() {
	if !h.acquired {
		h.acquired = true
		h.run.waitingAcks.Add(1)
	}
}

func (h *claimHold) release() {
	if h.acquired {
		h.acquired = false
		h.run.waitingAcks.Add(-1)
		h.run.signalChange()
	}
}

// outlastsThrottling reports whether an ack is repeated although its claim has expired. The server sheds transactional
// acks at random, so a few of very many are refused for that long, and giving up would run their jobs again.
func (r *consumerRun) outlastsThrottling(d *delivery, err error) bool {
	return r.transactionalAcks && errors.Is(err, ErrThrottled) && r.ctx.Err() == nil && !r.leases.isRevoked(d)
}

func isSet(name *string) bool { return name != nil && *name != "" }

package peer

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
)

// maxSilence is how long a sender counts as running after its last call. A server pings every second while it has calls in
// progress.
const maxSilence = 2 * time.Second

// liveness notices senders that are frozen or cut off. Their connections stay open, so their long polls would go on claiming
// messages that no consumer receives.
type liveness struct {
	mu      sync.Mutex // guards senders
	senders map[ownership.ServerID]*liveSender
}

type liveSender struct {
	ctx     context.Context //nolint:containedctx // shared by the sender's calls
	silence *time.Timer
}

// noteCall returns a context that ends when the sender has made no call for maxSilence.
func (l *liveness) noteCall(sender ownership.ServerID) context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s := l.senders[sender]; s != nil {
		if running := s.silence.Stop(); running {
			s.silence.Reset(maxSilence)
			return s.ctx
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &liveSender{ctx: ctx}
	s.silence = time.AfterFunc(maxSilence, func() {
		cancel()
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.senders[sender] == s {
			delete(l.senders, sender)
		}
	})
	l.senders[sender] = s
	return ctx
}

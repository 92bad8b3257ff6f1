package cli

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// reportsShown bounds the failures that are printed one by one.
const reportsShown = 10

// reporter prints what goes wrong while a command goes on.
type reporter struct {
	w io.Writer
	// what is a word for that which fails.
	what, endpoint string

	mu    sync.Mutex // guards what follows
	shown int
	// more counts the failures that were not printed, by their reason.
	more map[string]uint64
	// awayAt is when the server was last seen to be away, backAt when it was first seen after that.
	awayAt, backAt time.Time
}

func (a *app) reporter(what, endpoint string) *reporter {
	return &reporter{w: a.Stderr, what: what, endpoint: endpoint, more: make(map[string]uint64)}
}

// failed prints the first failures, and counts the others by their reason. A new reason is printed as long as
// there are few.
func (r *reporter) failed(id string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	line := exit.Line(err, r.endpoint)
	reason := line
	var answer *client.APIError
	if errors.As(err, &answer) {
		bare := *answer
		bare.RequestID = "" // which differs for the same reason
		reason = exit.Line(&bare, r.endpoint)
	}
	_, known := r.more[reason]
	switch {
	case r.shown < reportsShown || !known && len(r.more) < reportsShown:
		r.shown++
		r.more[reason] += 0
		_, _ = fmt.Fprintf(r.w, "spillway: %s %s: %s\n", r.what, id, line)
		return
	case !known:
		reason = "other reasons"
	}
	r.more[reason]++
}

// end says how many failures were not printed.
func (r *reporter) end() {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, reason := range slices.Sorted(maps.Keys(r.more)) {
		if n := r.more[reason]; n > 0 {
			_, _ = fmt.Fprintf(r.w, "spillway: %d more failed: %s\n", n, reason)
		}
	}
	clear(r.more)
}

// away says once for each outage that the server is waited for.
func (r *reporter) away(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.awayAt) > outageEnds || r.backAt.After(r.awayAt) && time.Since(r.backAt) > lateFailures {
		_, _ = fmt.Fprintf(r.w, "spillway: waiting: %s\n", exit.Line(err, r.endpoint))
	}
	r.awayAt = time.Now()
}

// back says that a call has succeeded.
func (r *reporter) back() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.backAt.After(r.awayAt) {
		r.backAt = time.Now()
	}
}

const (
	// The pauses between calls to a server that is away.
	minPause = 100 * time.Millisecond
	maxPause = 5 * time.Second
	// outageEnds is how long no call may fail until the next that does is of another outage.
	outageEnds = 2 * maxPause
	// lateFailures is how long after an outage calls may fail that were made in it.
	lateFailures = time.Second
)

// outlast makes a call, and makes it again while the server is away: for --timeout, or for ever.
func (a *app) outlast(ctx context.Context, s *connection, forever bool, call func() error) error {
	return a.reporter("", s.endpoint).outlast(ctx, s.timeout, forever, call)
}

func (r *reporter) outlast(ctx context.Context, timeout time.Duration, forever bool, call func() error) error {
	began := time.Now()
	for pause := minPause; ; pause = min(2*pause, maxPause) {
		err := call()
		if err == nil || !queue.Retryable(err) || ctx.Err() != nil || !forever && time.Since(began)+pause >= timeout {
			return err
		}
		if errors.As(err, new(*tls.CertificateVerificationError)) { // the server is there, and waiting does not help
			return err
		}
		r.away(err)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(pause):
		}
	}
}

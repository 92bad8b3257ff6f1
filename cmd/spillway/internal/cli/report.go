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

// maxReported limits the number of failures that are printed individually.
const maxReported = 10

// reporter prints the failures and outages that do not stop a command.
type reporter struct {
	w io.Writer
	// noun names a failed item, such as "message" or "line".
	noun, endpoint string

	mu    sync.Mutex // guards the fields below
	shown int
	// suppressed counts the failures that were not printed, by reason.
	suppressed map[string]uint64
	// lastFailure is the time of the latest failed request. recoveredAt is the time of the first success after it.
	lastFailure, recoveredAt time.Time
}

func (a *app) reporter(itemNoun, endpoint string) *reporter {
	return &reporter{w: a.Stderr, noun: itemNoun, endpoint: endpoint, suppressed: make(map[string]uint64)}
}

// failed prints the first maxReported failures and counts the rest by reason. It also prints the first failure with
// each new reason, up to maxReported reasons.
func (r *reporter) failed(id string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	line := exit.Line(err, r.endpoint)
	reason := line
	var apiErr *client.APIError
	if errors.As(err, &apiErr) {
		bare := *apiErr
		bare.RequestID = "" // it differs between failures with the same reason
		reason = exit.Line(&bare, r.endpoint)
	}
	_, known := r.suppressed[reason]
	switch {
	case r.shown < maxReported || !known && len(r.suppressed) < maxReported:
		r.shown++
		r.suppressed[reason] += 0
		_, _ = fmt.Fprintf(r.w, "spillway: %s %s: %s\n", r.noun, id, line)
		return
	case !known:
		reason = "other reasons"
	}
	r.suppressed[reason]++
}

// end prints the counts of the failures that were not printed.
func (r *reporter) end() {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, reason := range slices.Sorted(maps.Keys(r.suppressed)) {
		if n := r.suppressed[reason]; n > 0 {
			_, _ = fmt.Fprintf(r.w, "spillway: %d more failed: %s\n", n, reason)
		}
	}
	clear(r.suppressed)
}

// unavailable records a failed request, and prints once per outage that the command is waiting for the server.
func (r *reporter) unavailable(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.lastFailure) > outageGap || r.recoveredAt.After(r.lastFailure) && time.Since(r.recoveredAt) > lateFailureWindow {
		_, _ = fmt.Fprintf(r.w, "spillway: waiting: %s\n", exit.Line(err, r.endpoint))
	}
	r.lastFailure = time.Now()
}

// recovered records a successful request.
func (r *reporter) recovered() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.recoveredAt.After(r.lastFailure) {
		r.recoveredAt = time.Now()
	}
}

const (
	// The range of the backoff between retries while the server is unavailable.
	minBackoff = 100 * time.Millisecond
	maxBackoff = 5 * time.Second
	// outageGap is the time without failures after which the next failure counts as a new outage.
	outageGap = 2 * maxBackoff
	// lateFailureWindow is how long after an outage the requests that were sent during it may still fail.
	lateFailureWindow = time.Second
)

// retryUnavailable runs call, and retries it while the server is unavailable: for up to --timeout, or forever.
func (a *app) retryUnavailable(ctx context.Context, s *connection, forever bool, call func() error) error {
	return a.reporter("", s.endpoint).retryUnavailable(ctx, s.timeout, forever, call)
}

func (r *reporter) retryUnavailable(ctx context.Context, timeout time.Duration, forever bool, call func() error) error {
	start := time.Now()
	for pause := minBackoff; ; pause = min(2*pause, maxBackoff) {
		err := call()
		if err == nil || !queue.Retryable(err) || ctx.Err() != nil || !forever && time.Since(start)+pause >= timeout {
			return err
		}
		if errors.As(err, new(*tls.CertificateVerificationError)) { // the server is reachable, so waiting does not help
			return err
		}
		r.unavailable(err)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(pause):
		}
	}
}

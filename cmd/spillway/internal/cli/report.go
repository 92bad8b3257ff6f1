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

// reportsShown limits the number of failures that are printed individually.
const reportsShown = 10

// reporter prints the failures and outages that do not stop a command.
type reporter struct {
	w io.Writer
	// what is the noun for a failed item, such as "message" or "line".
	what, endpoint string

	mu    sync.Mutex // guards the fields below
	shown int
	// more counts the failures that were not printed, by reason.
	more map[string]uint64
	// awayAt is the time of the latest failed request. backAt is the time of the first success after it.
	awayAt, backAt time.Time
}

func (a *app) reporter(what, endpoint string) *reporter {
	return &reporter{w: a.Stderr, what: what, endpoint: endpoint, more: make(map[string]uint64)}
}

// failed prints the first reportsShown failures and counts the rest by reason. It also prints the first failure with
// each new reason, up to reportsShown reasons.
func (r *reporter) failed(id string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	line := exit.Line(err, r.endpoint)
	reason := line
	var answer *client.APIError
	if errors.As(err, &answer) {
		bare := *answer
		bare.RequestID = "" // it differs between failures with the same reason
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

// end prints the counts of the failures that were not printed.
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

// away records a failed request, and prints once per outage that the command is waiting for the server.
func (r *reporter) away(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.awayAt) > outageEnds || r.backAt.After(r.awayAt) && time.Since(r.backAt) > lateFailures {
		_, _ = fmt.Fprintf(r.w, "spillway: waiting: %s\n", exit.Line(err, r.endpoint))
	}
	r.awayAt = time.Now()
}

// back records a successful request.
func (r *reporter) back() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.backAt.After(r.awayAt) {
		r.backAt = time.Now()
	}
}

const (
	// The range of the backoff between retries while the server is unavailable.
	minPause = 100 * time.Millisecond
	maxPause = 5 * time.Second
	// outageEnds is the time without failures after which the next failure counts as a new outage.
	outageEnds = 2 * maxPause
	// lateFailures is how long after an outage the requests that were sent during it may still fail.
	lateFailures = time.Second
)

// outlast runs call, and retries it while the server is unavailable: for up to --timeout, or forever.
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
		if errors.As(err, new(*tls.CertificateVerificationError)) { // the server is reachable, so waiting does not help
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

package resultload

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/process"
)

const (
	// MinJobs is enough jobs that each behavior occurs many times.
	MinJobs = 500
	// Visibility is the duration of a claim.
	Visibility = 2 * time.Second

	workers, watchers = 8, 2
	maxDeliveries     = 4
	// Both topics are split once in each stage of the sending.
	stages = 5
	// pollInterval separates two checks of a condition, and two attempts of a request.
	pollInterval = 50 * time.Millisecond
	// stallLimit ends a load that makes no progress. It exceeds the time in which a new leader takes over and visits a topic.
	stallLimit = 5 * time.Minute
)

// Options configure a load.
type Options struct {
	Seed      uint64
	Endpoint  string
	Transport http.RoundTripper
	// Jobs is at least MinJobs.
	Jobs int
	// The fields below apply only to a backfill.

	// Ordered orders the subscription by key. It excludes LastWorkerDies, whose claim would hold back the later segments.
	Ordered bool
	// LastWorkerDies makes one worker keep a job in its last attempt until all others have stopped, and then abandon it. Only the
	// leader can then announce the end. Otherwise all workers claim until they are told of the end.
	LastWorkerDies bool
}

// JobsOr returns the value of SPILLWAY_JOBS, or otherwise if it is not set.
func JobsOr(t *testing.T, otherwise int) int {
	t.Helper()
	return process.Number(t, "SPILLWAY_JOBS", otherwise)
}

// names has the topics and the subscription of a load.
type names struct{ jobs, subscription, results, completion string }

// jobSource supplies the jobs that a driver sends.
type jobSource interface {
	// message returns a job's message, whose body is its index.
	message(index int) client.Message
	// recordSend is called once for each job, with the ID or delayed ID that its send has returned.
	recordSend(index int, id string)
}

// driver runs the clients of a load.
type driver struct {
	Options
	Client *client.Client

	t      *testing.T
	names  names
	source jobSource
	// ctx ends with the load's first failure as its cause.
	ctx  context.Context
	fail context.CancelCauseFunc
	// sending, working and watching have the goroutines of the sender, the workers and the lookups.
	sending, working, watching sync.WaitGroup
	// stopping tells the workers to stop. Canceling their claims instead could leave a long poll behind, which would find the end.
	stopping atomic.Bool
	// sends counts the successful requests of the one sender.
	sends uint64
	// sent and delivered count jobs, and events counts everything that shows progress.
	sent, delivered, events atomic.Int64

	mu      sync.Mutex // guards lastErr, and what the load records about its jobs
	lastErr error
}

func (l *driver) init(t *testing.T, o Options, n names, source jobSource) {
	t.Helper()
	if o.Jobs < MinJobs {
		t.Fatalf("the load needs at least %d jobs", MinJobs)
	}
	c, err := client.New(o.Endpoint, client.Options{
		HTTPClient: &http.Client{Transport: o.Transport}, Logger: slog.New(slog.DiscardHandler), ConsumerName: "resultload",
	})
	if err != nil {
		t.Fatal(err)
	}
	l.Options, l.Client, l.t, l.names, l.source = o, c, t, n, source
	l.ctx, l.fail = context.WithCancelCause(t.Context())
}

// start starts the sender, the workers and the watchers.
func (l *driver) start(send func(), work, watch func(*rand.Rand)) {
	var watchdog sync.WaitGroup
	watchdog.Go(l.failIfStalled)
	l.sending.Go(send)
	for i := range workers {
		l.working.Go(func() { work(l.newRandom(100 + i)) })
	}
	for i := range watchers {
		l.watching.Go(func() { watch(l.newRandom(200 + i)) })
	}
	l.t.Cleanup(func() {
		l.waitForClients()
		watchdog.Wait()
	})
}

func (l *driver) newRandom(stream int) *rand.Rand {
	return rand.New(rand.NewPCG(l.Seed, uint64(stream))) // #nosec G404 -- repeatable
}

// AwaitDelivered waits until the workers have received a fraction of the jobs that must arrive.
func (l *driver) AwaitDelivered(fraction float64) {
	l.t.Helper()
	l.awaitDelivered(int(fraction * float64(l.Jobs)))
	l.check()
}

// awaitDelivered waits for most of n jobs, because the others may have expired, been cancelled, or been lost with all their claims.
func (l *driver) awaitDelivered(n int) {
	l.await(func() bool { return l.delivered.Load() >= int64(n*85/100) })
}

func (l *driver) waitForClients() {
	l.sending.Wait()
	l.working.Wait()
	l.watching.Wait()
}

// AwaitAnnouncement waits for a message in the completion topic. It makes no request to the subscription, which could cause it.
func (l *driver) AwaitAnnouncement() {
	l.t.Helper()
	l.retry(func() error {
		announcements, err := l.readAll(l.names.completion)
		if err == nil && len(announcements) == 0 {
			return errors.New("the end is not announced")
		}
		return err
	})
	l.check()
}

func (l *driver) check() {
	l.t.Helper()
	if err := context.Cause(l.ctx); err != nil {
		l.t.Fatalf("seed %d: %v", l.Seed, err)
	}
}

func (l *driver) sleep(d time.Duration) bool { return backoff.Sleep(l.ctx, d) == nil }

// await returns when done does, or when the load has failed.
func (l *driver) await(done func() bool) {
	for !done() && l.sleep(pollInterval) {
	}
}

// retry returns when attempt succeeds, or when the load has failed.
func (l *driver) retry(attempt func() error) {
	l.await(func() bool { return l.succeeded(attempt()) })
}

// succeeded records an error. No fault may cause a rejection of a valid request, so that fails the load.
func (l *driver) succeeded(err error) bool {
	if err == nil {
		return true
	}
	if queue.Is(err, queue.KindInvalid) || queue.Is(err, queue.KindTooLarge) || queue.Is(err, queue.KindNotFound) {
		l.fail(fmt.Errorf("a valid request was rejected: %w", err))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastErr = err
	return false
}

func (l *driver) failIfStalled() {
	for before := l.events.Load(); l.sleep(stallLimit); before = l.events.Load() {
		if l.events.Load() == before {
			l.mu.Lock()
			l.fail(fmt.Errorf("no progress for %v, with %d jobs sent and %d delivered: %w", stallLimit, l.sent.Load(), l.delivered.Load(), l.lastErr))
			l.mu.Unlock()
		}
	}
}

// indexOf returns the index of the job to which the body of a job, dead letter or result belongs.
func (l *driver) indexOf(body []byte) (int, error) {
	first, _, _ := strings.Cut(string(body), " ")
	index, err := strconv.Atoi(first)
	if err != nil || index < 0 || index >= l.Jobs {
		return 0, fmt.Errorf("the body %.40q belongs to no job", body)
	}
	return index, nil
}

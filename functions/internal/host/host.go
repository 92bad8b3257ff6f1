// Package host is what the Lambda functions share: their configuration, the system on the deployment's stores, and the
// conversion between API Gateway's events and HTTP requests.
//
// Invariants: the environment is read only here; no payload, key or token gets into a log line or a metric's dimension, and no
// topic's name into a dimension, but for Config.Ages; every call returns before Lambda would stop it.
//
// Non-goals: routing between functions (API Gateway does), granting rights (infra).
package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/jobs/messageage"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
)

// Config is a function's configuration.
type Config struct {
	cloud.Config
	// AWS is what the stores are reached by.
	AWS aws.Config
	// Function is the function's name, a metric's dimension: "produce".
	Function string
	LogLevel slog.Level
	// Compact tunes the compactor; Files is as in compact.Deps, for that function only.
	Compact compact.Tuning
	Files   func(io.Writer) compact.FileWriter
	// Retention is as in topics.Deps.
	Retention    topics.Retention
	retentionErr error
	// Leader is the name of the leader's function, for functions that wake it, or empty. LambdaURL is an emulator's, or empty.
	Leader, LambdaURL string
	// Dispatcher is the name of the function that dispatches for triggers, or empty.
	Dispatcher string
	// Account and WebhookAllow are for WithTargets, which sets targets.
	Account      string
	WebhookAllow []string
	targets      trigger.Hooks
	// Ages are the subscriptions, TOPIC/SUBSCRIPTION, whose oldest message's age is a metric of its own.
	Ages []string
	// SQSKeys is the ARN of the secret with the keys of the SQS API, or empty. SecretsURL is an emulator's, or empty.
	SQSKeys, SecretsURL string
	// GrantsPath is where Parameter Store has the records of package grant, or empty. ParametersURL is an emulator's, or empty.
	// They are for WithGrants, which sets readGrants.
	GrantsPath, ParametersURL string
	readGrants                func(context.Context) ([]string, error)
	// RuntimeAPI is the address of Lambda's APIs; empty where there is no Lambda.
	RuntimeAPI string
	// Background is as in segment.Deps; it also runs the calls that wake functions.
	Background func(work func())
}

// Logger makes the function's log, in JSON lines.
func (c Config) Logger(out io.Writer) *slog.Logger {
	return slog.New(slog.NewJSONHandler(out, &slog.HandlerOptions{Level: c.LogLevel}))
}

// Host runs one function's calls. Safe for concurrent use, though Lambda makes one call at a time.
type Host struct {
	System *system.System
	Logger *slog.Logger

	metrics  *metrics
	waker    *waker
	grants   *grants
	declared atomic.Pointer[declared]
	// scheduled: Lead has found that there may be schedules.
	scheduled atomic.Bool
	watched   []string // Config.Ages
	// redriving says that Lead has found a redrive.
	redriving atomic.Bool
	// claim makes sure that the bucket is the table's; nil on stores that a test gives.
	claim func(context.Context) error
}

// cacheBytes bounds the cache of pages and batches: a function has little memory.
const cacheBytes = 8 << 20

// Open prepares a function: no store call is made.
func Open(c Config, out io.Writer) (*Host, error) {
	stores, err := cloud.New(c.AWS, c.Config)
	if err != nil {
		return nil, err
	}
	counts := meter.New()
	h := New(c, system.Deps{
		Meta: counts.Meta(stores.Meta), Blob: counts.Blob(stores.Blob), Presigner: stores.Blob, CacheBytes: cacheBytes,
	}, out)
	h.claim = stores.BucketOwner().Claim
	return h, nil
}

// New makes a host on given stores; its logs and metrics go to out, in JSON lines.
func New(c Config, d system.Deps, out io.Writer) *Host {
	h := &Host{Logger: c.Logger(out), watched: c.Ages}
	d.Logger = h.Logger
	if c.retentionErr != nil {
		h.Logger.Error("defaultRetention is wrong, and new topics keep everything", "error", c.retentionErr)
	}
	d.MaxInlineBytes, d.Compact, d.Files, d.Retention = maxInlineBytes, c.Compact, c.Files, c.Retention
	d.PaidRequests = true
	if d.Clock == nil {
		d.Clock = wallClock
	}
	h.grants = &grants{read: c.readGrants, clock: d.Clock, logger: h.Logger}
	h.waker = c.waker(h.Logger)
	d.Wake, d.LeaseWait, d.Background = h.waker.wakeLeader, scale.LeaderTTL+time.Second, c.Background
	h.metrics = &metrics{function: c.Function, table: c.Table, out: out, clock: time.Now}
	d.Triggers = c.targets
	d.Triggers.Wake, d.Triggers.OnCall = h.waker.wakeDispatcher, h.metrics.called
	d.DeadLettered = h.metrics.deadLettered
	d.Dropped = func(by map[record.DropReason]record.Dropped, unread uint64) {
		messages := uint64(0)
		for _, d := range by {
			messages += d.Messages
		}
		h.metrics.run(emf.Run{Part: true, What: emf.DroppedMessages, Done: int(messages)})
		if unread > 0 {
			h.metrics.run(emf.Run{Part: true, What: emf.DroppedUnread, Done: int(unread)})
		}
	}
	h.System = system.New(d)
	return h
}

// wallClock is time.Now without the monotonic clock, which stops while Lambda freezes the process: what was cached hours ago
// would look new.
func wallClock() time.Time { return time.Now().Round(0) }

const (
	// maxInlineBytes bounds the bodies in one claim's response: Lambda allows 6 MB, and binary data is in base 64. Larger
	// ones go by reference.
	maxInlineBytes = 3 << 20
	// reserve is the time left for the response when a call's own time is up.
	reserve = 1500 * time.Millisecond
)

// Promote measures the age of the oldest message and promotes the due delayed messages of all topics. What is left when its
// time is up remains for the next run.
func (h *Host) Promote(ctx context.Context) error {
	ctx, cancel := Budget(ctx)
	defer cancel()
	// First, and with a timeout, so that it is done even if there is too much to promote.
	ages, lerr := h.ages(ctx)
	promoted, _, err := h.System.Delay.PromoteAll(ctx)
	return h.ran(ctx, emf.Run{What: emf.Promoted, Done: promoted, Age: ages.Oldest, HasAge: true}, errors.Join(lerr, err))
}

// measureTimeout bounds the search for the oldest message, which takes a second at most unless the table is slow.
const measureTimeout = 15 * time.Second

func (h *Host) ages(ctx context.Context) (messageage.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	report, err := h.System.MessageAge.Measure(ctx)
	for _, name := range h.watched {
		h.metrics.write(emf.Age(h.metrics.clock(), h.metrics.table, name, report.BySubscription[name]))
	}
	return report, err
}

// Compact merges and deletes what is due, unless the bucket is another table's. What is left when its time is up remains for the
// next run.
func (h *Host) Compact(ctx context.Context) error {
	ctx, cancel := Budget(ctx)
	defer cancel()
	if h.claim != nil {
		if err := h.claim(ctx); err != nil {
			h.Logger.Error("nothing is compacted or deleted", "error", err.Error())
			return h.ran(ctx, emf.Run{What: emf.Deleted}, err)
		}
	}
	report, err := h.System.Compact.Run(ctx)
	swept, serr := h.System.Compact.Sweep(ctx)
	return h.ran(ctx, emf.Run{What: emf.Deleted, Done: report.Deleted + swept}, errors.Join(err, serr))
}

// ran writes the metrics of a scheduled run; an alarm goes off if there are none. A run whose time was up has not failed.
func (h *Host) ran(ctx context.Context, r emf.Run, err error) error {
	if ctx.Err() != nil {
		err = nil
	}
	r.Failed = err != nil
	h.metrics.run(r)
	if err != nil {
		return fmt.Errorf("scheduled run: %w", err)
	}
	return nil
}

// Budget shortens the deadline that Lambda sets, to leave time for the response.
func Budget(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, deadline.Add(-reserve))
}

// Must exits with a line on stderr if a function cannot start: Lambda reports that and restarts it.
func Must[T any](v T, err error) T {
	if err != nil {
		slog.New(slog.NewJSONHandler(os.Stderr, nil)).Error("start", "error", err.Error())
		os.Exit(1)
	}
	return v
}

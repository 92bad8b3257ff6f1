package fleet

import (
	"context"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// renewalAttempts is how often a server tries to renew the segments of a loaded dump before it serves without that.
	renewalAttempts = 3
	// renewalWait is how long a store call waits for the renewal.
	renewalWait = 5 * time.Second
)

// RenewSegments is system.System.RenewSegments on the stores, which may be in use. A database remembers the success, so that
// its servers do not renew them again.
func (s *Stores) RenewSegments(ctx context.Context) (system.RenewReport, error) {
	sys := system.New(system.Deps{Meta: s.Meta, Blob: s.Blob, PayloadsSweptUntil: s.options.PayloadsSweptUntil, Profile: s.options.Profile})
	report, err := sys.RenewSegments(ctx)
	if err == nil && s.bound != nil {
		err = s.bound.MarkRenewed(ctx)
	}
	return report, err
}

func (s *Stores) needsRenewal() bool { return s.bound != nil && s.bound.NeedsRenewal() }

// renewLoadedDump renews the segments of a loaded dump, unless another process has. It waits out an outage of the database.
// Other failures are only logged, because a server must be able to repair the data and to free space.
func (s *Stores) renewLoadedDump(ctx context.Context, logger *slog.Logger) {
	for failures := 0; ; {
		renewed, err := s.bound.Renewed(ctx)
		if renewed {
			return
		}
		outage := isTransient(err)
		if err == nil {
			var report system.RenewReport
			if report, err = s.RenewSegments(ctx); err == nil {
				logRenewal(logger, report)
				return
			}
		}
		if !outage {
			failures++
		}
		if backoff.Sleep(ctx, retryInterval) != nil || s.bound.Primary().Admit("renew segments") != nil {
			return // the renewal remains due
		}
		if failures == renewalAttempts {
			logger.Error(`cannot open new segments in the loaded dump, so message IDs may be reused: fix the cause, and run "spillway takeover"`,
				"error", err)
			return
		}
	}
}

func logRenewal(logger *slog.Logger, report system.RenewReport) {
	const message = "the database is a loaded dump; opened new segments"
	if len(report.Damaged) == 0 {
		logger.Info(message, "topics", report.Topics)
		return
	}
	logger.Warn(message+`, except for damaged topics: repair them, and run "spillway takeover"`, "topics", report.Topics, "damaged", report.Damaged)
}

// startRenewal runs renewLoadedDump in the background until s is closed. It returns the store that the server must use.
func (s *Stores) startRenewal(logger *slog.Logger) meta.Store {
	done := make(chan struct{})
	s.closers = append(s.closers, tasks.Start(context.Background(), func(ctx context.Context) {
		defer close(done)
		s.renewLoadedDump(ctx, logger)
	}))
	return &afterRenewal{Store: s.Meta, done: done}
}

// afterRenewal is a store whose calls wait until done is closed. That stops sends from every source, such as requests,
// triggers and outboxes. Reads wait too, so that no cache holds the old segments.
type afterRenewal struct {
	meta.Store
	done <-chan struct{}
}

func (a *afterRenewal) wait(ctx context.Context) error {
	select {
	case <-a.done:
		return nil
	default:
	}
	const op = "use database"
	select {
	case <-a.done:
		return nil
	case <-ctx.Done():
		return &queue.Error{Op: op, Kind: queue.KindCanceled, Err: ctx.Err()}
	case <-time.After(renewalWait):
		return &queue.Error{Op: op, Kind: queue.KindUnavailable, Message: "it was restored, and the server is still opening new segments"}
	}
}

// Get implements meta.Store.
func (a *afterRenewal) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if err := a.wait(ctx); err != nil {
		return meta.Item{}, err
	}
	return a.Store.Get(ctx, key)
}

// GetAll implements meta.Store.
func (a *afterRenewal) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if err := a.wait(ctx); err != nil {
		return nil, err
	}
	return a.Store.GetAll(ctx, keys)
}

// Query implements meta.Store.
func (a *afterRenewal) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if err := a.wait(ctx); err != nil {
		return meta.Page{}, err
	}
	return a.Store.Query(ctx, q)
}

// Apply implements meta.Store.
func (a *afterRenewal) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if err := a.wait(ctx); err != nil {
		return meta.Result{}, err
	}
	return a.Store.Apply(ctx, op)
}

// Transact implements meta.Store.
func (a *afterRenewal) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if err := a.wait(ctx); err != nil {
		return nil, err
	}
	return a.Store.Transact(ctx, ops)
}

package server

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A server in test mode creates its own stores, in memory. A reset replaces the service set, as a failover does, with one on
// empty stores. It deletes nothing, so no service or cache has to know about it, and it cannot reach durable storage.

const (
	// testStopGrace is the default of trigger.Hooks.StopGrace in test mode. The messages of a stopping service set are
	// discarded anyway, and a reset waits for its triggers.
	testStopGrace = time.Millisecond
	// memorySweepInterval is how often expired records are removed from memory.
	memorySweepInterval = time.Minute
)

// Reset returns a server in test mode to the state that it had after its start: it discards all data, and calls
// Config.Prepare again. Long polls return empty, and calls of trigger targets are aborted before Reset returns. Requests in
// progress take effect on the discarded data. Tokens and keys stay as they are.
//
// Errors are *queue.Error, and then nothing has changed: Invalid unless the server is in test mode, Unavailable after
// Close, and Conflict if Prepare fails.
func (s *Server) Reset(ctx context.Context) error {
	if !s.options.TestMode {
		return &queue.Error{Op: "reset", Kind: queue.KindInvalid, Message: "the server is not in test mode"}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.draining.Load() {
		return &queue.Error{Op: "reset", Kind: queue.KindUnavailable, Message: "the server is stopping"}
	}
	old := s.services.Load()
	next := s.newServiceSet(old)
	err := copySigningKey(ctx, old.records, next.records)
	if err == nil {
		err = s.prepareAgain(next)
	}
	if err != nil {
		next.stop()
		next.triggers.stop()
		next.stores.Close()
		return err
	}
	next.api.Store(old.api.Load()) // the new API takes over its memory budget
	s.activate(next)
	old.stop()
	old.triggers.stop()
	<-old.triggers.done
	old.stores.Close()
	s.options.Logger.Info("reset: all data was discarded")
	return nil
}

// prepareAgain prepares the service set of a reset. A configuration can fail only now if it has been reloaded, and refers
// to something that was created through the API.
func (s *Server) prepareAgain(set *serviceSet) error {
	if err := s.prepare(set); err != nil {
		return &queue.Error{
			Op: "reset", Kind: queue.KindConflict,
			Message: "nothing was reset, because the configuration cannot be applied to an empty server: " + err.Error(),
		}
	}
	return nil
}

// copySigningKey keeps the key that signs SNS notifications, because generating one takes much longer than a reset.
func copySigningKey(ctx context.Context, from, to meta.Store) error {
	key, version, err := meta.Fetch[*record.SigningKey](ctx, from, new(record.SigningKey).Key())
	if queue.Is(err, queue.KindNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	return meta.Commit(ctx, to, meta.Put{Record: key, If: meta.Absent(), Version: version})
}

// enterTestMode sets the options that TestMode implies.
func (o *Options) enterTestMode() error {
	if o.Meta != nil || o.Blob != nil || o.Bind != nil {
		return queue.Invalid("test-mode", nil, "keeps all data in memory, and cannot be used with other storage")
	}
	o.Bind = bindMemory
	o.SQSNoCooldown = true
	o.Triggers = TestModeTriggers(o.Triggers)
	o.Triggers.StopGrace = cmp.Or(o.Triggers.StopGrace, testStopGrace)
	o.Logger.Warn("test mode: nothing is durable; all data is in memory, and is lost at a reset and when the server stops")
	return nil
}

// TestModeTriggers returns what triggers may call in test mode, given the settings: also loopback addresses, but functions
// only at an explicit endpoint, and with dummy credentials.
func TestModeTriggers(o target.Options) target.Options {
	o.Allow = slices.Concat(o.Allow, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128")})
	configured := o.Lambda
	o.Lambda = func() (*invoke.Client, error) {
		if configured == nil {
			return nil, invoke.ErrNoEndpoint
		}
		client, err := configured()
		if err != nil {
			return nil, err
		}
		return invoke.ForEmulator(client)
	}
	return o
}

// bindMemory returns new, empty stores.
func bindMemory() Binding {
	records := memmeta.New(nil)
	ctx, cancel := context.WithCancel(context.Background())
	go tasks.Every(ctx, memorySweepInterval, func() { records.Sweep(queue.MillisOf(time.Now())) })
	refuseBackup := func(context.Context, io.Writer) error {
		return &queue.Error{Op: "back up", Kind: queue.KindConflict, Message: "a server in test mode has no durable data to back up"}
	}
	return Binding{
		Meta: records, Blob: memblob.New(nil, time.Now, memblob.Options{}),
		Maintenance: &Maintenance{Records: records, Backup: refuseBackup}, Close: cancel,
	}
}

// RejectDataFolder returns an Invalid error unless dir is missing or empty. Test mode never opens the folder, but a
// server that was switched to it by mistake would acknowledge messages and lose them, and appear to have lost its data.
func RejectDataFolder(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) || err == nil && len(entries) == 0 {
		return nil
	}
	return queue.Invalid("test-mode", nil,
		"keeps all data in memory, and refuses the existing data folder %s; run it elsewhere, or give --data a path that does not exist", dir)
}

// quietAfter is a log handler that drops all records once stopped is closed. In test mode, the warnings of a stopping
// service set concern data that is being discarded.
type quietAfter struct {
	slog.Handler
	stopped <-chan struct{}
}

// Enabled implements slog.Handler.
func (h quietAfter) Enabled(ctx context.Context, level slog.Level) bool {
	select {
	case <-h.stopped:
		return false
	default:
		return h.Handler.Enabled(ctx, level)
	}
}

// WithAttrs implements slog.Handler.
func (h quietAfter) WithAttrs(attrs []slog.Attr) slog.Handler {
	return quietAfter{h.Handler.WithAttrs(attrs), h.stopped}
}

// WithGroup implements slog.Handler.
func (h quietAfter) WithGroup(name string) slog.Handler {
	return quietAfter{h.Handler.WithGroup(name), h.stopped}
}

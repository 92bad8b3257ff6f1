package local

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestBusyPortLeavesTheFormatLevel(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	opened := new(stores)
	if err := opened.open(dir, false); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(meta.Commit(ctx, opened.meta, meta.Put{Record: &record.Format{Level: 6}, Version: 1}), opened.close()); err != nil {
		t.Fatal(err)
	}
	busy, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = busy.Close() })
	if _, err := Start(ctx, Options{Dir: dir, Listen: busy.Addr().String()}); !queue.Is(err, queue.KindUnavailable) {
		t.Fatalf("got %v, want an address in use", err)
	}
	if err := RaiseFormatLevel(ctx, dir, 6); err != nil {
		t.Errorf("the level is no longer 6: %v", err)
	}
}

func TestUpgradeFormatLevel(t *testing.T) {
	const latest = record.FormatLatest
	for name, c := range map[string]struct {
		from, want record.FormatLevel
		writeErr   error
		log        string
		refused    bool
	}{
		"older":     {from: 6, want: latest, log: "restore a backup"},
		"current":   {from: latest, want: latest},
		"newer":     {from: latest + 1, want: latest + 1, refused: true},
		"full disk": {from: 6, want: 6, writeErr: &queue.Error{Kind: queue.KindFull}, log: "the next start tries again"},
	} {
		t.Run(name, func(t *testing.T) {
			records := memmeta.New(nil)
			if err := meta.Commit(t.Context(), records, meta.Put{Record: &record.Format{Level: c.from}, Version: 1}); err != nil {
				t.Fatal(err)
			}
			failing := meta.Observe(records, meta.Listener{BeforeWrite: func(context.Context, meta.Write) error { return c.writeErr }})
			var log strings.Builder
			err := upgradeFormatLevel(t.Context(), failing, slog.New(slog.NewTextHandler(&log, nil)))
			if (err != nil) != c.refused {
				t.Errorf("got the error %v", err)
			}
			if got, err := record.ReadFormatLevel(t.Context(), records); err != nil || got != c.want {
				t.Errorf("got level %d and %v, want %d", got, err, c.want)
			}
			if !strings.Contains(log.String(), c.log) || c.log == "" && log.Len() > 0 {
				t.Errorf("the log is %q, want %q", log.String(), c.log)
			}
		})
	}
}

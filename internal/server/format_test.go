package server

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestStampFormat(t *testing.T) {
	const current = storeformat.Writes
	for name, c := range map[string]struct {
		from, want record.FormatNumber
		writeErr   error
		log        string
		fails      bool
	}{
		"older":         {from: 6, want: current, log: "restore a backup"},
		"current":       {from: current, want: current},
		"newer":         {from: current + 1, want: current + 1, fails: true},
		"full disk":     {from: 6, want: 6, writeErr: &queue.Error{Kind: queue.KindFull}, fails: true},
		"store is down": {from: 6, want: 6, writeErr: &queue.Error{Kind: queue.KindUnavailable}, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := teststore.New(t, teststore.Options{})
			s.PutRecord(&record.Format{Number: c.from})
			failing := meta.Observe(s.Records, meta.Listener{BeforeWrite: func(context.Context, meta.Write) error { return c.writeErr }})
			var log strings.Builder
			if err := StampFormat(t.Context(), failing, slog.New(slog.NewTextHandler(&log, nil))); (err != nil) != c.fails {
				t.Errorf("got the error %v", err)
			}
			if got, err := storeformat.Read(t.Context(), s.Records); err != nil || got != c.want {
				t.Errorf("got format %d and %v, want %d", got, err, c.want)
			}
			if !strings.Contains(log.String(), c.log) || c.log == "" && log.Len() > 0 {
				t.Errorf("the log is %q, want %q", log.String(), c.log)
			}
		})
	}
}

func TestBusyPortStampsNothing(t *testing.T) {
	busy, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = busy.Close() })
	stamped := false
	o := Options{Config: Config{Access: Access{Listen: busy.Addr().String()}}, Listening: func(context.Context) error { stamped = true; return nil }}
	if _, err := Start(t.Context(), o); !queue.Is(err, queue.KindUnavailable) || stamped {
		t.Errorf("got %v and the stamp %t, want an address in use and no stamp", err, stamped)
	}
}

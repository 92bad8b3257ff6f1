package local

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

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

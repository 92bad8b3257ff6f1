package server

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// A backup may take hours because it is large, but not because its client reads slowly.
func TestBackupMustKeepPace(t *testing.T) {
	for perSecond, want := range map[int]any{backupRate: nil, backupRate / 10: http.ErrAbortHandler} {
		faketime.Test(t, func(t *testing.T) {
			c := &Maintenance{Backup: func(_ context.Context, w io.Writer) (err error) {
				part := make([]byte, perSecond)
				for start := time.Now(); err == nil && time.Since(start) < 2*backupTime; time.Sleep(time.Second) {
					_, err = w.Write(part)
				}
				return err
			}}
			defer func() {
				if got := recover(); got != want {
					t.Errorf("%d bytes a second: %v, want %v", perSecond, got, want)
				}
			}()
			serve := c.backupHandler(t.Context(), slog.New(slog.DiscardHandler))
			if err := serve(&httptest.ResponseRecorder{}, httptest.NewRequest(http.MethodPost, "/backup", nil)); err != nil {
				t.Error(err)
			}
		})
	}
}

package server

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Deletions wait for a backup, so it may take backupTime, and a second more for each backupRate bytes that were sent. A
// caller that stops reading is given up much earlier, as in any call.
const (
	backupTime = time.Hour
	backupRate = 1 << 20
)

// backups serves POST /backup, until the server stops.
func (c *Maintenance) backups(base context.Context, log *slog.Logger) func(http.ResponseWriter, *http.Request) error {
	var running sync.Mutex // held during a backup: ones that overlap could hold deletions for ever
	return func(w http.ResponseWriter, r *http.Request) error {
		refusal := func(kind queue.Kind, why string) error { return &queue.Error{Op: "back up", Kind: kind, Message: why} }
		if dir := r.URL.Query().Get("folder"); dir != "" && !sameFile(dir, c.Folder) {
			return refusal(queue.KindConflict, "another process uses that folder: this server's data is in "+c.Folder)
		}
		if !running.TryLock() {
			return refusal(queue.KindConflict, "another backup is under way: try again when it has ended")
		}
		defer running.Unlock()
		ctx, cancel := context.WithCancelCause(r.Context())
		defer cancel(nil)
		defer context.AfterFunc(base, func() { cancel(refusal(queue.KindUnavailable, "the server is stopping")) })()
		w.Header().Set("Content-Type", "application/x-tar")
		w.Header().Set("Cache-Control", "no-store")
		began, sent := time.Now(), 0
		err := c.Backup(ctx, writerFunc(func(b []byte) (int, error) {
			if time.Since(began) > backupTime+time.Duration(sent/backupRate)*time.Second {
				return 0, errors.New("the caller reads too slowly")
			}
			sent += len(b)
			return writeUntil(ctx, w, b)
		}))
		if err == nil {
			log.Info("backup sent", "bytes", sent, "duration", time.Since(began))
			return nil
		}
		if sent == 0 {
			return cmp.Or(context.Cause(ctx), err)
		}
		log.Warn("backup broken off", "bytes", sent, "error", err, "stopping", base.Err() != nil)
		panic(http.ErrAbortHandler) // or the response would end as a whole one does
	}
}

// writeUntil is a write that does not wait for its reader once ctx has ended.
func writeUntil(ctx context.Context, w http.ResponseWriter, b []byte) (int, error) {
	done := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(done)
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now())
	})
	n, err := w.Write(b)
	if !stop() {
		<-done // w must not be used after its call
	}
	return n, err
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

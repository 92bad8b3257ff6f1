package server

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Maintenance lets a server check and back up its own storage. No other process can open a data folder that is in use.
type Maintenance struct {
	// Records scans Options.Meta. If it is nil, the server offers no check.
	Records meta.Scanner
	// Folder is the data folder, or empty for shared storage. File returns the path of an object's file in it.
	Folder string
	File   func(key string) string
	// Backup writes a backup of the storage.
	Backup func(context.Context, io.Writer) error
}

// checkHandler returns the handler of POST /fsck, or nil if there is none. A check is aborted when base ends.
func (m *Maintenance) checkHandler(base context.Context, sys *system.System) http.Handler {
	if m.Records == nil {
		return nil
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(base, cancel)()
		w.Header().Set("Content-Type", "application/x-ndjson")
		out := &fsck.Stream{W: w, Flush: http.NewResponseController(w).Flush}
		q := r.URL.Query()
		if dir := q.Get("folder"); dir != "" && !sameFile(dir, m.Folder) {
			_ = out.End(nil, &queue.Error{
				Op: "check", Subject: dir, Kind: queue.KindConflict, Message: "another process uses it: this server's data is in " + m.Folder,
			})
			return
		}
		counter := &repairCounter{Sink: out}
		sum, err := sys.Check(ctx, m.Records, m.File, fsck.Options{Data: q.Get("bodies") == "true", Repair: q.Get("repair") == "true"}, counter)
		if counter.repaired > 0 {
			rest.MarkApplied(w)
			rest.AddAuditDetails(w, "findings", counter.repaired)
		}
		_ = out.End(sum, err) // fails only if the client has disconnected
	})
}

// repairCounter counts the findings that a check has repaired.
type repairCounter struct {
	fsck.Sink
	repaired int
}

// Found implements fsck.Sink.
func (c *repairCounter) Found(f *fsck.Finding) error {
	if f.Repaired {
		c.repaired++
	}
	return c.Sink.Found(f)
}

func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a) // #nosec G703 -- the caller learns only whether it is this server's folder
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// A backup holds up deletions or fills a temporary folder, so it may take only backupTime, plus one second for each backupRate bytes sent. A client
// that stops reading is disconnected much earlier, as in any request.
const (
	backupTime = time.Hour
	backupRate = 1 << 20
)

// backupHandler returns the handler of POST /backup. A backup is aborted when base ends.
func (m *Maintenance) backupHandler(base context.Context, log *slog.Logger) func(http.ResponseWriter, *http.Request) error {
	var running sync.Mutex // overlapping backups could hold up deletions forever
	return func(w http.ResponseWriter, r *http.Request) error {
		reject := func(kind queue.Kind, why string) error { return &queue.Error{Op: "back up", Kind: kind, Message: why} }
		if dir := r.URL.Query().Get("folder"); dir != "" && !sameFile(dir, m.Folder) {
			return reject(queue.KindConflict, "another process uses that folder: this server's data is in "+cmp.Or(m.Folder, "a database"))
		}
		if !running.TryLock() {
			return reject(queue.KindConflict, "another backup is in progress: try again when it has finished")
		}
		defer running.Unlock()
		ctx, cancel := context.WithCancelCause(r.Context())
		defer cancel(nil)
		defer context.AfterFunc(base, func() { cancel(reject(queue.KindUnavailable, "the server is stopping")) })()
		w.Header().Set("Content-Type", "application/x-tar")
		w.Header().Set("Cache-Control", "no-store")
		start, sent := time.Now(), 0
		err := m.Backup(ctx, writerFunc(func(b []byte) (int, error) {
			if time.Since(start) > backupTime+time.Duration(sent/backupRate)*time.Second {
				return 0, errors.New("the client reads too slowly")
			}
			sent += len(b)
			return writeUntil(ctx, w, b)
		}))
		if sent > 0 {
			rest.MarkApplied(w)
			rest.AddAuditDetails(w, "bytes", sent, "duration", time.Since(start))
		}
		if err == nil {
			return nil
		}
		if sent == 0 {
			return cmp.Or(context.Cause(ctx), err)
		}
		log.Warn("backup aborted", "bytes", sent, "error", err, "stopping", base.Err() != nil)
		panic(http.ErrAbortHandler) // otherwise the response would look complete
	}
}

// writeUntil sends b, but stops waiting for the client when ctx ends.
func writeUntil(ctx context.Context, w http.ResponseWriter, b []byte) (int, error) {
	done := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(done)
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now())
	})
	n, err := w.Write(b)
	if err == nil { // a short write is a sign of life for the client, so it must not wait in a buffer
		_ = http.NewResponseController(w).Flush() // if this fails, so does the next write
	}
	if !stop() {
		<-done // w must not be used after the handler returns
	}
	return n, err
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

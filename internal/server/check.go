package server

import (
	"context"
	"io"
	"net/http"
	"os"

	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Maintenance let a server check and back up its own storage: nobody else can open a folder that is in use.
type Maintenance struct {
	// Records reads those of Options.Meta.
	Records meta.Scanner
	// Folder is the data folder, File where in it an object lies.
	Folder string
	File   func(key string) string
	// Backup writes a backup of the folder.
	Backup func(context.Context, io.Writer) error
}

// handler serves POST /fsck, until the server stops.
func (c *Maintenance) handler(base context.Context, system *system.System) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(base, cancel)()
		w.Header().Set("Content-Type", "application/x-ndjson")
		out := &fsck.Stream{W: w, Flush: http.NewResponseController(w).Flush}
		q := r.URL.Query()
		if dir := q.Get("folder"); dir != "" && !sameFile(dir, c.Folder) {
			_ = out.End(nil, &queue.Error{
				Op: "check", Subject: dir, Kind: queue.KindConflict, Message: "another process uses it: this server's data is in " + c.Folder,
			})
			return
		}
		sum, err := system.Check(ctx, c.Records, c.File, fsck.Options{Data: q.Get("bodies") == "true", Repair: q.Get("repair") == "true"}, out)
		_ = out.End(sum, err) // if it fails, the caller is gone
	})
}

func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a) // #nosec G703 -- the caller learns only whether it is this server's folder
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

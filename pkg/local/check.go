package local

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Check verifies the consistency of a data folder that no server is using, and reports findings to sink. It changes
// nothing unless o.Repair is set.
//
// Errors are NotFound if there is no data, Unavailable if a server is using the folder, and Corrupt if a server would
// reject it.
func Check(ctx context.Context, dir string, o CheckOptions, sink CheckSink) (sum *CheckSummary, err error) {
	opened, err := openExisting(dir, !o.Repair)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, opened.close()) }()
	swept, err := record.FindSweptUntil(ctx, opened.meta, queue.MillisOf(time.Now()))
	if err != nil {
		return nil, err
	}
	sys := system.New(system.Deps{Meta: opened.meta, Blob: opened.files, PayloadsSweptUntil: swept})
	return sys.Check(ctx, opened.meta, objectPaths(dir), o, sink)
}

package fleet

import (
	"context"

	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/internal/system"
)

// RestoreTopic copies a topic into the PostgreSQL database of storage, which may be in use. copyURL names a restored copy of that
// database on which no server runs. It is opened with the same options and bucket, and is only read.
//
// Errors are those of Open and topicrestore.Restore, and Conflict if copyURL names the database itself.
func RestoreTopic(ctx context.Context, storage Storage, copyURL string, req topicrestore.Request) (*topicrestore.Report, error) {
	live, err := Open(ctx, storage, OpenOptions{Mode: ModeRead})
	if err != nil {
		return nil, err
	}
	defer live.Close()
	storage.Postgres = copyURL
	copied, err := Open(ctx, storage, OpenOptions{Mode: ModeRead, noSweeps: true})
	if err != nil {
		return nil, err
	}
	defer copied.Close()
	liveName, liveRun := live.bound.Identity()
	if name, run := copied.bound.Identity(); name == liveName && run == liveRun {
		return nil, copied.conflict("it is the deployment's own database; --from-postgres must name a restored copy of it")
	}
	from := topicrestore.Source{Records: copied.Meta, Objects: copied.Blob}
	if copied.bucket != nil {
		from.Objects = s3blob.NewVersions(copied.bucket)
	}
	sys := system.New(system.Deps{Meta: live.Meta, Blob: live.Blob, PayloadsSweptUntil: live.options.PayloadsSweptUntil, Profile: live.options.Profile})
	return topicrestore.Restore(ctx, from, topicrestore.Target{System: sys, Blob: live.Blob}, req)
}

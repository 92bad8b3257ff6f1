package fleet

import (
	"context"
	"errors"
	"fmt"

	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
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
		return nil, describeCopyError(copyURL, err)
	}
	defer copied.Close()
	liveName, liveRun := live.bound.Identity()
	if name, run := copied.bound.Identity(); name == liveName && run == liveRun {
		return nil, copied.conflict("it is the deployment's own database; --from-postgres must name a restored copy of it")
	}
	from := topicrestore.Source{Records: copied.Meta, Objects: copied.Blob}
	if copied.bucket != nil {
		versions := s3blob.NewVersions(copied.bucket)
		from.Objects, from.ExplainMissing = versions, versions.ExplainMissing
	}
	sys := system.New(system.Deps{Meta: live.Meta, Blob: live.Blob, PayloadsSweptUntil: live.options.PayloadsSweptUntil, Profile: live.options.Profile})
	return topicrestore.Restore(ctx, from, topicrestore.Target{System: sys, Blob: live.Blob}, req)
}

// describeCopyError names the flag in an error of opening the copy, and replaces the advice that is meant for a server's database.
func describeCopyError(copyURL string, err error) error {
	refuse := func(problem string) error {
		return &queue.Error{
			Op: "--from-postgres", Kind: queue.KindOf(err),
			Message: "database " + postgres.Describe(copyURL) + " " + problem + "; name a database into which you have restored a backup of this deployment",
		}
	}
	if elsewhere, ok := errors.AsType[*bodiesElsewhereError](err); ok {
		return refuse("is not a copy of this deployment: it keeps its message bodies in " + elsewhere.place + ", and this deployment does not")
	}
	switch e, ok := errors.AsType[*queue.Error](err); {
	case ok && e.Kind == queue.KindConflict && e.Op == "use bucket":
		return refuse("is not a copy of this deployment: it does not own bucket " + e.Subject)
	case postgres.IsUnknownDatabase(err):
		return refuse("does not exist")
	case errors.Is(err, ErrNoData):
		return refuse("has no Spillway data")
	}
	return fmt.Errorf("--from-postgres: %w", err)
}

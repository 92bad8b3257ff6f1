package local

import (
	"context"
	"io"
	"net"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
)

// StartOn is Start with a listener instead of a socket.
func StartOn(ctx context.Context, o Options, listener net.Listener) (*Server, error) {
	return start(ctx, o, listener)
}

// Stores lets a test run its own compactor, because the server's takes hours to delete anything.
func (s *Server) Stores() (meta.Store, blob.Store) { return s.stores.meta, s.stores.objects() }

// Backup is POST /backup without the connection, so that a test can act between its steps.
func (s *Server) Backup(ctx context.Context, w io.Writer) error { return s.stores.backup(ctx, w) }

// RestoreWithSync is Restore with a replacement for fsync.
func RestoreWithSync(ctx context.Context, r io.Reader, dir string, sync func(string) error) error {
	_, err := Restorer{testSync: sync}.Restore(ctx, r, dir)
	return err
}

// RestoreFromBucketWithSync is RestoreFromBucket with a replacement for fsync.
func RestoreFromBucketWithSync(ctx context.Context, bucket BackupBucket, dir string, sync func(string) error) error {
	_, err := Restorer{testSync: sync}.RestoreFromBucket(ctx, bucket, RestoreOptions{}, dir)
	return err
}

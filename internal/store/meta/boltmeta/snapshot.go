package boltmeta

import (
	"cmp"
	"context"
	"io"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// Snapshot writes a file that Open accepts, with everything that was published before the call, as of one commit. It needs no WAL.
//
// w must not wait for anyone, so it is a local file: until the end freed pages are not used again, and a commit that has
// to map the file anew (at each full GiB) waits.
func (s *Store) Snapshot(ctx context.Context, w io.Writer) error {
	const op = "copy store"
	if err := cmp.Or(meta.Canceled(ctx, op), s.Ready()); err != nil {
		return err
	}
	s.snapshots.Add(1)
	defer s.snapshots.Add(-1)
	ended := make(chan error, 1)
	select {
	case s.endRequests <- ended:
		if err := <-ended; err != nil {
			return err
		}
	case <-s.stopped:
		return errClosed()
	}
	return s.view(ctx, op, func(b buckets) error {
		_, err := b.file[inRecords].Tx().WriteTo(w)
		return err
	})
}

package diskspace

import (
	"context"
	"io"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// GuardUploads returns a store whose Put does not use the reserve.
func (v *Volume) GuardUploads(objects blob.Store) blob.Store {
	if v == nil {
		return objects
	}
	return guardedUploads{objects, v}
}

type guardedUploads struct {
	blob.Store
	volume *Volume
}

// Put implements blob.Store.
func (g guardedUploads) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	if err := g.volume.Acquire(want.Size); err != nil {
		return blob.Info{}, err
	}
	body := &upload{Reader: r, volume: g.volume, left: want.Size}
	defer func() { g.volume.Release(body.left) }()
	return g.Store.Put(ctx, key, body, want)
}

// upload releases its bytes as they are read, because measurements show them from then on.
type upload struct {
	io.Reader
	volume *Volume
	left   int64
}

// Read implements io.Reader.
func (u *upload) Read(p []byte) (int, error) {
	n, err := u.Reader.Read(p)
	u.left -= int64(n)
	u.volume.pending.Add(-int64(n))
	return n, err
}

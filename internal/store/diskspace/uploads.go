package diskspace

import (
	"context"
	"io"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// GuardUploads returns a store whose uploads, whole or in parts, do not use the reserve. Completing and aborting an
// upload are never refused.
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

// StartMultipart implements blob.MultipartStore. It refuses an object that does not fit now, but reserves no space,
// because an abandoned upload would hold that for a day.
func (g guardedUploads) StartMultipart(ctx context.Context, key string, size int64, contentType string) (blob.Multipart, error) {
	if err := g.volume.Acquire(size); err != nil {
		return blob.Multipart{}, err
	}
	g.volume.Release(size)
	return g.Store.StartMultipart(ctx, key, size, contentType)
}

// PutPart implements blob.MultipartStore.
func (g guardedUploads) PutPart(ctx context.Context, up blob.Multipart, number int, r io.Reader, want blob.Expected) error {
	if err := g.volume.Acquire(want.Size); err != nil {
		return err
	}
	body := &upload{Reader: r, volume: g.volume, left: want.Size}
	defer func() { g.volume.Release(body.left) }()
	return g.Store.PutPart(ctx, up, number, body, want)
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

//go:build unix

package backup

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/tests/support/membucket"
)

const (
	requestLatency = 30 * time.Millisecond
	// chunkBytes is how much a transfer sends before the next one gets the link.
	chunkBytes = 32 << 10
)

// remoteBucket is a bucket behind a link whose bandwidth all transfers share equally.
type remoteBucket struct {
	*membucket.Bucket
	bitsPerSecond int64
	// link is a lock. Unlike a mutex, a channel is fair and lets virtual time advance.
	link chan struct{}
	// These count bytes, including those of canceled transfers. uploadedObjects is the part of uploaded that is in bundles.
	uploaded, uploadedObjects, downloaded atomic.Int64
}

func newRemoteBucket(files *membucket.Bucket, bitsPerSecond int64) *remoteBucket {
	return &remoteBucket{Bucket: files, bitsPerSecond: bitsPerSecond, link: make(chan struct{}, 1)}
}

func (b *remoteBucket) transfer(ctx context.Context, size int, counter *atomic.Int64) error {
	err := backoff.Sleep(ctx, requestLatency)
	for ; size > 0 && err == nil; size -= chunkBytes {
		chunk := int64(min(size, chunkBytes))
		b.link <- struct{}{}
		err = backoff.Sleep(ctx, time.Duration(8*chunk*int64(time.Second)/b.bitsPerSecond))
		<-b.link
		counter.Add(chunk)
	}
	return err
}

func (b *remoteBucket) Put(ctx context.Context, name string, data []byte) error {
	if strings.Contains(name, "/objects/") {
		b.uploadedObjects.Add(int64(len(data)))
	}
	if err := b.transfer(ctx, len(data), &b.uploaded); err != nil {
		return err
	}
	return b.Bucket.Put(ctx, name, data)
}

func (b *remoteBucket) Get(ctx context.Context, name string) ([]byte, error) {
	data, err := b.Bucket.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	return data, b.transfer(ctx, len(data), &b.downloaded)
}

func (b *remoteBucket) List(ctx context.Context, prefix string) ([]string, error) {
	names, err := b.Bucket.List(ctx, prefix)
	if err != nil {
		return nil, err
	}
	return names, b.transfer(ctx, len(strings.Join(names, "\n")), &b.downloaded)
}

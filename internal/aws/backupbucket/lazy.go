//go:build !nocredentialchain

package backupbucket

import (
	"context"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
)

// OpenLazily is Open for a server, which must start and reload while the provider of its credentials is down. It only validates
// its arguments. The other errors of Open come from the requests, each of which tries to open the bucket until one succeeds.
func OpenLazily(url string, config cloud.BucketConfig) (bucketbackup.Bucket, error) {
	name, prefix, err := parseURL(url)
	if err != nil {
		return nil, err
	}
	config.Name = name
	if err := config.Validate(); err != nil {
		return nil, err
	}
	return &lazyBucket{url: formatURL(name, prefix), config: config}, nil
}

type lazyBucket struct {
	url    string
	config cloud.BucketConfig
	opened atomic.Pointer[bucketbackup.Bucket]
}

// String returns the normalized URL.
func (l *lazyBucket) String() string { return l.url }

// open takes no lock, so that each caller's context bounds its wait. Opening twice is harmless.
func (l *lazyBucket) open(ctx context.Context) (bucketbackup.Bucket, error) {
	if b := l.opened.Load(); b != nil {
		return *b, nil
	}
	b, err := Open(ctx, l.url, l.config)
	if err == nil {
		l.opened.Store(&b)
	}
	return b, err
}

func (l *lazyBucket) Put(ctx context.Context, name string, data []byte) error {
	b, err := l.open(ctx)
	if err != nil {
		return err
	}
	return b.Put(ctx, name, data)
}

func (l *lazyBucket) Get(ctx context.Context, name string) ([]byte, error) {
	b, err := l.open(ctx)
	if err != nil {
		return nil, err
	}
	return b.Get(ctx, name)
}

func (l *lazyBucket) List(ctx context.Context, prefix string) ([]string, error) {
	b, err := l.open(ctx)
	if err != nil {
		return nil, err
	}
	return b.List(ctx, prefix)
}

func (l *lazyBucket) Delete(ctx context.Context, names ...string) error {
	b, err := l.open(ctx)
	if err != nil {
		return err
	}
	return b.Delete(ctx, names...)
}

// Package membucket holds the files of a continuous backup in memory. It needs no network, so it works in virtual time, and a
// test can cheaply keep its state at any moment.
package membucket

import (
	"bytes"
	"context"
	"maps"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// Bucket implements bucketbackup.Bucket.
type Bucket struct {
	mu    sync.Mutex // guards files, whose contents are immutable
	files map[string][]byte
}

// New returns an empty bucket.
func New() *Bucket { return &Bucket{files: make(map[string][]byte)} }

// Clone returns an independent bucket with the same files.
func (b *Bucket) Clone() *Bucket {
	b.mu.Lock()
	defer b.mu.Unlock()
	return &Bucket{files: maps.Clone(b.files)}
}

// Size returns the bytes of all files.
func (b *Bucket) Size() (size int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, data := range b.files {
		size += int64(len(data))
	}
	return size
}

// Put implements bucketbackup.Bucket.
func (b *Bucket) Put(_ context.Context, name string, data []byte) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.files[name] = bytes.Clone(data)
	return nil
}

// Get implements bucketbackup.Bucket.
func (b *Bucket) Get(_ context.Context, name string) ([]byte, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if data, found := b.files[name]; found {
		return bytes.Clone(data), nil
	}
	return nil, blob.NotFound("get", name)
}

// List implements bucketbackup.Bucket.
func (b *Bucket) List(_ context.Context, prefix string) (names []string, _ error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name := range b.files {
		if strings.HasPrefix(name, prefix) {
			names = append(names, name)
		}
	}
	return names, nil
}

// Delete implements bucketbackup.Bucket.
func (b *Bucket) Delete(_ context.Context, names ...string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, name := range names {
		delete(b.files, name)
	}
	return nil
}

// Package memblob keeps objects in memory: the object store of tests, of the simulator and of a server in test mode.
//
// It keeps the invariants of package blob, except durability, and also checks its callers. Writing a key again with
// different bytes, or after a delete, violates immutability, and the store reports that to the test. Writing the same
// bytes again is a retry, which only returns Exists.
//
// Non-goals: durability, and speed with very many objects (a listing sorts all keys) or very large ones (completing a
// multipart upload copies its parts).
package memblob

import (
	"bytes"
	"context"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Reporter is the part of testing.TB that the store needs.
type Reporter interface {
	Helper()
	Errorf(format string, args ...any)
}

// Options are the optional arguments of New.
type Options struct {
	// IDs chooses the keys of Create; nil means random ones.
	IDs *queue.IDs
	// MaxBytes is the total capacity. A write that would exceed it returns Full. 0 means no limit.
	MaxBytes int64
}

// Store implements blob.Store. Safe for concurrent use.
type Store struct {
	report   Reporter
	clock    queue.Clock
	ids      *queue.IDs
	capacity int64

	mu      sync.RWMutex // guards all below
	objects map[string]object
	deleted map[string]struct{}
	uploads map[blob.Multipart]upload
	// bytes counts objects and parts.
	bytes int64
}

// object is immutable once it is in the map, so a reader needs the lock only to find it.
type object struct {
	data []byte
	info blob.Info
}

var _ blob.Store = (*Store)(nil)

// New returns an empty store. If report is nil, violations are not reported, which suits tests that break the rules on
// purpose.
func New(report Reporter, clock queue.Clock, opts Options) *Store {
	if opts.IDs == nil {
		opts.IDs = queue.NewIDs(nil)
	}
	return &Store{
		report: report, clock: clock, ids: opts.IDs, capacity: opts.MaxBytes,
		objects: map[string]object{}, deleted: map[string]struct{}{}, uploads: map[blob.Multipart]upload{},
	}
}

// Clone returns an independent store with the same objects and multipart uploads.
func (s *Store) Clone() *Store {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return &Store{
		report: s.report, clock: s.clock, ids: s.ids, capacity: s.capacity,
		objects: maps.Clone(s.objects), deleted: maps.Clone(s.deleted), uploads: maps.Clone(s.uploads), bytes: s.bytes,
	}
}

// Create implements blob.Store.
func (s *Store) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	if err := blob.ValidateCreate(prefix, data); err != nil {
		return "", err
	}
	key := prefix + s.ids.ID()
	if err := blob.Canceled(ctx, "create object", key); err != nil {
		return "", err
	}
	_, err := s.add(key, bytes.Clone(data), blob.CRC32C(data))
	return key, err
}

// Put implements blob.Store.
func (s *Store) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	if err := blob.ValidatePut(key, want); err != nil {
		return blob.Info{}, err
	}
	verifier := blob.NewVerifyingReader(ctx, key, r, want)
	data, err := io.ReadAll(verifier)
	if err != nil {
		return blob.Info{}, err
	}
	return s.add(key, data, verifier.Sum())
}

func (s *Store) add(key string, data []byte, sum uint32) (blob.Info, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.addLocked(key, data, sum)
}

func (s *Store) addLocked(key string, data []byte, sum uint32) (blob.Info, error) {
	if old, ok := s.objects[key]; ok {
		if !bytes.Equal(old.data, data) {
			s.reportViolation("object %q is written again with other bytes", key)
		}
		return blob.Info{}, blob.Exists(key)
	}
	if _, ok := s.deleted[key]; ok {
		s.reportViolation("object %q is written again after its deletion", key)
	}
	if !s.fits(len(data)) {
		return blob.Info{}, &queue.Error{Op: "put object", Subject: key, Kind: queue.KindFull}
	}
	info := blob.Info{Key: key, Size: int64(len(data)), CRC32C: sum, Modified: s.clock.Millis().Time()}
	s.objects[key] = object{data, info}
	s.bytes += info.Size
	return info, nil
}

func (s *Store) fits(size int) bool { return s.capacity <= 0 || s.bytes+int64(size) <= s.capacity }

func (s *Store) reportViolation(format string, args ...any) {
	if s.report != nil {
		s.report.Helper()
		s.report.Errorf("memblob: "+format, args...)
	}
}

func (s *Store) find(ctx context.Context, op, key string) (object, error) {
	if err := blob.ValidateKey("key", key); err != nil {
		return object{}, err
	}
	if err := blob.Canceled(ctx, op, key); err != nil {
		return object{}, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	o, ok := s.objects[key]
	if !ok {
		return object{}, blob.NotFound(op, key)
	}
	return o, nil
}

// Get implements blob.Store.
func (s *Store) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	o, err := s.find(ctx, "get object", key)
	if err != nil {
		return dst, err
	}
	span, err = span.Resolve(o.info.Size)
	if err != nil {
		return dst, err
	}
	return append(dst, o.data[span.Pos:span.Pos+span.Len]...), nil
}

// Open implements blob.Store.
func (s *Store) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	o, err := s.find(ctx, "open object", key)
	if err != nil {
		return nil, blob.Info{}, err
	}
	span, err = span.Resolve(o.info.Size)
	if err != nil {
		return nil, blob.Info{}, err
	}
	return io.NopCloser(bytes.NewReader(o.data[span.Pos : span.Pos+span.Len])), o.info, nil
}

// Head implements blob.Store.
func (s *Store) Head(ctx context.Context, key string) (blob.Info, error) {
	o, err := s.find(ctx, "head object", key)
	return o.info, err
}

// List implements blob.Store.
func (s *Store) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	if err := blob.ValidateLimit(limit); err != nil {
		return blob.Page{}, err
	}
	if err := blob.Canceled(ctx, "list objects", prefix); err != nil {
		return blob.Page{}, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	var keys []string
	for key := range s.objects {
		if strings.HasPrefix(key, prefix) && key > after {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	page := blob.Page{More: len(keys) > limit}
	for _, key := range keys[:min(limit, len(keys))] {
		page.Objects = append(page.Objects, s.objects[key].info)
	}
	return page, nil
}

// Delete implements blob.Store.
func (s *Store) Delete(ctx context.Context, keys ...string) error {
	for _, key := range keys {
		if err := blob.ValidateKey("key", key); err != nil {
			return err
		}
	}
	if err := blob.Canceled(ctx, "delete objects", ""); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range keys {
		if o, ok := s.objects[key]; ok {
			s.bytes -= o.info.Size
			delete(s.objects, key)
			s.deleted[key] = struct{}{}
		}
	}
	return nil
}

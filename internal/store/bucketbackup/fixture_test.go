package bucketbackup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// memoryBucket ignores conditions, as the Bucket interface has none, and fails the test if a file changes.
type memoryBucket struct {
	t    *testing.T
	name string

	mu       sync.Mutex
	files    map[string][]byte
	requests map[string]int
	// fault, unless nil, runs before each request, and after each Put.
	fault func(ctx context.Context, request, name string) error
}

func newBucket(t *testing.T) *memoryBucket {
	return &memoryBucket{t: t, files: make(map[string][]byte), requests: make(map[string]int)}
}

var errOutage = &queue.Error{Op: "call the bucket", Kind: queue.KindUnavailable}

func outage(context.Context, string, string) error { return errOutage }

// failPuts fails the writes of the files whose names contain a text.
func failPuts(containing string) func(context.Context, string, string) error {
	return func(_ context.Context, request, name string) error {
		if request == "put" && strings.Contains(name, containing) {
			return errOutage
		}
		return nil
	}
}

func (b *memoryBucket) String() string { return b.name }

// holds reports whether any file contains a text.
func (b *memoryBucket) holds(text string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(slices.Collect(maps.Values(b.files)), func(data []byte) bool { return bytes.Contains(data, []byte(text)) })
}

func (b *memoryBucket) setFault(fault func(ctx context.Context, request, name string) error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.fault = fault
}

func (b *memoryBucket) do(ctx context.Context, request, name string, effect func()) error {
	b.mu.Lock()
	fault := b.fault
	b.requests[request]++
	b.mu.Unlock()
	if fault == nil {
		fault = func(context.Context, string, string) error { return nil }
	}
	if err := fault(ctx, request, name); err != nil {
		return err
	}
	b.mu.Lock()
	effect()
	b.mu.Unlock()
	if request == "put" {
		return fault(ctx, "put response", name)
	}
	return nil
}

func (b *memoryBucket) Put(ctx context.Context, name string, data []byte) error {
	return b.do(ctx, "put", name, func() {
		if old, exists := b.files[name]; exists && !bytes.Equal(old, data) {
			b.t.Errorf("%s was written with two contents", name)
		}
		b.files[name] = append([]byte{}, data...)
	})
}

func (b *memoryBucket) Get(ctx context.Context, name string) (data []byte, err error) {
	err = b.do(ctx, "get", name, func() { data = b.files[name] })
	if err == nil && data == nil {
		err = blob.NotFound("get", name)
	}
	return data, err
}

func (b *memoryBucket) List(ctx context.Context, prefix string) (names []string, err error) {
	err = b.do(ctx, "list", prefix, func() { names = slices.Collect(maps.Keys(b.files)) })
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, prefix) }), err
}

func (b *memoryBucket) Delete(ctx context.Context, names ...string) error {
	return b.do(ctx, "delete", "", func() {
		for _, name := range names {
			delete(b.files, name)
		}
	})
}

// takeRequests returns the requests since the last call.
func (b *memoryBucket) takeRequests() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer clear(b.requests)
	return fmt.Sprint(b.requests)
}

func (b *memoryBucket) names(containing string) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b.files)), func(name string) bool { return !strings.Contains(name, containing) })
}

// server is a data folder whose state is a set of values. Each value is an object, to which three records refer.
type server struct {
	t           *testing.T
	dir         string
	bucket      *memoryBucket
	files       *fileblob.Store
	records     *boltmeta.Store
	objects     blob.Store
	tracker     *Tracker
	shipper     *Shipper
	fingerprint string
	// keys has the object of each value.
	keys map[string]string
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func openFolder(t *testing.T, dir string, bucket *memoryBucket) *server {
	s := &server{t: t, dir: dir, bucket: bucket, tracker: NewTracker(time.Now), keys: make(map[string]string)}
	s.fingerprint = Fingerprint(dir)
	s.files = must(fileblob.Open(filepath.Join(dir, backup.ObjectsName), time.Now, fileblob.Options{}))
	s.records = must(boltmeta.Open(filepath.Join(dir, backup.MetaName), boltmeta.Options{Feed: s.tracker, SweepEvery: -1}))
	s.objects = s.tracker.Objects(s.files)
	t.Cleanup(s.kill)
	return s
}

func startServer(t *testing.T, dir string, bucket *memoryBucket, options ...func(*Options)) *server {
	s := openFolder(t, dir, bucket)
	o := Options{
		Bucket: bucket, Records: s.records, Objects: s.files, Tracker: s.tracker, Dir: dir, IDs: seed.IDs(t), Logger: slog.New(slog.DiscardHandler),
		Fingerprint: s.fingerprint,
	}
	for _, option := range options {
		option(&o)
	}
	s.shipper = must(Start(o))
	return s
}

func (s *server) stop(timeout time.Duration) (err error) {
	if s.shipper != nil {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		err = s.shipper.Close(ctx)
	}
	if s.records != nil {
		err = errors.Join(err, s.records.Close(), s.files.Close())
	}
	if s.shipper != nil && err == nil {
		err = s.shipper.SaveCheckpoint()
	}
	s.shipper, s.records = nil, nil
	return err
}

func (s *server) kill() {
	if s.shipper != nil {
		s.shipper.cancel()
		<-s.shipper.done
	}
	_ = s.stop(0)
}

func leasesOf(name, objectKey string) []*record.Lease {
	return []*record.Lease{{Name: "a-" + name, Owner: objectKey}, {Name: "z-" + name, Owner: objectKey}}
}

// set gives a name a new object, in the order of the engine: the object, the records, and then the deletion of the old object.
func (s *server) set(name, value string) {
	s.refer(name, must(s.objects.Create(context.Background(), blob.PrefixBatches, []byte(value))))
}

// pageOf returns a record that refers to an object as a message does.
func pageOf(name, objectKey string) *record.RefPage {
	segment := queue.SegmentID(fmt.Sprintf("%x", idOf(name))[:16])
	return &record.RefPage{Segment: segment, Refs: []record.Ref{{Object: objectKey, Count: 1, Len: 1}}}
}

func (s *server) refer(name, key string) {
	ops := []meta.Op{meta.Put{Record: pageOf(name, key), Version: meta.NewVersion(seed.IDs(s.t))}}
	for _, lease := range leasesOf(name, key) {
		ops = append(ops, meta.Put{Record: lease, Version: meta.NewVersion(seed.IDs(s.t))})
	}
	s.commit(name, key, ops)
}

// fillRecords writes records of the given total size, under the same keys each time.
func (s *server) fillRecords(size int) {
	const each = 256 << 10
	for i := range size / each {
		filler := &record.Lease{Name: fmt.Sprint("filler", i), Owner: strings.Repeat("x", each)}
		must(s.records.Apply(context.Background(), meta.Put{Record: filler, Version: meta.NewVersion(seed.IDs(s.t))}))
	}
}

func (s *server) remove(name string) {
	ops := []meta.Op{meta.Delete{Key: pageOf(name, "").Key(), Kind: meta.KindPage}}
	for _, lease := range leasesOf(name, "") {
		ops = append(ops, meta.Delete{Key: lease.Key(), Kind: lease.Kind()})
	}
	s.commit(name, "", ops)
}

func (s *server) commit(name, key string, ops []meta.Op) {
	ctx := context.Background()
	must(s.records.Transact(ctx, ops))
	if old := s.keys[name]; old != "" {
		must(0, s.objects.Delete(ctx, old))
	}
	s.keys[name] = key
}

// state returns the values, and fails the test if the folder has part of a commit, or lacks an object.
func (s *server) state() map[string]string {
	s.t.Helper()
	ctx, values, halves := context.Background(), make(map[string]string), make(map[string][]string)
	found, _, err := s.records.Scan(ctx, meta.Key{}, 10_000)
	must(0, err)
	for _, scanned := range found {
		if lease, ok := scanned.Item.Record.(*record.Lease); ok {
			halves[lease.Name[2:]] = append(halves[lease.Name[2:]], lease.Owner)
		}
	}
	for name, keys := range halves {
		value, err := s.files.Get(ctx, keys[0], blob.Span{}, nil)
		if len(keys) != 2 || keys[0] != keys[1] || err != nil {
			s.t.Errorf("%s refers to %v: %v", name, keys, err)
		}
		values[name], s.keys[name] = string(value), keys[0]
	}
	return values
}

// restore returns the state at a restore point.
func restore(t *testing.T, bucket *memoryBucket, want Selection) (map[string]string, Restored, error) {
	t.Helper()
	dir := t.TempDir()
	restored, err := Restore(t.Context(), bucket, RestoreOptions{Selection: want}, dir)
	if err != nil {
		return nil, restored, err
	}
	s := openFolder(t, dir, nil)
	defer s.kill()
	return s.state(), restored, nil
}

// restoreFolder returns a folder that a server can start on.
func restoreFolder(t *testing.T, bucket Bucket, o RestoreOptions) (dir string) {
	dir = t.TempDir()
	must(Restore(t.Context(), bucket, o, dir))
	must(0, FinishRestore(dir, NewTracker(time.Now)))
	return dir
}

func wantRestored(t *testing.T, bucket *memoryBucket, at queue.Millis, want string) {
	t.Helper()
	if got, _, err := restore(t, bucket, Selection{Time: at}); err != nil || fmt.Sprint(got) != want {
		t.Errorf("restored %.200v, %v; want %s", got, err, want)
	}
}

func now() queue.Millis { return queue.MillisOf(time.Now()) }

// settle gives a Shipper the time for a cut.
func settle() { time.Sleep(2 * cutInterval) }

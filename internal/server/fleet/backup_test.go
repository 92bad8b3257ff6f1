package fleet

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/pgmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// backupSource is a system on memory stores with the topic "jobs". Its hooks run just before and after the snapshot.
type backupSource struct {
	*testsys.System
	t             *testing.T
	before, after func()
}

func newBackupSource(t *testing.T) *backupSource {
	stores := teststore.New(t, teststore.Options{})
	s := &backupSource{System: testsys.New(stores, system.Deps{}), t: t, before: func() {}, after: func() {}}
	s.CreateTopic("jobs", topics.Config{Delays: record.DelaysAllowed})
	return s
}

// sendObject sends a message that is too large for a payload record, and returns the key of its object.
func (s *backupSource) sendObject(m produce.Message, size int) string {
	earlier := s.ObjectKeys()
	m.Body = bytes.Repeat([]byte{byte(len(earlier))}, size)
	s.Send("jobs", m)
	return slices.DeleteFunc(s.ObjectKeys(), func(key string) bool { return slices.Contains(earlier, key) })[0]
}

func (s *backupSource) put(key string) string {
	s.Must(s.Objects.Put(s.t.Context(), key, strings.NewReader(key), blob.Expected{Size: int64(len(key))}))
	return key
}

func (s *backupSource) snapshot(ctx context.Context, _ pgmeta.SpoolFile) (iter.Seq2[meta.Item, error], error) {
	s.before()
	defer s.after()
	var items []meta.Item
	for r, err := range meta.ScanAll(ctx, s.Records) {
		s.Must(err)
		items = append(items, r.Item)
	}
	return func(yield func(meta.Item, error) bool) {
		for i := 0; i < len(items) && yield(items[i], nil); {
			i++
		}
	}, nil
}

func (s *backupSource) backUp(w io.Writer) error {
	temp := s.t.TempDir()
	_, err := (&archiver{snapshot: s.snapshot, objects: s.Objects}).run(s.t.Context(), w, temp)
	if left, _ := os.ReadDir(temp); len(left) > 0 {
		s.t.Errorf("the temporary folder still has %v", left)
	}
	return err
}

// restore restores a backup into a data folder, and returns its records and the content of its objects.
func (s *backupSource) restore(archive io.Reader) (meta.Store, map[string]string) {
	dir := s.t.TempDir()
	s.Must(new(local.Restorer).Restore(s.t.Context(), archive, dir))
	records, err := boltmeta.Open(filepath.Join(dir, backup.MetaName), boltmeta.Options{})
	s.Must(err)
	s.t.Cleanup(func() { s.Must(records.Close()) })
	files, err := fileblob.Open(filepath.Join(dir, backup.ObjectsName), time.Now, fileblob.Options{ReadOnly: true})
	s.Must(err)
	defer func() { s.Must(files.Close()) }()
	return records, s.contents(files)
}

func (s *backupSource) contents(objects blob.Store) map[string]string {
	all := map[string]string{}
	s.Must(eachPage(s.t.Context(), objects, func(keys []string) error {
		for _, key := range keys {
			data, err := objects.Get(s.t.Context(), key, blob.Span{}, nil)
			s.Must(err)
			all[key] = string(data)
		}
		return nil
	}))
	return all
}

func TestBackupHasTheObjectsOfItsSnapshot(t *testing.T) {
	s := newBackupSource(t)
	topic := s.Topic("jobs")
	segment := s.Status("jobs").Segments[0].ID
	file := func(from, to int) string {
		return s.put(fmt.Sprintf("files/%s/day=2027-01-01/%s-%012d-%012d.parquet", topic.ID(), segment, from, to-1))
	}
	s.sendObject(produce.Message{}, 9000)
	for range 40 { // moves the first ref to a page
		s.Send("jobs", produce.Message{})
	}
	s.sendObject(produce.Message{}, prefetchBytes) // the batch is a little larger
	s.sendObject(produce.Message{Delay: time.Minute, HasDelay: true}, 9000)
	s.put("uploads/" + string(topic.ID()) + "/unsubmitted")
	oldFile := file(0, 10)
	var want map[string]string
	s.before = func() {
		file(10, 20)
		s.PutRecord(&record.FilesCheckpoint{Topic: topic.ID(), Marks: map[queue.SegmentID]record.FilesMark{segment: {Next: 20}}})
		want = s.contents(s.Objects)
	}
	s.after = func() {
		s.Must(s.Objects.Delete(t.Context(), oldFile)) // retention gives files no grace period
		s.sendObject(produce.Message{}, 9000)
		file(20, 42)
		s.put(blob.OwnerMarkerKey)
	}
	var archive bytes.Buffer
	s.Must(s.backUp(&archive))
	if _, got := s.restore(&archive); !maps.Equal(got, want) {
		t.Errorf("got the objects\n%v, want\n%v, with the same content", slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(want)))
	}
}

// withoutChecksums is like a bucket that keeps no CRC32C of uploads.
type withoutChecksums struct{ blob.Store }

func (s withoutChecksums) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	r, info, err := s.Store.Open(ctx, key, span)
	info.CRC32C, info.UnknownCRC32C = 0, true
	return r, info, err
}

// A data folder verifies the checksums that the backup has computed, and takes an upload's type from its note.
func TestBackupHasUploadsWithoutChecksumsAndTheirNotes(t *testing.T) {
	s := newBackupSource(t)
	upload := s.put("uploads/" + string(s.Topic("jobs").ID()) + "/a")
	s.Must(blob.PutNote(t.Context(), s.Objects, upload, blob.UploadNote{ContentType: "video/mp4"}))
	var archive bytes.Buffer
	s.Must((&archiver{snapshot: s.snapshot, objects: withoutChecksums{s.Objects}}).run(t.Context(), &archive, t.TempDir()))
	if _, got := s.restore(&archive); len(got) != 2 || !maps.Equal(got, s.contents(s.Objects)) {
		t.Errorf("got the objects %q", got)
	}
}

func TestBackupFailsIfAnObjectIsCollectedAfterTheSnapshot(t *testing.T) {
	for name, c := range map[string]struct {
		message produce.Message
		later   int
	}{
		"ref in a head":   {},
		"ref in a page":   {later: 40},
		"delayed message": {message: produce.Message{Delay: time.Minute, HasDelay: true}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newBackupSource(t)
			key := s.sendObject(c.message, 9000)
			for range c.later {
				s.Send("jobs", produce.Message{})
			}
			s.after = func() { s.Must(s.Objects.Delete(t.Context(), key)) }
			var archive bytes.Buffer
			if err := s.backUp(&archive); !queue.Is(err, queue.KindCorrupt) || !strings.Contains(err.Error(), key) {
				t.Errorf("got %v, want Corrupt with %s", err, key)
			}
			if _, err := backup.Read(t.Context(), &archive, nil); err == nil {
				t.Error("the incomplete backup passes as complete")
			}
		})
	}
}

// An operator who has accepted a loss by truncating the topic must be able to make backups again.
func TestBackupDoesNotNeedObjectsBelowTheStart(t *testing.T) {
	s := newBackupSource(t)
	lost := s.sendObject(produce.Message{}, 9000)
	for range 40 {
		s.Send("jobs", produce.Message{})
	}
	s.Must(s.Objects.Delete(t.Context(), lost))
	head, _, err := meta.Fetch[*record.Head](t.Context(), s.Records, record.HeadKey(s.Status("jobs").Segments[0].ID))
	s.Must(err)
	truncated := *head
	truncated.Start = 1
	s.PutRecord(&truncated)
	s.Must(s.backUp(io.Discard))
}

func TestRestoredDataHasNoLeaderAndNoBucket(t *testing.T) {
	s := newBackupSource(t)
	s.PutRecord(record.BucketOwnership{ID: "old"}.Record())
	s.PutRecord(record.DeletionGateRecord(`{"choice": "old"}`))
	leader, err := lease.New(s.Records, s.IDs, s.Now).Acquire(t.Context(), background.LeaseName, time.Hour)
	s.Must(err)
	var archive bytes.Buffer
	s.Must(s.backUp(&archive))
	records, _ := s.restore(&archive)
	if next, err := lease.New(records, s.IDs, s.Now).Acquire(t.Context(), background.LeaseName, time.Hour); err != nil || next.Epoch() <= leader.Epoch() {
		t.Errorf("the first server cannot lead at once with a higher epoch: %v", err)
	}
	for _, key := range []meta.Key{record.BucketOwnershipKey(), record.DeletionGateKey()} {
		if _, err := records.Get(t.Context(), key); !queue.Is(err, queue.KindNotFound) {
			t.Errorf("reading %s, which is about the old bucket: got %v, want NotFound", key, err)
		}
	}
}

func TestBackupOmitsTheServersAndTheirSecret(t *testing.T) {
	s := newBackupSource(t)
	omitted := []meta.Record{&record.PeerSecret{Secret: []byte("secret")}, &record.Server{ID: "a"}, &record.Assignments{}}
	for _, r := range omitted {
		s.PutRecord(r)
	}
	var archive bytes.Buffer
	s.Must(s.backUp(&archive))
	records, _ := s.restore(&archive)
	for _, r := range omitted {
		if _, err := records.Get(t.Context(), r.Key()); !queue.Is(err, queue.KindNotFound) {
			t.Errorf("reading %s: got %v, want NotFound", r.Key(), err)
		}
	}
}

func TestBackupKeepsTheSigningKey(t *testing.T) {
	s := newBackupSource(t)
	key := &record.SigningKey{PrivateKey: []byte("key")}
	s.PutRecord(key)
	var archive bytes.Buffer
	s.Must(s.backUp(&archive))
	records, _ := s.restore(&archive)
	s.Must(records.Get(t.Context(), key.Key()))
}

func TestBackupKeepsOutboxCheckpoints(t *testing.T) {
	s := newBackupSource(t)
	checkpoint := &record.OutboxCheckpoint{Outbox: "id", Batch: 1}
	s.PutRecord(checkpoint)
	var archive bytes.Buffer
	s.Must(s.backUp(&archive))
	records, _ := s.restore(&archive)
	s.Must(records.Get(t.Context(), checkpoint.Key()))
}

// silenceMeter records the longest time between two writes.
type silenceMeter struct {
	last    time.Time
	longest time.Duration
}

func (m *silenceMeter) Write(b []byte) (int, error) {
	m.longest, m.last = max(m.longest, time.Since(m.last)), time.Now()
	return len(b), nil
}

func TestBackupKeepsSendingDuringALongSnapshot(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newBackupSource(t)
		s.before = func() { time.Sleep(time.Minute) }
		var archive bytes.Buffer
		silence := &silenceMeter{last: time.Now()}
		s.Must(s.backUp(io.MultiWriter(&archive, silence)))
		if silence.longest > keepAliveInterval {
			t.Errorf("nothing was sent for %v", silence.longest)
		}
		if _, objects := s.restore(&archive); len(objects) > 0 {
			t.Errorf("the filler has become objects: %v", objects)
		}
	})
}

func TestBackupExplainsUnusableTempDir(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	if _, err := new(archiver).run(t.Context(), io.Discard, missing); err == nil || !strings.Contains(err.Error(), "--temp-dir") {
		t.Errorf("got %v, want advice", err)
	}
}

func TestManifestReturnsEachObjectOnceByRank(t *testing.T) {
	m, err := newManifest(filepath.Join(t.TempDir(), "manifest"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = m.db.Close() }()
	drain := func(entries ...manifestEntry) (got string) {
		for _, e := range entries {
			if err := m.add(e); err != nil {
				t.Fatal(err)
			}
		}
		err := m.drain(func(key string, required bool) error {
			got += fmt.Sprintf("%s %t, ", key, required)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return got
	}
	got := drain(manifestEntry{"a", false, 300}, manifestEntry{"b", true, 2}, manifestEntry{"a", true, 1}, manifestEntry{"b", false, 2}) +
		drain(manifestEntry{"a", true, 0}, manifestEntry{"c", false, 0})
	if want := "b true, a true, c false, "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

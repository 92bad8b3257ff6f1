package boltmeta

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

const (
	testSlack = 64 << 10
	// droppedText fills the bodies that tests delete.
	droppedText = "dropped!"
	afterRound  = 16 * time.Minute
)

// backlog describes payload records, of which some are deleted.
type backlog struct {
	count int
	sizes []int
	keep  func(i int) bool
}

func smallBacklog() backlog { return backlog{400, []int{1000}, func(i int) bool { return i%10 == 9 }} }

func (l backlog) payload(i int) *record.Payload {
	text, size := droppedText, l.sizes[i%len(l.sizes)]
	if l.keep(i) {
		text = fmt.Sprintf("%08d", i)
	}
	return &record.Payload{ID: fmt.Sprintf("%026d", i), Data: bytes.Repeat([]byte(text), size/len(text)+1)[:size]}
}

// fillAndDrain returns the size of the remaining bodies.
func (l backlog) fillAndDrain(t *testing.T, s *Store) (kept int64) {
	t.Helper()
	var puts, deletes []meta.Op
	for i := range l.count {
		p := l.payload(i)
		puts = append(puts, meta.Put{Record: p, Version: 1})
		if l.keep(i) {
			kept += int64(len(p.Data))
		} else {
			deletes = append(deletes, meta.Delete{Key: p.Key(), Kind: meta.KindPayload})
		}
	}
	for _, ops := range [][]meta.Op{puts, deletes} {
		for chunk := range slices.Chunk(ops, 100) {
			_, err := s.Transact(t.Context(), chunk)
			check(t, err)
		}
	}
	return kept
}

func (l backlog) read(t *testing.T, s *Store) {
	t.Helper()
	for i := range l.count {
		want := l.payload(i)
		got, _, err := meta.Fetch[*record.Payload](t.Context(), s, want.Key())
		if l.keep(i) && (err != nil || !bytes.Equal(got.Data, want.Data)) || !l.keep(i) && !queue.Is(err, queue.KindNotFound) {
			t.Errorf("payload %d, kept %v: %v", i, l.keep(i), err)
			return
		}
	}
}

// verify checks the records, and that each page is either used once or free. It returns the end of the last page.
func (l backlog) verify(t *testing.T, s *Store) (end int64) {
	t.Helper()
	l.read(t, s)
	check(t, s.reclaimer.step(func(b *batch, _ *pageFile) (err error) {
		end = b.tx.Size()
		for problem := range b.tx.Check() {
			err = errors.Join(err, problem)
		}
		return err
	}))
	return end
}

func hasDropped(t *testing.T, path string) bool {
	t.Helper()
	file, err := os.ReadFile(path)
	check(t, err)
	log, _ := os.ReadFile(path + WALSuffix) // there may be none
	return bytes.Contains(file, []byte(droppedText)) || bytes.Contains(log, []byte(droppedText))
}

func TestShrink(t *testing.T) {
	for name, l := range map[string]backlog{
		"nothing stays":       {500, []int{8000}, func(int) bool { return false }},
		"the newest stay":     {500, []int{8000}, func(i int) bool { return i >= 300 }},
		"pages are half full": {5000, []int{400}, func(i int) bool { return i%5 < 3 }},
		"mixed sizes":         {1500, []int{100, 8000, 700, 3000, 300, 5000, 1200}, func(i int) bool { return i%3 == 0 }},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := openTest(t, Options{Slack: testSlack})
				time.Sleep(afterRound) // the round that follows Open
				limit := l.fillAndDrain(t, s)*3/2 + testSlack
				if end := l.verify(t, s); end <= limit {
					t.Fatalf("the pages take only %d bytes before shrinking", end)
				}
				time.Sleep(afterRound)
				if end, size := l.verify(t, s), s.Stats().FileBytes; end > limit || size > limit+headroom(limit)+growthStep {
					t.Errorf("the pages take %d bytes of %d, want at most %d and the headroom", end, size, limit)
				}
				if hasDropped(t, s.path) {
					t.Error("the file has deleted bodies")
				}
				before := s.Stats().Fsyncs
				time.Sleep(24 * time.Hour)
				if n := s.Stats().Fsyncs - before; n != 0 {
					t.Errorf("%d syncs on an idle day", n)
				}
			})
		})
	}
}

func TestShrinkAfterRestart(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s, l := openTest(t, Options{}), smallBacklog()
		l.fillAndDrain(t, s)
		must(t, s, meta.Put{Record: &record.Tombstone{Object: "o", Expires: 1}, Version: 1})
		before, killed := l.verify(t, s), crashed(t, s)
		check(t, s.Close())
		for _, path := range []string{s.path, killed} {
			s := reopened(t, path, Options{Slack: testSlack, SweepEvery: time.Minute})
			time.Sleep(90 * time.Second)
			if end := l.verify(t, s); end > before/3 || s.Stats().Swept != 1 {
				t.Errorf("%d of %d bytes remain, and %d records have expired", end, before, s.Stats().Swept)
			}
		}
	})
}

func TestShrinkWhenVolumeBecomesShort(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var free atomic.Int64
		free.Store(230 << 20)
		disk := diskspace.New(t.TempDir(), diskspace.Options{Measure: func(string) (int64, int64, error) { return 230 << 20, free.Load(), nil }})
		s, l := openTest(t, Options{Disk: disk, WALAfter: 5}), smallBacklog()
		l.fillAndDrain(t, s)
		time.Sleep(time.Hour)
		before := l.verify(t, s)
		free.Store(60 << 20)
		time.Sleep(10 * time.Second)
		for range 6 {
			must(t, s, topic(1)) // must not reserve space for a WAL
		}
		if end, size := l.verify(t, s), s.Stats().FileBytes; end > before/3 || size > 2<<20 {
			t.Errorf("%d of %d bytes remain, in a file of %d", end, before, size)
		}
	})
}

func TestEraseWithoutShrinking(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		for _, walAfter := range []int{1, 1000} {
			s, l := openTest(t, Options{WALAfter: walAfter, SweepEvery: -1}), smallBacklog()
			l.fillAndDrain(t, s)
			if !hasDropped(t, s.path) {
				t.Fatal("nothing to erase")
			}
			time.Sleep(afterRound)
			l.verify(t, s)
			if hasDropped(t, s.path) {
				t.Errorf("WAL after %d commits: the files have deleted bodies", walAfter)
			}
		}
	})
}

// TestReclaimSurvivesFailedCommits_Slow fails each commit of a round, before and after it takes effect.
func TestReclaimSurvivesFailedCommits_Slow(t *testing.T) {
	for n, reached := 0, true; reached; n++ {
		faketime.Test(t, func(t *testing.T) {
			s, l := openTest(t, Options{Slack: testSlack}), smallBacklog()
			l.fillAndDrain(t, s)
			before, commits := l.verify(t, s), 0
			check(t, s.onCommitter(func(*batch) error {
				s.commit = func(tx *bolt.Tx) error {
					commits++
					switch n {
					case 2*commits - 2:
						return syscall.EIO
					case 2*commits - 1:
						return errors.Join(tx.Commit(), syscall.EIO)
					}
					return tx.Commit()
				}
				return nil
			}))
			time.Sleep(2 * afterRound)
			end := l.verify(t, s)
			if end > before/3 || hasDropped(t, s.path) || s.db.FreelistType != fastAllocator {
				t.Errorf("fault %d: %d of %d bytes remain, with allocator %s", n, end, before, s.db.FreelistType)
			}
			reached = s.Stats().FailedCommits > 0
		})
	}
}

// tornFile completes a number of writes, and then writes only the first bytes of one.
type tornFile struct {
	*os.File
	writes, bytes int
}

func (f *tornFile) WriteAt(b []byte, at int64) (int, error) {
	if f.writes == 0 {
		n, err := f.File.WriteAt(b[:f.bytes], at)
		return n, errors.Join(err, syscall.EIO)
	}
	f.writes--
	return f.File.WriteAt(b, at)
}

func TestCrashWhileDroppingTrailingPages(t *testing.T) {
	s, l := openTest(t, Options{}), smallBacklog()
	l.fillAndDrain(t, s)
	check(t, s.reclaimer.reopenWith(lowestFirstAllocator))
	check(t, s.reclaimer.rewrite(movePages))
	check(t, s.reclaimer.step(func(b *batch, file *pageFile) error {
		_, err := s.commitFreeList(b, file)
		return err
	}))
	check(t, s.reclaimer.truncate())
	data, err := os.ReadFile(s.path)
	check(t, err)
	for n := range 7 {
		path := filepath.Join(t.TempDir(), "meta.db")
		check(t, os.WriteFile(path, data, 0o600))
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		check(t, err)
		file := pageFile{f, defaultPageSize}
		list, err := file.readFreeList()
		check(t, err)
		if err := list.dropTrailing(&tornFile{f, n / 2, n % 2 * 64}, file.pageSize); (err == nil) != (n == 6) {
			t.Errorf("after %d writes: %v", n/2, err)
		}
		check(t, f.Close())
		l.verify(t, reopened(t, path, Options{}))
	}
}

func TestReclaimBesideReadsAndWrites(t *testing.T) {
	s := openTest(t, Options{Slack: testSlack, WALAfter: 4})
	l := backlog{2000, []int{300, 4000, 900}, func(i int) bool { return i%4 == 0 }}
	l.fillAndDrain(t, s)
	var done atomic.Bool
	var group sync.WaitGroup
	defer group.Wait()
	group.Go(func() {
		defer done.Store(true)
		if err := s.reclaimer.round(); err != nil {
			t.Error(err)
		}
	})
	group.Go(func() {
		for !done.Load() {
			l.read(t, s)
		}
	})
	for epoch := queue.Epoch(1); !done.Load(); epoch++ {
		must(t, s, topic(epoch))
		wantEpoch(t, s, epoch)
	}
	l.verify(t, s)
	if hasDropped(t, s.path) {
		t.Error("the files have deleted bodies")
	}
}

func TestReclaimLeavesReplacedFileAlone(t *testing.T) {
	s := openTest(t, Options{Slack: testSlack})
	smallBacklog().fillAndDrain(t, s)
	check(t, os.Rename(crashed(t, s), s.path))
	if err := s.reclaimer.round(); !queue.Is(err, queue.KindUnavailable) || !hasDropped(t, s.path) {
		t.Errorf("got %v, want KindUnavailable and an unchanged file", err)
	}
}

func (l backlog) verifyCopy(t *testing.T, r io.Reader) (size int64) {
	t.Helper()
	data, err := io.ReadAll(r)
	check(t, err)
	path := filepath.Join(t.TempDir(), "meta.db")
	check(t, os.WriteFile(path, data, 0o600))
	if hasDropped(t, path) {
		t.Error("the copy has deleted bodies")
	}
	s := reopened(t, path, Options{})
	l.verify(t, s)
	l.keep = func(int) bool { return false }
	l.fillAndDrain(t, s)
	l.verify(t, s)
	return int64(len(data))
}

func TestSnapshotHasNoDeletedRecords(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := openTest(t, Options{Slack: testSlack})
		l := backlog{1000, []int{100, 5000, 2000}, func(i int) bool { return i%2 == 0 }}
		l.fillAndDrain(t, s)
		r, w := io.Pipe()
		go func() { _ = w.CloseWithError(s.Snapshot(t.Context(), w)) }()
		synctest.Wait()
		time.Sleep(afterRound) // the round must wait for the snapshot, without blocking commits
		must(t, s, topic(1))
		l.verifyCopy(t, r)
		time.Sleep(time.Minute)
		if hasDropped(t, s.path) {
			t.Error("the round did not continue after the snapshot")
		}
	})
}

func TestExportAppliesWAL(t *testing.T) {
	s, l := openTest(t, Options{WALAfter: 1}), smallBacklog()
	l.fillAndDrain(t, s)
	file, size, err := reopened(t, crashed(t, s), Options{ReadOnly: true}).Export(t.Context())
	check(t, err)
	if got := l.verifyCopy(t, file); got != size {
		t.Errorf("got %d bytes, want %d", got, size)
	}
}

func TestSnapshotKeepsRecordWithDamagedKey(t *testing.T) {
	s, l := openTest(t, Options{}), smallBacklog()
	l.fillAndDrain(t, s)
	var copied bytes.Buffer
	check(t, s.Snapshot(t.Context(), &copied))
	data := copied.Bytes()
	data[bytes.Index(data, []byte(l.payload(19).ID))] ^= 1
	path := filepath.Join(t.TempDir(), "meta.db")
	check(t, os.WriteFile(path, data, 0o600))
	copied.Reset()
	check(t, reopened(t, path, Options{}).Snapshot(t.Context(), &copied))
	check(t, os.WriteFile(path+"2", copied.Bytes(), 0o600))
	s = reopened(t, path+"2", Options{RepairKeys: true})
	l.verify(t, s)
	if keys := s.RecoveryReport().RepairedKeys; len(keys) != 1 {
		t.Errorf("repaired keys: %v, want one", keys)
	}
}

package local_test

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/crash/linearizability"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func succeeds(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// laggingProcess works on a server's stores with a clock that is days behind. A test can therefore fast-forward its
// compactor, which ignores what the server's own clients write.
type laggingProcess struct {
	blob.Store
	t              *testing.T
	sys            *system.System
	hours, deletes atomic.Int64
}

func newLaggingProcess(t *testing.T, s *server) *laggingProcess {
	t.Helper()
	records, objects := s.Stores()
	p, began := &laggingProcess{Store: objects, t: t}, time.Now().Add(-100*time.Hour)
	p.sys = system.New(system.Deps{
		Meta: records, Blob: p, Clock: func() time.Time { return began.Add(time.Duration(p.hours.Load()) * time.Hour) },
		Files: func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
	})
	return p
}

// Delete times out if deletions are being held.
//
//checks:realtime no test needs a deletion to succeed, and a held one outlasts any timeout
func (p *laggingProcess) Delete(ctx context.Context, keys ...string) error {
	ctx, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	p.deletes.Add(1)
	return p.Store.Delete(ctx, keys...)
}

// produce stores a message in an object.
func (p *laggingProcess) produce(topic string, config topics.Config, size int) {
	_, _, err := p.sys.Topics.Create(p.t.Context(), topic, config)
	succeeds(p.t, err)
	got, err := p.sys.Produce.Produce(p.t.Context(), produce.Request{Topic: topic, Messages: []produce.Message{{Body: make([]byte, size)}}})
	succeeds(p.t, err)
	succeeds(p.t, got.Runs[0].Err)
}

func (p *laggingProcess) compactUntil(what string, done func() bool) {
	for !done() {
		if _, err := p.sys.Compact.Run(p.t.Context()); p.hours.Add(1) > 90 {
			p.t.Fatalf("the compactor does not %s: %v", what, err)
		}
	}
}

// backupHooks is both the context and the output of a backup, so that a test can act between its steps.
type backupHooks struct {
	context.Context //nolint:containedctx // it is one
	out             bytes.Buffer
	// early is called whenever the backup checks its context before its first write, and writing at the first write.
	early, writing func()
}

func (s *backupHooks) Err() error {
	if s.out.Len() == 0 {
		s.early()
	}
	return s.Context.Err()
}

func (s *backupHooks) Write(b []byte) (int, error) {
	if s.out.Len() == 0 {
		s.writing()
	}
	return s.out.Write(b)
}

// A compactor tries to delete objects that the backup has yet to copy.
func TestBackupDuringCompaction(t *testing.T) {
	s := start(t, local.Options{})
	p := populateForBackup(t, s)
	restoreAndVerify(t, s, backUpWhileCompacting(t, s, p, func() {}))
}

// The backup also runs while the workload of the crash tests is running.
func TestBackupUnderLoad_Slow(t *testing.T) {
	ctx, cancel := context.WithCancel(wait.Context(t))
	defer cancel()
	s := start(t, local.Options{})
	p := populateForBackup(t, s)
	load := linearizability.New(linearizability.Options{
		Seed: seed.Value(t), Endpoint: func(int) string { return s.URL() },
		Interval: 4 * time.Millisecond, Timeout: time.Minute, Visibility: time.Second, NameLifetime: time.Second,
	})
	load.SetUp(ctx, t, 3)
	load.Start(ctx, 2)
	work := func(calls int) {
		want := len(load.Ledger().Settles) + calls
		wait.For(t, "the clients to settle messages", func() bool { return len(load.Ledger().Settles) >= want })
	}
	work(150)
	before := load.Ledger()
	file := backUpWhileCompacting(t, s, p, func() { work(20) }) // clients do not wait for the backup
	after := load.Ledger()
	cancel()
	load.Stop()

	c, err := client.New(restoreAndVerify(t, s, file).URL(), client.Options{})
	succeeds(t, err)
	defer c.Close()
	linearizability.VerifyCopy(wait.Context(t), t, c, before, after)
}

func parquetFolder(dir string) string { return filepath.Join(dir, "objects", "files") }

// populateForBackup creates the topic "filed" with a Parquet file, its fork "forked", and "doomed" with two objects.
func populateForBackup(t *testing.T, s *server) *laggingProcess {
	t.Helper()
	p := newLaggingProcess(t, s)
	p.produce("filed", topics.Config{Files: record.FilesParquet}, 300_000)
	p.compactUntil("write a file", func() bool { _, err := os.Stat(parquetFolder(s.Dir())); return err == nil })
	_, _, err := p.sys.Topics.Fork(t.Context(), "filed", "forked", topics.Start{Kind: topics.StartLatest})
	succeeds(t, err)
	p.produce("doomed", topics.Config{}, 20_000) // in a pack
	p.produce("doomed", topics.Config{}, 1<<20)  // in a file
	return p
}

// backUpWhileCompacting returns a backup. At its first write, "doomed" is deleted and compacted, and meanwhile is called.
func backUpWhileCompacting(t *testing.T, s *server, p *laggingProcess, meanwhile func()) io.Reader {
	t.Helper()
	taken := &backupHooks{Context: wait.Context(t), early: func() { p.produce("busy", topics.Config{}, 20_000) }, writing: func() {
		p.deletes.Store(0)
		succeeds(t, p.sys.Topics.Delete(t.Context(), "doomed"))
		p.compactUntil("delete", func() bool { return p.deletes.Load() > 0 })
		meanwhile()
	}}
	succeeds(t, s.Backup(taken, taken))
	return &taken.out
}

// restoreAndVerify restores a backup of s, checks that it has the data of populateForBackup, and returns a server on it.
func restoreAndVerify(t *testing.T, s *server, file io.Reader) *server {
	t.Helper()
	dir := t.TempDir()
	_, err := new(local.Restorer).Restore(wait.Context(t), file, dir)
	succeeds(t, err)
	return verifyRestored(t, s, dir, start)
}

// verifyRestored checks that dir has the data that populateForBackup has stored in s, and returns a server on it.
func verifyRestored(t *testing.T, s *server, dir string, start func(*testing.T, local.Options) *server) *server {
	t.Helper()
	var found findings
	_, err := local.Check(t.Context(), dir, fsck.Options{Data: true}, &found)
	succeeds(t, err)
	if len(found) > 0 {
		t.Fatalf("fsck has %d findings: %+v", len(found), found[0])
	}
	written, _ := filepath.Glob(filepath.Join(parquetFolder(dir), "*", "*", "*.parquet"))
	if len(written) != 1 {
		t.Fatalf("got the Parquet files %v, want one", written)
	}
	got, _ := os.ReadFile(written[0])
	if want, err := os.ReadFile(strings.Replace(written[0], dir, s.Dir(), 1)); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the Parquet file has changed: %v", err)
	}
	restored := start(t, local.Options{Dir: dir})
	for topic, want := range map[string]int{"forked": 1, "doomed": 2} {
		var list wire.MessageList
		call(t, restored, "GET", "/v1/topics/"+topic+"/messages", nil, &list)
		if len(list.Messages) != want {
			t.Errorf("%s has %d messages, want %d", topic, len(list.Messages), want)
		}
	}
	return restored
}

// After a crash, the latest messages are only in the write-ahead log.
func TestBackupAfterCrash(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s, crashed, dir := startInMemory(t, local.Options{}), t.TempDir(), t.TempDir()
		for p, n := newLaggingProcess(t, s), 0; n < 100; n++ {
			p.produce("t", topics.Config{}, 10)
		}
		synctest.Wait() // the files must not change while they are copied
		succeeds(t, os.CopyFS(crashed, os.DirFS(s.Dir())))
		if _, err := os.Stat(filepath.Join(crashed, "meta.db-wal")); runtime.GOOS == "linux" {
			succeeds(t, err)
		}
		var file bytes.Buffer
		_, err := local.Backup(t.Context(), crashed, &file)
		succeeds(t, err)
		_, err = new(local.Restorer).Restore(t.Context(), &file, dir)
		succeeds(t, err)
		var list wire.MessageList
		call(t, startInMemory(t, local.Options{Dir: dir}), "GET", "/v1/topics/t/messages?limit=1000", nil, &list)
		if len(list.Messages) != 100 {
			t.Errorf("%d messages, want 100", len(list.Messages))
		}
	})
}

// A client that does not read its backup blocks neither writes nor shutdown, and stops blocking deletions once it
// disconnects.
func TestUnreadBackupBlocksNothing(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startInMemory(t, local.Options{})
		_, objects := s.Stores()
		_, err := objects.Create(t.Context(), blob.PrefixBatches, make([]byte, 1<<20)) // more than the connection's buffers hold
		succeeds(t, err)
		begin := func(query string) *http.Response {
			resp, err := s.client.Post(s.URL()+"/backup"+query, "", nil)
			succeeds(t, err)
			t.Cleanup(func() { _ = resp.Body.Close() })
			return resp
		}
		foreign, first, second := begin("?folder=elsewhere"), begin(""), begin("")
		if foreign.StatusCode != http.StatusConflict || first.StatusCode != http.StatusOK || second.StatusCode != http.StatusConflict {
			t.Fatalf("got %s for another folder, %s for the first backup and %s for the second, want 409, 200 and 409", foreign.Status, first.Status, second.Status)
		}
		began := time.Now()
		newLaggingProcess(t, s).produce("t", topics.Config{}, 20_000)
		succeeds(t, first.Body.Close())
		succeeds(t, objects.Delete(t.Context(), "batches/any"))
		synctest.Wait()
		second = begin("")
		if second.StatusCode != http.StatusOK {
			t.Fatalf("a backup after the first was aborted: got %s, want 200", second.Status)
		}
		stop(t, s)
		// The server disconnects a stalled client eventually, which must not be what ended the waits.
		if took := time.Since(began); took > time.Second {
			t.Errorf("the write, the deletion and the shutdown took %v, want at most 1 s", took)
		}
		if _, err := io.Copy(io.Discard, second.Body); err == nil {
			t.Errorf("an aborted response (%s) looks complete", second.Status)
		}
		if left, err := os.ReadDir(filepath.Join(s.Dir(), "objects", "tmp")); err != nil || len(left) > 0 {
			t.Errorf("left behind: %v, %v", left, err)
		}
	})
}

func TestRejectedRestoreLeavesNothing(t *testing.T) {
	for names, want := range map[string]string{
		"objects/../../../out": "not a file of a data folder",
		"notes.txt":            "not a file of a data folder",
		"meta.db meta.db":      "exists",
		"objects/a":            "has no meta.db",
		"meta.db":              "open store",
	} {
		var file bytes.Buffer
		w, err := backup.NewWriter(t.Context(), &file, time.Now())
		succeeds(t, err)
		for name := range strings.FieldsSeq(names) {
			succeeds(t, w.Add(name, 1, time.Now(), strings.NewReader("x")))
		}
		_, err = w.Close()
		succeeds(t, err)
		parent := t.TempDir()
		if _, err := new(local.Restorer).Restore(t.Context(), &file, filepath.Join(parent, "a", "b")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", names, err, want)
		}
		if left, err := os.ReadDir(parent); err != nil || len(left) > 0 {
			t.Errorf("%s: left behind %v, %v", names, left, err)
		}
	}
}

// During a restore onto a new volume, nothing mistakes the partial files for data. Backing up a stopped server's folder
// only reads it.
func TestRestoreInProgressBlocksTheFolder(t *testing.T) {
	s := start(t, local.Options{})
	stop(t, s)
	was, dir := folderHash(t, s.Dir()), t.TempDir()
	succeeds(t, os.Mkdir(filepath.Join(dir, "lost+found"), 0o700))
	r, w := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		_, err := new(local.Restorer).Restore(t.Context(), r, dir)
		r.CloseWithError(err)
		ended <- err
	}()
	_, err := local.Backup(t.Context(), s.Dir(), w)
	succeeds(t, err)
	if _, err := local.Start(t.Context(), local.Options{Dir: dir, Listen: "127.0.0.1:0"}); !queue.Is(err, queue.KindCorrupt) {
		t.Errorf("Start during a restore: got %v, want Corrupt", err)
	}
	if _, err := new(local.Restorer).Restore(t.Context(), http.NoBody, dir); !queue.Is(err, queue.KindExists) {
		t.Errorf("a second restore: got %v, want Exists", err)
	}
	succeeds(t, w.Close())
	succeeds(t, <-ended)
	start(t, local.Options{Dir: dir})
	if folderHash(t, s.Dir()) != was {
		t.Error("the backup has changed its folder")
	}
}

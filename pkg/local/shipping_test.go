package local_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

// fakeBucket is a bucket in memory.
type fakeBucket struct {
	mu       sync.Mutex
	files    map[string][]byte
	requests []string
	// fault, unless nil, runs before each request, which is named like "put NAME".
	fault func(ctx context.Context, request string) error
}

func newFakeBucket() *fakeBucket { return &fakeBucket{files: make(map[string][]byte)} }

func (b *fakeBucket) setFault(fault func(ctx context.Context, request string) error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.fault = fault
}

// failing returns a fault for the requests that begin with prefix.
func failing(prefix string) func(context.Context, string) error {
	return func(_ context.Context, request string) error {
		if !strings.HasPrefix(request, prefix) {
			return nil
		}
		return &queue.Error{Op: "call the bucket", Kind: queue.KindUnavailable, Message: "store.internal is down"}
	}
}

func hanging(ctx context.Context, _ string) error {
	<-ctx.Done()
	return ctx.Err()
}

func (b *fakeBucket) do(ctx context.Context, request string, effect func()) error {
	b.mu.Lock()
	fault := b.fault
	b.requests = append(b.requests, request)
	b.mu.Unlock()
	if fault != nil {
		if err := fault(ctx, request); err != nil {
			return err
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	effect()
	return nil
}

func (b *fakeBucket) Put(ctx context.Context, name string, data []byte) error {
	return b.do(ctx, "put "+name, func() { b.files[name] = slices.Clone(data) })
}

func (b *fakeBucket) Get(ctx context.Context, name string) (data []byte, err error) {
	found := false
	if err = b.do(ctx, "get "+name, func() { data, found = b.files[name] }); err == nil && !found {
		err = &queue.Error{Op: "get", Subject: name, Kind: queue.KindNotFound}
	}
	return data, err
}

func (b *fakeBucket) List(ctx context.Context, prefix string) (names []string, err error) {
	err = b.do(ctx, "list "+prefix, func() { names = slices.Collect(maps.Keys(b.files)) })
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, prefix) }), err
}

func (b *fakeBucket) Delete(ctx context.Context, names ...string) error {
	return b.do(ctx, "delete", func() {
		for _, name := range names {
			delete(b.files, name)
		}
	})
}

// takeRequests returns the requests since the last call.
func (b *fakeBucket) takeRequests() (requests []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	requests, b.requests = b.requests, nil
	return requests
}

// takeWrites is takeRequests without reads and listings.
func (b *fakeBucket) takeWrites() []string {
	return slices.DeleteFunc(b.takeRequests(), func(r string) bool { return strings.HasPrefix(r, "list ") || strings.HasPrefix(r, "get ") })
}

func (b *fakeBucket) options(dir string) local.Options {
	return local.Options{Dir: dir, Backup: local.ContinuousBackup{Bucket: b}}
}

func produceText(t *testing.T, s *server, topic, body string) {
	t.Helper()
	call(t, s, "PUT", "/v1/topics/"+topic, wire.TopicConfig{}, &wire.Topic{})
	call(t, s, "POST", "/v1/topics/"+topic+"/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text(body)}}}, &wire.ProduceAnswer{})
}

// wantRestorable restores the bucket into dir, and checks it and the number of messages of the topic "t".
func wantRestorable(t *testing.T, b *fakeBucket, dir string, messages int) {
	t.Helper()
	_, err := new(local.Restorer).RestoreFromBucket(t.Context(), b, local.RestoreOptions{}, dir)
	succeeds(t, err)
	var found findings
	_, err = local.Check(t.Context(), dir, fsck.Options{Data: true}, &found)
	succeeds(t, err)
	restored := startInMemory(t, local.Options{Dir: dir})
	defer stop(t, restored)
	var list wire.MessageList
	call(t, restored, "GET", "/v1/topics/t/messages", nil, &list)
	if len(found) > 0 || len(list.Messages) != messages {
		t.Errorf("restored %d messages with the findings %+v, want %d", len(list.Messages), found, messages)
	}
}

// wantProblem checks that the overview and the metrics have only the problem code, or none for "", and that its text has the
// given parts.
func wantProblem(t *testing.T, s *server, code string, parts ...string) {
	t.Helper()
	var overview wire.Overview
	call(t, s, "GET", "/v1/overview", nil, &overview)
	problems := slices.DeleteFunc(overview.Problems, func(p wire.Problem) bool { return !strings.HasPrefix(p.Code, "backup_") })
	var codes, gauges []string
	for _, p := range problems {
		codes = append(codes, p.Code)
	}
	_, metrics := raw(t, s, "GET", "/metrics", nil)
	for line := range strings.Lines(string(metrics)) {
		if rest, ok := strings.CutPrefix(line, `spillway_backup_problem{code="`); ok && strings.HasSuffix(rest, "} 1\n") {
			gauges = append(gauges, strings.TrimSuffix(rest, "\"} 1\n"))
		}
	}
	if strings.Join(codes, ",") != code || !slices.Equal(codes, gauges) {
		t.Fatalf("got the problems %+v and the gauges %v, want %q", problems, gauges, code)
	}
	wantParts(t, fmt.Sprintf("%+v", problems), parts...)
}

func wantParts(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%.2000q lacks %q", text, part)
		}
	}
}

func wantLag(t *testing.T, s *server, seconds int) {
	t.Helper()
	_, metrics := raw(t, s, "GET", "/metrics", nil)
	wantParts(t, string(metrics), fmt.Sprintf("\nspillway_backup_lag_seconds %d\n", seconds))
}

// startUnclean starts a server whose Close is expected to fail.
func startUnclean(t *testing.T, o local.Options) *server {
	t.Helper()
	listener := memnet.Listen()
	running, err := local.StartOn(t.Context(), o, listener)
	succeeds(t, err)
	t.Cleanup(func() { _ = closeWithin(running, 0) })
	return &server{running, clientOf(t, listener)}
}

func closeWithin(s *local.Server, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return s.Close(ctx)
}

func TestCloseShipsEveryWrite(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		b, dir := newFakeBucket(), t.TempDir()
		before := startInMemory(t, local.Options{Dir: dir})
		produceText(t, before, "t", strings.Repeat("before the backup", 10_000))
		stop(t, before)
		s := startInMemory(t, b.options(dir))
		time.Sleep(time.Second)
		b.setFault(func(ctx context.Context, _ string) error { time.Sleep(time.Second); return ctx.Err() })
		produceText(t, s, "t", "in a record")
		produceText(t, s, "t", strings.Repeat("in an object", 50_000))
		s.client.CloseIdleConnections()
		if err := closeWithin(s.Server, time.Second/2); err != nil { // the last changes get more time
			t.Fatal(err)
		}
		b.setFault(nil)
		wantRestorable(t, b, t.TempDir(), 3)
	})
}

func TestCloseFailsIfChangesAreNotShipped(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		b, dir := newFakeBucket(), t.TempDir()
		s := startUnclean(t, b.options(dir))
		time.Sleep(time.Second)
		b.setFault(hanging)
		produceText(t, s, "t", "x")
		began := time.Now()
		err := closeWithin(s.Server, 25*time.Second)
		if took := time.Since(began); !queue.Is(err, queue.KindUnavailable) || took != 25*time.Second {
			t.Fatalf("got %v after %v, want Unavailable after 25s", err, took)
		}
		wantParts(t, err.Error(), "lacks the changes since 2000-01-01T00:00:01", "the next start ships them")
		b.setFault(nil)
		stop(t, startInMemory(t, b.options(dir)))
		wantRestorable(t, b, t.TempDir(), 1)
	})
}

func TestForeignBackupPreventsTheStart(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		b := newFakeBucket()
		lost := startInMemory(t, b.options(""))
		produceText(t, lost, "t", "x")
		stop(t, lost)
		b.takeRequests()

		dir := filepath.Join(t.TempDir(), "new")
		_, err := local.StartOn(t.Context(), b.options(dir), memnet.Listen())
		if !queue.Is(err, queue.KindExists) {
			t.Fatalf("got %v, want Exists", err)
		}
		wantParts(t, err.Error(), "spillway restore", "another prefix", "--backup-take-over")
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the folder was created: %v", err)
		}
		if got := b.takeRequests(); !slices.Equal(got, []string{"list generations/", "list data/", "list generations/"}) {
			t.Errorf("got the requests %v, want only listings", got)
		}
		wantRestorable(t, b, dir, 1)
		stop(t, startInMemory(t, b.options(dir)))

		o := b.options("")
		o.Backup.TakeOver = true
		s := startInMemory(t, o)
		produceText(t, s, "t", "x")
		produceText(t, s, "t", "y")
		time.Sleep(time.Minute)
		wantProblem(t, s, "")
		wantRestorable(t, b, t.TempDir(), 2)
	})
}

func TestFailedStartLeavesTheBucketEmpty(t *testing.T) {
	t.Parallel()
	b := newFakeBucket()
	o := b.options(t.TempDir())
	o.Prepare = func(http.Handler) error { return errors.New("refused by the test") }
	_, err := local.StartOn(t.Context(), o, memnet.Listen())
	if got := b.takeWrites(); err == nil || len(got) > 0 {
		t.Errorf("got %v and the requests %v, want an error and no write", err, got)
	}
}

func usedFolder(t *testing.T) string {
	dir := t.TempDir()
	stop(t, startInMemory(t, local.Options{Dir: dir}))
	return dir
}

func TestEmptyFolderWaitsForItsBucket(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		b, dir := newFakeBucket(), t.TempDir()
		b.setFault(hanging)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		_, err := local.Start(ctx, b.options(dir))
		if files, _ := os.ReadDir(dir); !queue.Is(err, queue.KindCanceled) || len(files) > 0 {
			t.Errorf("got %v and the files %v, want a canceled start that leaves the folder empty", err, files)
		}
		time.AfterFunc(time.Minute, func() { b.setFault(nil) })
		wantProblem(t, startInMemory(t, b.options(dir)), "")
	})
}

// A restart and a move continue the log, and the folder that was left behind no longer starts.
func TestMoveAndDrill(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		b, old, moved, drill := newFakeBucket(), t.TempDir(), t.TempDir(), t.TempDir()
		run := func(dir, body string) {
			s := startInMemory(t, b.options(dir))
			produceText(t, s, "t", body)
			stop(t, s)
		}
		run(old, strings.Repeat("in an object", 50_000))
		b.takeRequests()
		run(old, "after a restart")
		_, err := new(local.Restorer).RestoreFromBucket(t.Context(), b, local.RestoreOptions{}, moved)
		succeeds(t, err)
		run(moved, "after a move")
		for _, request := range b.takeWrites() {
			if strings.Contains(request, "/snapshot/") || strings.Contains(request, "/objects/") {
				t.Errorf("got the request %s", request)
			}
		}
		_, err = local.Start(t.Context(), b.options(old))
		wantParts(t, fmt.Sprint(err), "newer changes than this data folder", "spillway restore", "--backup-take-over")

		_, err = new(local.Restorer).RestoreFromBucket(t.Context(), b, local.RestoreOptions{Drill: true}, drill)
		succeeds(t, err)
		run(drill, "in a drill")
		wantProblem(t, startInMemory(t, b.options(drill)), wire.ProblemBackupForeign, "for a drill", "Severity:warning")
		wantRestorable(t, b, t.TempDir(), 3)
	})
}

func TestStopFailsIfAMoveHasLeftMessagesBehind(t *testing.T) {
	t.Parallel()
	for _, late := range []bool{false, true} {
		faketime.Test(t, func(t *testing.T) {
			b, moved := newFakeBucket(), t.TempDir()
			old := startUnclean(t, b.options(t.TempDir()))
			time.Sleep(2 * time.Second)
			_, err := new(local.Restorer).RestoreFromBucket(t.Context(), b, local.RestoreOptions{}, moved)
			succeeds(t, err)
			startUnclean(t, b.options(moved))
			time.Sleep(2 * time.Second)
			if late {
				produceText(t, old, "t", "x")
			}
			if err := closeWithin(old.Server, time.Minute); queue.Is(err, queue.KindConflict) != late || !late && err != nil {
				t.Errorf("got %v; whether the old server has accepted another message is %t", err, late)
			}
		})
	}
}

func TestBodyThatWasNeverShippedIsReported(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		b, dir := newFakeBucket(), t.TempDir()
		before := startInMemory(t, local.Options{Dir: dir})
		produceText(t, before, "t", strings.Repeat("in a pack", 10_000))
		stop(t, before)
		succeeds(t, os.RemoveAll(filepath.Join(dir, "objects", "packs")))
		for range 2 {
			s := startUnclean(t, b.options(dir))
			time.Sleep(5 * time.Second)
			wantProblem(t, s, wire.ProblemBackupIncomplete)
			wantParts(t, fmt.Sprint(closeWithin(s.Server, time.Minute)), "lacks objects", "keep the folder")
		}
	})
}

func TestServerStartsWithoutItsBucket(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		b, dir, began := newFakeBucket(), usedFolder(t), time.Now()
		b.setFault(hanging)
		s := startInMemory(t, b.options(dir))
		if took := time.Since(began); took != 3*time.Second {
			t.Errorf("the start took %v, want 3s", took)
		}
		produceText(t, s, "t", "x")
		wantProblem(t, s, wire.ProblemBackupBehind, "Nothing has been backed up", "Severity:error")
		b.setFault(nil)
		time.Sleep(2 * time.Minute)
		wantProblem(t, s, "")

		// Another folder learns only after its start that the bucket is taken.
		b.setFault(failing(""))
		other := startUnclean(t, b.options(usedFolder(t)))
		b.setFault(nil)
		time.Sleep(time.Minute)
		wantProblem(t, other, wire.ProblemBackupForeign, "spillway restore")
		wantRestorable(t, b, t.TempDir(), 1)
	})
}

func TestBackupProblems(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		b := newFakeBucket()
		b.setFault(func(_ context.Context, request string) error {
			if strings.Contains(request, "/snapshot/") {
				time.Sleep(50 * time.Second)
			}
			return nil
		})
		s := startUnclean(t, b.options(t.TempDir()))
		time.Sleep(40 * time.Second)
		wantProblem(t, s, wire.ProblemBackupBehind, "first snapshot for 40", "Severity:warning")
		time.Sleep(20 * time.Second)
		wantProblem(t, s, "")
		wantLag(t, s, 0)

		b.setFault(failing(""))
		produceText(t, s, "t", "x")
		time.Sleep(29 * time.Second)
		wantProblem(t, s, "")
		wantLag(t, s, 29)
		time.Sleep(time.Second)
		wantProblem(t, s, wire.ProblemBackupBehind, "of the last 30", "store.internal is down", "Severity:error")

		b.setFault(failing("list data/"))
		time.Sleep(time.Hour)
		wantProblem(t, s, wire.ProblemBackupBehind, "cannot be listed", "store.internal is down")
		b.setFault(failing("delete"))
		succeeds(t, b.Put(t.Context(), "generations/000000000000001-abandoned", nil))
		time.Sleep(time.Hour)
		wantProblem(t, s, wire.ProblemBackupCleanupFailing, "store.internal is down")
		b.setFault(nil)
		time.Sleep(time.Hour)
		wantProblem(t, s, "")
		wantLag(t, s, 0)

		o := b.options(t.TempDir())
		o.Backup.TakeOver = true
		startUnclean(t, o)
		produceText(t, s, "t", "y")
		time.Sleep(time.Minute + time.Second)
		wantProblem(t, s, wire.ProblemBackupConflict, "another prefix")
	})
}

func TestInvalidBackupOptions(t *testing.T) {
	t.Parallel()
	b := newFakeBucket()
	for want, o := range map[string]local.Options{
		"at least 1h": {Backup: local.ContinuousBackup{Bucket: b, History: time.Hour - 1}},
		"is required": {Backup: local.ContinuousBackup{TakeOver: true}},
		"test mode":   {Backup: local.ContinuousBackup{Bucket: b}, TestMode: true},
	} {
		o.Dir = t.TempDir()
		if _, err := local.StartOn(t.Context(), o, memnet.Listen()); !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want Invalid with %q", err, want)
		}
	}
}

func TestBackupMetricsAreDocumented(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		names := func(text []byte) []string {
			return slices.Compact(slices.Sorted(slices.Values(regexp.MustCompile(`spillway_backup_\w+`).FindAllString(string(text), -1))))
		}
		_, served := raw(t, startInMemory(t, newFakeBucket().options("")), "GET", "/metrics", nil)
		reference, err := os.ReadFile("../../docs/reference/metrics.md")
		succeeds(t, err)
		dashboard, err := os.ReadFile("../../docs/grafana.json")
		succeeds(t, err)
		if !slices.Equal(names(reference), names(served)) || !slices.Equal(names(append(dashboard, served...)), names(served)) {
			t.Errorf("the reference names %v and the dashboard %v, but the server has %v", names(reference), names(dashboard), names(served))
		}
	})
}

// The server has a trigger, a consumer that polls, a member of a reader group, and Prometheus. It sweeps every six hours.
func TestIdleServerShipsNothing_Slow(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		b := newFakeBucket()
		o := b.options("")
		o.Triggers.Commands = map[string]local.TriggerCommand{"c": func(context.Context, *local.TriggerBatch, io.Reader, io.Writer) error { return nil }}
		s := startInMemory(t, o)
		for _, path := range []string{"t", "t/subscriptions/unread", "t/subscriptions/triggered", "empty", "empty/subscriptions/s"} {
			call(t, s, "PUT", "/v1/topics/"+path, struct{}{}, new(any))
		}
		call(t, s, "PUT", "/v1/topics/t/subscriptions/triggered/trigger", map[string]string{"command": "c"}, new(any))
		call(t, s, "PUT", "/v1/topics/retained", map[string]any{"retention": map[string]any{"age": 4 * 86400, "consumed": 3600}}, new(any))
		for topic, config := range map[string]map[string]string{"compacted": {"compaction": "latest_per_key"}, "exported": {"files": "parquet"}} {
			call(t, s, "PUT", "/v1/topics/"+topic, config, new(any))
			call(t, s, "POST", "/v1/topics/"+topic+"/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Key: "k", Body: wire.Text("x")}}}, new(any))
		}
		call(t, s, "PUT", "/v1/topics/retained/subscriptions/s", struct{}{}, new(any))
		produceText(t, s, "t", "in a record")
		produceText(t, s, "t", strings.Repeat("in an object", 50_000))
		var member wire.Assignment
		call(t, s, "POST", "/v1/topics/t/readers/g/join", wire.JoinRequest{Member: "m", Lease: new(300.0)}, &member)
		idle := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(4 * time.Minute) {
				call(t, s, "POST", "/v1/topics/t/readers/g/heartbeat", wire.HeartbeatRequest{TopicID: member.TopicID, Member: "m", Epoch: member.Epoch}, &member)
				call(t, s, "POST", "/v1/topics/empty/subscriptions/s/claims", map[string]int{"wait": 20}, new(any))
				raw(t, s, "GET", "/metrics", nil)
			}
		}
		idle(50 * time.Hour) // until the snapshot after the Parquet file of the first day
		b.takeRequests()
		idle(30 * time.Hour)
		if got := b.takeWrites(); len(got) > 0 {
			t.Errorf("an idle server made the requests %v", got)
		}
		wantLag(t, s, 0)
	})
}

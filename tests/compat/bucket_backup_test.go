package compat

import (
	"archive/zip"
	"context"
	"encoding/json"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// backupCommits have written the stored backups. That of f073bb20 has linked generations that share one snapshot, and a bundle with
// both a live and a deleted object. It was written in virtual time in the year 2000, so it is always older than the history.
var backupCommits = []string{"a39f6180", "f073bb20"}

// storedBackup returns the bucket and the data folder of a server that ran twice, and so wrote two generations.
// Its topic "orders" has storedOrders. The topic "doomed" got a packed object in each run, and the second log deletes both.
func storedBackup(t *testing.T, commit string) (bucket *memoryBucket, dir string) {
	t.Helper()
	archive, err := zip.OpenReader("testdata/backup-" + commit + ".zip")
	must(t, err)
	root := t.TempDir()
	must(t, os.CopyFS(root, archive))
	must(t, archive.Close())
	dir = filepath.Join(root, "folder")
	return loadBucket(t, filepath.Join(root, "bucket")), dir
}

// storedOrders returns the bodies without the dots that pad them.
func storedOrders() []string {
	return []string{"small", "packed", "uploaded", "second generation", "last"}
}

func TestStoredBucketBackups(t *testing.T) {
	t.Run("77c7d28", func(t *testing.T) {
		bucket := loadBucket(t, "../../cmd/spillway/testdata/stored-backup/spillway")
		dir := restoreBucket(t, bucket, "000946684800000-r5n42t32pbwz3ajg")
		wantOrders(t, dir, []string{"snapshot", "ten", "twenty", "first server"})
	})
	for _, commit := range backupCommits {
		t.Run(commit, func(t *testing.T) {
			bucket, _ := storedBackup(t, commit)
			dir := restoreBucket(t, bucket, "")
			packs, err := filepath.Glob(filepath.Join(dir, "objects", "packs", "*"))
			must(t, err)
			if len(packs) != 2 || slices.ContainsFunc(packs, func(pack string) bool { return strings.Contains(string(read(t, pack)), "doomed") }) {
				t.Errorf("got the packs %v, want two without the deleted bodies", packs)
			}
			wantOrders(t, dir, storedOrders())
		})
		t.Run("first generation of "+commit, func(t *testing.T) {
			bucket, _ := storedBackup(t, commit)
			markers, err := bucket.List(t.Context(), "generations/")
			must(t, err)
			first, _, _ := strings.Cut(strings.TrimPrefix(markers[0], "generations/"), ".")
			wantOrders(t, restoreBucket(t, bucket, first), storedOrders()[:3])
		})
	}
}

func TestBucketBackupSurvivesUpgrade(t *testing.T) {
	for _, commit := range backupCommits {
		t.Run(commit, func(t *testing.T) { continueStoredBackup(t, commit) })
	}
}

func continueStoredBackup(t *testing.T, commit string) {
	for name, restoreFirst := range map[string]bool{"original folder": false, "restored folder": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bucket, dir := storedBackup(t, commit)
			if restoreFirst {
				dir = restoreBucket(t, bucket, "")
			}
			want := storedOrders()
			for _, body := range []string{"after the upgrade", "after a restore"} {
				options := local.Options{Dir: dir, Backup: local.ContinuousBackup{Bucket: bucket}}
				serveOneRequest(t, options, "POST", "/v1/topics/orders/raw", body+strings.Repeat(".", 70_000), new(any))
				want = append(want, body)
				dir = restoreBucket(t, bucket, "")
			}
			wantOrders(t, dir, want)
		})
	}
}

func restoreBucket(t *testing.T, bucket local.BackupBucket, generation string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	_, err := new(local.Restorer).RestoreFromBucket(t.Context(), bucket, local.RestoreOptions{Selection: local.RestoreSelection{Generation: generation}}, dir)
	must(t, err)
	return dir
}

// wantOrders checks a data folder, and compares the bodies in its topic "orders".
func wantOrders(t *testing.T, dir string, want []string) {
	t.Helper()
	_, err := local.Check(t.Context(), dir, fsck.Options{Data: true}, failOnFinding{t})
	must(t, err)
	var list struct{ Messages []struct{ Body string } }
	serveOneRequest(t, local.Options{Dir: dir}, "GET", "/v1/topics/orders/messages", "", &list)
	var got []string
	for _, m := range list.Messages {
		got = append(got, strings.TrimRight(m.Body, "."))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got the messages %q, want %q", got, want)
	}
}

// serveOneRequest starts a server, decodes its response into out, and stops it gracefully.
func serveOneRequest(t *testing.T, options local.Options, method, path, body string, out any) {
	t.Helper()
	options.Listen = "127.0.0.1:0"
	s, err := local.Start(t.Context(), options)
	must(t, err)
	defer func() { must(t, s.Close(t.Context())) }()
	request, err := http.NewRequestWithContext(t.Context(), method, s.URL()+path, strings.NewReader(body))
	must(t, err)
	request.Header.Set("Content-Type", "application/octet-stream")
	response, err := http.DefaultClient.Do(request)
	must(t, err)
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode >= http.StatusMultipleChoices {
		t.Fatalf("%s %s: %s", method, path, response.Status)
	}
	must(t, json.NewDecoder(response.Body).Decode(out))
}

type failOnFinding struct{ t *testing.T }

func (f failOnFinding) Found(finding *fsck.Finding) error {
	f.t.Errorf("fsck: %+v", finding)
	return nil
}

func (failOnFinding) Progress(*fsck.Summary) error { return nil }

// memoryBucket has only the methods that local.BackupBucket had at a39f6180.
type memoryBucket struct {
	mu    sync.Mutex
	files map[string][]byte
}

func loadBucket(t *testing.T, dir string) *memoryBucket {
	t.Helper()
	b := &memoryBucket{files: map[string][]byte{}}
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			b.files[name] = read(t, filepath.Join(dir, name))
		}
		return err
	}))
	return b
}

func (b *memoryBucket) Put(_ context.Context, name string, data []byte) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.files[name] = slices.Clone(data)
	return nil
}

func (b *memoryBucket) Get(_ context.Context, name string) ([]byte, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	data, found := b.files[name]
	if !found {
		return nil, &queue.Error{Op: "get", Subject: name, Kind: queue.KindNotFound}
	}
	return slices.Clone(data), nil
}

func (b *memoryBucket) List(_ context.Context, prefix string) ([]string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b.files)), func(name string) bool { return !strings.HasPrefix(name, prefix) }), nil
}

func (b *memoryBucket) Delete(_ context.Context, names ...string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, name := range names {
		delete(b.files, name)
	}
	return nil
}

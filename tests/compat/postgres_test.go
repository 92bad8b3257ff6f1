//go:build postgres

package compat

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/pgblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/pgmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestMain(m *testing.M) { servers.Main(m) }

// restoreIntoPostgres backs up the data folder in a snapshot, and restores it into a new database.
func restoreIntoPostgres(t *testing.T, snapshot []byte) (dir, url string) {
	t.Helper()
	dir, archive := backUpSnapshot(t, snapshot)
	url = servers.Database(t)
	err := fleet.Restore(t.Context(), fromArchive(archive), fleet.Storage{Postgres: url}, fleet.RestoreOptions{TempDir: t.TempDir()})
	must(t, err)
	return dir, url
}

// fromArchive renews no segments, because the tests compare the copy with the original and replay responses that have IDs.
func fromArchive(archive *bytes.Buffer) fleet.Source {
	return func(ctx context.Context, dir string) error {
		_, err := local.Restorer{Renew: local.RenewNone}.Restore(ctx, archive, dir)
		return err
	}
}

// TestRestoreIntoPostgres restores the data folder of each earlier version into a database, which must then have the same
// records and objects. A replay takes long, so only the largest snapshot's transcript runs there. It uses every feature
// that stores data.
func TestRestoreIntoPostgres(t *testing.T) {
	folders, err := filepath.Glob("testdata/stored/*/folder.txt")
	must(t, err)
	largest := slices.MaxFunc(folders, func(a, b string) int { return len(read(t, a)) - len(read(t, b)) })
	for _, folder := range folders {
		t.Run(filepath.Base(filepath.Dir(folder)), func(t *testing.T) {
			t.Parallel()
			dir, url := restoreIntoPostgres(t, read(t, folder))
			r := readTranscript(t, strings.TrimSuffix(folder, ".txt")+".jsonl")
			n := new(node)
			n.clock.Store(r.At.UnixNano())
			db, err := postgres.Open(t.Context(), url, postgres.Options{})
			must(t, err)
			defer db.Close()
			records := pgmeta.New(db.Bind(), pgmeta.Options{Clock: n.now, SweepEvery: -1})
			defer records.Close()
			objects := pgblob.New(db.Bind(), pgblob.Options{Clock: n.now})
			defer objects.Close()
			wantCopy(t, dir, records, objects)
			if folder != largest {
				return
			}
			key, err := db.Setting(t.Context(), "url_key", nil)
			must(t, err)
			n.serve(records, objects, [signedurl.KeyBytes]byte(key))
			defer n.system.Hub.Close()
			r.verify(t, n.replay(t, r))
		})
	}
}

// wantCopy checks that the stores have exactly what the data folder has.
func wantCopy(t *testing.T, dir string, records *pgmeta.Store, objects blob.Store) {
	t.Helper()
	if got, want := contents(t, records, objects), folderContents(t, dir); !maps.Equal(got, want) {
		t.Errorf("the database's %d records and objects differ from the folder's %d", len(got), len(want))
	}
}

func folderContents(t *testing.T, dir string) map[string]string {
	t.Helper()
	files, err := fileblob.Open(filepath.Join(dir, "objects"), time.Now, fileblob.Options{ReadOnly: true})
	must(t, err)
	bolt, err := boltmeta.Open(filepath.Join(dir, "meta.db"), boltmeta.Options{ReadOnly: true})
	must(t, err)
	defer func() { must(t, errors.Join(bolt.Close(), files.Close())) }()
	return contents(t, bolt, files)
}

// contents returns all encoded records and all objects by their keys.
func contents(t *testing.T, records meta.Scanner, objects blob.Store) map[string]string {
	t.Helper()
	all := map[string]string{}
	for after, more := (meta.Key{}), true; more; {
		found, next, err := records.Scan(t.Context(), after, meta.MaxQueryLimit)
		must(t, err)
		for _, scanned := range found {
			must(t, scanned.Err)
			frame, err := record.Encode(nil, &scanned.Item)
			must(t, err)
			all[scanned.Key.String()], after = string(frame), scanned.Key
		}
		more = next
	}
	for page := (blob.Page{More: true}); page.More; {
		var err error
		page, err = objects.List(t.Context(), "", page.Next(), queue.MaxPageSize)
		must(t, err)
		for _, info := range page.Objects {
			data, err := objects.Get(t.Context(), info.Key, blob.Span{}, nil)
			must(t, err)
			all[info.Key] = string(data)
		}
	}
	return all
}

// Some versions deleted payload records when they expired. Those must not count as lost after a restore.
func TestRestoreIntoPostgresAfterPayloadsExpired(t *testing.T) {
	snapshot := read(t, "testdata/stored/f6e82ad/folder.txt")
	swept := regexp.MustCompile(`(?m)^payloads "x019b.*\n`).ReplaceAll(snapshot, nil)
	if len(swept) == len(snapshot) {
		t.Fatal("the snapshot has no payload record that expired")
	}
	_, url := restoreIntoPostgres(t, swept)
	_, err := fleet.Check(t.Context(), fleet.Storage{Postgres: url}, fsck.Options{Data: true}, nil, lossReporter{fsckReporter{t}})
	must(t, err)
}

// lossReporter fails the test only for missing data. On the real clock, the snapshot's background work is overdue.
type lossReporter struct{ fsckReporter }

func (r lossReporter) Found(finding *fsck.Finding) error {
	if finding.Kind != fsck.Missing {
		return nil
	}
	return r.fsckReporter.Found(finding)
}

// TestBackupFromPostgres moves the data folder of the newest format to a database, from there to a database with a bucket,
// and back to a folder. Its transcript must then get the recorded responses.
func TestBackupFromPostgres(t *testing.T) {
	bucket := servers.MinIO(t)
	for _, entry := range bucket.Env() {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
	const stored = "testdata/stored/b673523/folder"
	original, url := restoreIntoPostgres(t, read(t, stored+".txt"))
	withBucket := fleet.Storage{
		Postgres: servers.Database(t), Bucket: cloud.BucketConfig{Name: bucket.Name, Endpoint: bucket.Endpoint, Region: bucket.Region},
	}
	backUp := func(storage fleet.Storage) *bytes.Buffer {
		var archive bytes.Buffer
		_, err := fleet.Backup(t.Context(), storage, &archive, t.TempDir())
		must(t, err)
		return &archive
	}
	err := fleet.Restore(t.Context(), fromArchive(backUp(fleet.Storage{Postgres: url})), withBucket, fleet.RestoreOptions{TempDir: t.TempDir()})
	must(t, err)
	moved := t.TempDir()
	must(t, fromArchive(backUp(withBucket))(t.Context(), moved))

	got, files := folderContents(t, moved), 0
	for key, want := range folderContents(t, original) {
		mayBeGarbage := strings.HasPrefix(key, blob.PrefixBatches) || strings.HasPrefix(key, blob.PrefixSegments)
		if content, copied := got[key]; content != want && (copied || !mayBeGarbage) {
			t.Errorf("%s is missing or has changed", key)
		}
		if strings.HasPrefix(key, blob.PrefixFiles) {
			files++
		}
	}
	if files == 0 {
		t.Error("the data has no Parquet files")
	}
	// The transcript has URLs that were signed with the original key, and a database with a bucket keeps none.
	must(t, os.Rename(filepath.Join(original, "url.key"), filepath.Join(moved, "url.key")))
	r := readTranscript(t, stored+".jsonl")
	n := openNode(t, moved, nil, r.At)
	defer n.close()
	r.verify(t, n.replay(t, r))
}

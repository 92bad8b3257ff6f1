//go:build postgres

package fleet_test

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func sendThrough(t *testing.T, s *server.Server) {
	t.Helper()
	mustSend(t, http.MethodPost, s.URL()+"/v1/topics/orders/messages", `{"messages": [{"body": "`+strings.Repeat("x", 50_000)+`"}]}`)
}

func wantError(t *testing.T, err error, kind queue.Kind, text string) {
	t.Helper()
	if !queue.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want %v with %q", err, kind, text)
	}
}

// copyBucket copies the objects that the spare bucket lacks.
func (c *copies) copyBucket() {
	from, to, copied := c.bucket(c.original.Bucket), c.bucket(c.spare), c.keys(c.spare)
	for _, key := range c.keys(c.original.Bucket) {
		if slices.Contains(copied, key) {
			continue
		}
		data, err := from.Get(c.t.Context(), key, blob.Span{}, nil)
		c.must(err)
		_, err = to.Put(c.t.Context(), key, bytes.NewReader(data), blob.Expected{Size: int64(len(data))})
		c.must(err)
	}
}

func (c *copies) withSpare(storage fleet.Storage) fleet.Storage {
	storage.Bucket = c.spare
	return storage
}

func TestTakeoverWhileServersRunOnBothStores(t *testing.T) {
	c := newCopies(t)
	c.dump()
	staging := c.load("staging")
	onOriginal, onStaging := startAtOnce(t, 1, c.original)[0], startAtOnce(t, 1, staging)[0]
	sendThrough(t, onStaging)
	c.awaitStoredState(staging, closed)

	_, err := c.tryTakeOver(staging, fleet.TakeoverOptions{Approve: func(*fleet.Takeover) (bool, error) { return false, nil }})
	c.must(err)
	c.want(c.original, open)

	// Neither store deletes while the original's deletions may still be running.
	interrupted := errors.New("interrupted")
	_, err = c.tryTakeOver(staging, fleet.TakeoverOptions{Sleep: func(context.Context, time.Duration) error { return interrupted }})
	if !errors.Is(err, interrupted) {
		t.Fatalf("got %v, want the interruption", err)
	}
	c.want(c.original, closed)
	c.want(staging, waiting)

	c.takeOver(staging)
	c.want(c.original, closed)
	sendThrough(t, onOriginal)
	sendThrough(t, onStaging)
	c.wantMessages(staging, 2, 0)
}

func TestUpgradedDatabaseDeletesNothingUntilItsTakeover(t *testing.T) {
	c := newCopies(t)
	// A version without the gate has left neither a ledger nor tokens.
	stores := c.open(c.original)
	defer stores.Close()
	c.must(meta.Commit(t.Context(), stores.Meta, meta.Delete{Key: record.DeletionGateKey()}))
	tokens := slices.DeleteFunc(c.keys(c.original.Bucket), func(key string) bool { return !strings.HasPrefix(key, blob.OwnerTokenPrefix) })
	c.must(stores.Blob.Delete(t.Context(), tokens...))
	c.dump()
	dump, snapshot := c.load("staging"), c.snapshot()

	for _, storage := range []fleet.Storage{snapshot, dump, c.original} {
		sendThrough(t, startAtOnce(t, 1, storage)[0])
		c.awaitStoredState(storage, closed)
	}
	for _, storage := range []fleet.Storage{snapshot, dump} {
		c.collect(storage)
	}
	c.wantMessages(c.original, 1, 0)

	got, err := c.tryTakeOver(c.original, fleet.TakeoverOptions{})
	c.must(err)
	if !got.CompletesUpgrade() {
		t.Errorf("got %+v, want the takeover that completes an upgrade", got)
	}
	c.want(c.original, open)
	c.want(dump, closed)
	c.want(snapshot, closed)
	c.collect(c.original)
	c.wantMessages(c.original, 1, 0)
	c.wantMessages(dump, 0, 1)
}

func TestTakeoverOfTheChosenStoreExcludesItsSnapshotsWithoutWaiting(t *testing.T) {
	c := newCopies(t)
	snapshot, ahead := c.snapshot(), c.ahead
	c.want(snapshot, waiting)
	if got := c.takeOver(c.original); got.Gate.State != open || got.Renewed.Topics != 1 || c.ahead != ahead {
		t.Errorf("got %+v after %v, want an open gate and one renewed topic at once", got, c.ahead-ahead)
	}
	c.want(snapshot, closed)
}

func TestDumpGetsItsOwnBucket(t *testing.T) {
	c := newCopies(t)
	c.send(c.original)
	c.dump()
	loaded := c.load("staging")
	staging := c.withSpare(loaded)
	assertRefused(t, staging, "specify --bucket "+c.original.Bucket.Name)
	assertRefused(t, staging, `into a new, empty bucket, and run "spillway takeover" with that one as --bucket`)
	_, err := c.tryTakeOver(staging, fleet.TakeoverOptions{})
	wantError(t, err, queue.KindConflict, "is not a copy of bucket "+c.original.Bucket.Name)

	c.send(c.original)
	c.copyBucket()
	originalKeys := c.keys(c.original.Bucket)
	_, err = c.tryTakeOver(staging, fleet.TakeoverOptions{Approve: func(*fleet.Takeover) (bool, error) { return false, nil }})
	c.must(err)
	assertRefused(t, staging, "its message bodies are in bucket "+c.original.Bucket.Name)

	// This process stands for a server that is not seen, because it does not lead.
	unseen := c.open(loaded)
	defer unseen.Close()
	ahead := c.ahead
	if got := c.takeOver(staging); got.PreviousBucket != c.original.Bucket.Name || got.Gate.Chosen != "" || c.ahead != ahead {
		t.Errorf("got %+v after %v, want the original's bucket as the previous one, no chosen store and no wait", got, c.ahead-ahead)
	}
	wait.For(t, "the process with the previous bucket to refuse the database", func() bool { return unseen.DB.Ready() != nil })
	assertRefused(t, loaded, "its message bodies are in bucket "+c.spare.Name)

	c.collect(staging)
	if got := c.keys(c.original.Bucket); !slices.Equal(got, originalKeys) {
		t.Errorf("the original's bucket has %v, want %v", got, originalKeys)
	}
	c.want(c.original, open)
	c.wantMessages(c.original, 2, 0)
	sendThrough(t, startAtOnce(t, 1, staging)[0])
	c.wantMessages(staging, 2, 0)
}

func TestBucketOfAnotherDeploymentIsNoCopy(t *testing.T) {
	c := newCopies(t)
	other := c.withSpare(c.original)
	other.PostgresSchema = "other"
	startAtOnce(t, 1, other)
	_, err := c.tryTakeOver(c.withSpare(c.original), fleet.TakeoverOptions{AllowMissing: true})
	wantError(t, err, queue.KindConflict, "is not a copy of bucket "+c.original.Bucket.Name)
}

// The operator means the copy of the database, but names the original.
func TestChangeOfTheBucketThatCouldLoseMessagesIsRefused(t *testing.T) {
	c := newCopies(t)
	c.copyBucket()
	mistake := c.withSpare(c.original)
	var running *server.Server
	_, err := c.tryTakeOver(mistake, fleet.TakeoverOptions{Approve: func(*fleet.Takeover) (_ bool, err error) {
		running, err = fleet.Start(t.Context(), c.original, server.Config{Access: server.Access{Listen: "127.0.0.1:0"}})
		c.must(err)
		stores := c.open(c.original)
		defer stores.Close()
		wait.For(t, "the server to lead", func() bool {
			_, err := stores.Meta.Get(t.Context(), record.LeaseKey(background.LeaseName))
			return err == nil
		})
		return true, nil
	}})
	wantError(t, err, queue.KindConflict, "its servers are running")
	_, err = c.tryTakeOver(mistake, fleet.TakeoverOptions{AllowMissing: true})
	wantError(t, err, queue.KindConflict, "its servers are running")

	sendThrough(t, running)
	c.must(running.Close(t.Context()))
	_, err = c.tryTakeOver(mistake, fleet.TakeoverOptions{})
	wantError(t, err, queue.KindConflict, "lacks the bodies of 1 of its messages")
	c.wantMessages(c.original, 1, 0)

	// Even an accepted loss can be undone.
	got, err := c.tryTakeOver(mistake, fleet.TakeoverOptions{AllowMissing: true})
	if err != nil || got.MissingMessages != 1 {
		t.Fatalf("got %+v, %v, want one missing message", got, err)
	}
	c.wantMessages(mistake, 0, 1)
	c.takeOver(c.original)
	c.wantMessages(c.original, 1, 0)
}

func TestRestoreStartsOverOnlyInABucketThatNoOtherStoreUses(t *testing.T) {
	c := newCopies(t)
	c.send(c.original)
	var archive bytes.Buffer
	_, err := fleet.Backup(t.Context(), c.original, &archive, t.TempDir())
	c.must(err)
	restore := func(ctx context.Context, storage fleet.Storage, progress func(objects, records int)) error {
		return fleet.Restore(ctx, func(ctx context.Context, dir string) error {
			_, err := new(local.Restorer).Restore(ctx, bytes.NewReader(archive.Bytes()), dir)
			return err
		}, storage, fleet.RestoreOptions{TempDir: t.TempDir(), Progress: progress})
	}
	c.primary.Exec("CREATE DATABASE restored")
	c.original = c.withSpare(c.original)
	c.original.Postgres = inDatabase(c.original.Postgres, "restored")
	interrupted, cancel := context.WithCancel(t.Context())
	defer cancel()
	err = restore(interrupted, c.original, func(_, records int) {
		if records > 0 {
			cancel()
		}
	})
	wantError(t, err, queue.KindCanceled, "run it again")

	c.dump()
	dump, snapshot := c.load("copied"), c.snapshot()
	snapshot.Postgres = inDatabase(snapshot.Postgres, "restored")
	c.primary.Crash() // a restart, which may be why a restore fails, does not keep it from starting over
	c.primary.Start()
	c.must(restore(t.Context(), c.original, nil))
	c.want(c.original, open)
	c.send(c.original)
	for _, storage := range []fleet.Storage{dump, snapshot} {
		wantError(t, restore(t.Context(), storage, nil), queue.KindExists, "may be in use by a copy")
	}
	c.wantMessages(c.original, 2, 0)
	c.run(bucketowner.RotationInterval, c.original)
	c.want(c.original, open)

	// A restore that has failed in its very last step can start over too.
	c.primary.Run("psql", "--command", `INSERT INTO spillway.settings VALUES ('restore', 'unfinished')`, c.original.Postgres)
	c.must(restore(t.Context(), c.original, nil))
	c.want(c.original, open)
	c.wantMessages(c.original, 1, 0)
}

// Such a backup has the gate's record, which that version does not know.
func TestBackupOfAnOlderVersionIsRestoredAsTheChosenStore(t *testing.T) {
	bucket, _ := minioBuckets(t)
	c := &copies{t: t, original: fleet.Storage{Postgres: servers.Database(t), Bucket: bucket}}
	c.must(fleet.Restore(t.Context(), func(ctx context.Context, dir string) error {
		objects, err := fileblob.Open(filepath.Join(dir, backup.ObjectsName), time.Now, fileblob.Options{})
		c.must(err)
		c.must(objects.Close())
		records, err := boltmeta.Open(filepath.Join(dir, backup.MetaName), boltmeta.Options{})
		c.must(err)
		_, err = records.Apply(ctx, meta.Put{Record: record.DeletionGateRecord(`{"choice": "old"}`), Version: 1})
		return errors.Join(err, records.Close())
	}, c.original, fleet.RestoreOptions{TempDir: t.TempDir(), Progress: func(_, records int) {
		if records > 0 {
			t.Error("the gate's record was restored")
		}
	}}))
	c.want(c.original, open)
}

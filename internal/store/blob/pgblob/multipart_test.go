//go:build postgres

package pgblob

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// putPartWithPause sends part 1, and calls pause after its first piece has been stored.
func putPartWithPause(s *Store, u blobtest.Upload, pause func()) error {
	return u.PutFrom(s, 1, io.MultiReader(bytes.NewReader(u.Data[:pieceBytes]), hook(pause), bytes.NewReader(u.Data[pieceBytes:])))
}

func TestPartsAreStoredWithoutCopying(t *testing.T) {
	s := open(t, servers.Database(t), Options{})
	u := blobtest.StartUpload(t, s, uploadKey, pieceBytes+1)
	must(t, putPartWithPause(s, u, func() {
		wantNothingHeld(t, s)
		wantRows(t, s, 0, chunksPerPiece, 2)
	}))
	wantRows(t, s, 0, chunksPerPiece+2, 1)
	u.MustComplete(t, s)
	wantRows(t, s, 1, chunksPerPiece+1, 0)
	if size := count(t, s, `SELECT pg_total_relation_size('spillway.chunks')::int`); size > pieceBytes*3/2 {
		t.Errorf("the table has %d bytes for an object of %d", size, u.Size)
	}
}

func TestStalledAttemptOnAnotherServerLeavesNoChunks(t *testing.T) {
	url := servers.Database(t)
	s, other := open(t, url, Options{}), open(t, url, Options{})
	u := blobtest.StartUpload(t, s, uploadKey, pieceBytes+1)
	wantKind(t, putPartWithPause(other, u, func() { u.MustPut(t, s, 1) }), queue.KindExists)
	u.MustComplete(t, other)
	must(t, s.sweep(t.Context()))
	wantRows(t, s, 1, chunksPerPiece+1, 0)
}

func TestUploadIsRemovedADayAfterItsLastPart(t *testing.T) {
	clock := new(manualClock)
	s := open(t, servers.Database(t), Options{Clock: clock.now})
	pass := func(d time.Duration, chunks, unpublished int) {
		t.Helper()
		clock.advance(d)
		must(t, s.sweep(t.Context()))
		wantRows(t, s, 0, chunks, unpublished)
	}
	idle, active := blobtest.StartUpload(t, s, "uploads/idle", 1), blobtest.StartUpload(t, s, uploadKey, 1)
	pass(blob.MultipartIdleLimit, 0, 2)
	active.MustPut(t, s, 1)
	pass(blob.MultipartIdleLimit, 2, 1)
	wantKind(t, idle.Put(s, 1), queue.KindNotFound)
	pass(time.Millisecond, 0, 0)
	_, err := active.Complete(s)
	wantKind(t, err, queue.KindNotFound)
}

func TestAttemptThatLostChunksIsNotStored(t *testing.T) {
	clock := new(manualClock)
	s := open(t, servers.Database(t), Options{Clock: clock.now})
	for name, lose := range map[string]func(t *testing.T){
		"swept": func(t *testing.T) {
			clock.advance(uploadIdleLimit + time.Millisecond)
			must(t, s.sweep(t.Context()))
		},
		"lost in a failover": func(t *testing.T) { exec(t, s, `DELETE FROM spillway.chunks WHERE number = 3`) },
	} {
		t.Run(name, func(t *testing.T) {
			u := blobtest.StartUpload(t, s, uploadKey, pieceBytes+1)
			wantKind(t, putPartWithPause(s, u, func() { lose(t) }), queue.KindUnavailable)
			_, err := u.Complete(s)
			wantKind(t, err, queue.KindCorrupt)
			u.MustPut(t, s, 1)
			u.MustComplete(t, s)
			must(t, s.Delete(t.Context(), u.Key))
			wantRows(t, s, 0, 0, 0)
		})
	}
}

func TestUploadThatCannotBePublishedIsFreed(t *testing.T) {
	s := open(t, servers.Database(t), Options{})
	u := blobtest.StartUpload(t, s, uploadKey, chunkBytes+1)
	u.MustPut(t, s, 1)
	exec(t, s, `DELETE FROM spillway.chunks WHERE number = 1`)
	_, err := u.Complete(s)
	wantKind(t, err, queue.KindNotFound)

	u = blobtest.StartUpload(t, s, uploadKey, 1)
	u.MustPut(t, s, 1)
	_, err = s.Put(t.Context(), uploadKey, bytes.NewReader([]byte("first")), blob.Expected{Size: 5})
	must(t, err)
	_, err = u.Complete(s)
	wantKind(t, err, queue.KindExists)
	must(t, s.sweep(t.Context()))
	wantRows(t, s, 1, 1, 0)
	wantContent(t, s, uploadKey, []byte("first"))
}

// An abort that commits after the completion has verified the parts wins.
func TestAbortDuringCompletion(t *testing.T) {
	url := servers.Database(t)
	s, observer := open(t, url, Options{}), open(t, url, Options{})
	u := blobtest.StartUpload(t, s, uploadKey, 1)
	u.MustPut(t, s, 1)
	aborter, err := dbOf(s).Dial(t.Context())
	must(t, err)
	defer aborter.Close(context.Background()) //nolint:errcheck // the test is over
	tx, err := aborter.Begin(t.Context())
	must(t, err)
	_, err = tx.Exec(t.Context(), abandonUploadSQL, chunksID(u.Multipart))
	must(t, err)
	done := make(chan error, 1)
	go func() {
		_, err := u.Complete(s)
		done <- err
	}()
	wait.For(t, "the completion to block", func() bool {
		return count(t, observer, `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'`) > 0
	})
	must(t, tx.Commit(t.Context()))
	wantKind(t, <-done, queue.KindNotFound)
	must(t, s.sweep(t.Context()))
	wantRows(t, s, 0, 0, 0)
}

// Each transaction of an upload loses its connection, before and after its commit. The client repeats the call.
func TestUploadWithLostConnections(t *testing.T) {
	const firstPiece, lastPiece = "the first piece", "the last piece"
	address := servers.Database(t)
	clock := new(manualClock)
	for name, afterCommit := range map[string]bool{"before the commit": false, "after the commit": true} {
		t.Run(name, func(t *testing.T) {
			s, p := openThroughProxy(t, address, Options{Clock: clock.now})
			cutAt := func(marker string) {
				p.CutBefore(marker)
				if afterCommit {
					p.CutAfter(marker, "COMMIT")
				}
			}
			cutAt(string(binary.BigEndian.AppendUint64(nil, uint64(s.multipartDeadline()))))
			_, err := s.StartMultipart(t.Context(), uploadKey, 1, "")
			wantKind(t, err, queue.KindOutcomeUnknown)

			u := blobtest.StartUpload(t, s, uploadKey, pieceBytes+100)
			copy(u.Data, firstPiece)
			copy(u.Data[pieceBytes:], lastPiece)
			cutAt(firstPiece)
			wantKind(t, u.Put(s, 1), queue.KindUnavailable)
			cutAt(lastPiece)
			wantKind(t, u.Put(s, 1), queue.KindOutcomeUnknown)
			if afterCommit {
				wantKind(t, u.Put(s, 1), queue.KindExists)
			} else {
				u.MustPut(t, s, 1)
			}

			cutAt(uploadKey)
			_, err = u.Complete(s)
			wantKind(t, err, queue.KindOutcomeUnknown)
			if _, err = s.Head(t.Context(), uploadKey); (err == nil) != afterCommit {
				t.Fatalf("got %v from the object", err)
			}
			u.MustComplete(t, s)

			aborted := blobtest.StartUpload(t, s, "uploads/aborted", 1)
			aborted.MustPut(t, s, 1)
			id := chunksID(aborted.Multipart)
			cutAt(string(id[:]))
			wantKind(t, s.AbortMultipart(t.Context(), aborted.Multipart), queue.KindOutcomeUnknown)
			must(t, s.AbortMultipart(t.Context(), aborted.Multipart))
			_, err = aborted.Complete(s)
			wantKind(t, err, queue.KindNotFound)

			clock.advance(2 * blob.MultipartIdleLimit)
			must(t, s.sweep(t.Context()))
			wantRows(t, s, 1, chunksPerPiece+1, 0)
			must(t, s.Delete(t.Context(), uploadKey))
		})
	}
}

func TestUploadTransactions(t *testing.T) {
	s := open(t, servers.PgBouncer(t, servers.Database(t)), Options{})
	var u blobtest.Upload
	for _, c := range []struct {
		name string
		want int
		call func()
	}{
		{"start", 1, func() { u = blobtest.StartUpload(t, s, uploadKey, pieceBytes+1) }},
		{"put a part of two pieces", 2, func() { u.MustPut(t, s, 1) }},
		{"complete", 1, func() { u.MustComplete(t, s) }},
		{"complete again, which waits for the standby too", 1, func() { u.MustComplete(t, s) }},
		{"abort", 1, func() { must(t, s.AbortMultipart(t.Context(), u.Multipart)) }},
	} {
		before := dbOf(s).Stats().Commits
		c.call()
		if got := int(dbOf(s).Stats().Commits - before); got != c.want {
			t.Errorf("%s: got %d transactions, want %d", c.name, got, c.want)
		}
	}
}

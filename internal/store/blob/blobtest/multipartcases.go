package blobtest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	multipartKey = "uploads/t/parts"
	// shortPartBytes is the size of the last part in these cases. Only those about the order of parts need a full part too.
	shortPartBytes = 300_000
)

func multipartCases(h Harness) []testCase {
	cases := []testCase{
		{"parts in any order become one object at completion", partsInAnyOrder},
		{"a part that is rejected or broken is not stored", rejectedParts},
		{"concurrent attempts at a part store it", concurrentAttempts},
		{"a stalled attempt at a part neither blocks nor damages its retry", stalledAttempts},
		{"a late attempt at a part does not stop an earlier one", lateAttempt},
		{"an aborted upload is gone", abortedUpload},
		{"a completed upload is an ordinary object", completedUpload},
		{"multipart calls reject bad arguments", badMultipartArguments},
	}
	if !h.IgnoresCRC {
		cases = append(cases, testCase{"an upload with a wrong checksum stays in progress", wrongWholeChecksum})
	}
	return cases
}

// Upload is a multipart upload under test, with the bytes of its object.
type Upload struct {
	blob.Multipart
	Data []byte
}

// StartUpload starts an upload of size pseudo-random bytes.
func StartUpload(t testing.TB, s blob.Store, key string, size int) Upload {
	t.Helper()
	up, err := s.StartMultipart(context.Background(), key, int64(size), "")
	if err != nil || up.Key != key || up.Size != int64(size) || up.ID == "" {
		t.Fatalf("start %s: got %+v, %v", key, up, err)
	}
	return Upload{up, pattern(size, size)}
}

// Bytes returns the content of a part.
func (u Upload) Bytes(number int) []byte {
	span, _ := u.Part(number)
	return u.Data[span.Pos : span.Pos+span.Len]
}

// Put sends a part.
func (u Upload) Put(s blob.Store, number int) error {
	return u.PutFrom(s, number, bytes.NewReader(u.Bytes(number)))
}

// PutFrom sends what r yields as a part, and announces the size and checksum of the true part.
func (u Upload) PutFrom(s blob.Store, number int, r io.Reader) error {
	return s.PutPart(context.Background(), u.Multipart, number, r, expectedFor(u.Bytes(number)))
}

// MustPut sends parts, and fails the test unless each is newly stored.
func (u Upload) MustPut(t testing.TB, s blob.Store, numbers ...int) {
	t.Helper()
	for _, number := range numbers {
		if err := u.Put(s, number); err != nil {
			t.Fatalf("put part %d: %v", number, err)
		}
	}
}

// Complete completes the upload with the true checksum.
func (u Upload) Complete(s blob.Store) (blob.Info, error) {
	return s.CompleteMultipart(context.Background(), u.Multipart, blob.CRC32C(u.Data))
}

// MustComplete completes the upload, and checks the object.
func (u Upload) MustComplete(t testing.TB, s blob.Store) blob.Info {
	t.Helper()
	info, err := u.Complete(s)
	if err != nil {
		t.Fatalf("complete %s: %v", u.Key, err)
	}
	wantInfo(t, info, u.Key, u.Data)
	wantObject(t, s, u.Key, u.Data)
	return info
}

// Stall starts an attempt at a part, and returns once the store has read its first half. resume lets it send the rest,
// with a flipped bit if damaged is set, and returns its result.
func (u Upload) Stall(t testing.TB, s blob.Store, number int, damaged bool) (resume func() error) {
	t.Helper()
	data := bytes.Clone(u.Bytes(number))
	half := len(data) / 2
	if damaged {
		data[0] ^= 1
		data[half] ^= 1
	}
	stalled, wake, result := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	pause := readerFunc(func([]byte) (int, error) {
		close(stalled)
		<-wake
		return 0, io.EOF
	})
	go func() {
		result <- u.PutFrom(s, number, io.MultiReader(bytes.NewReader(data[:half]), pause, bytes.NewReader(data[half:])))
	}()
	select {
	case <-stalled:
	case err := <-result:
		t.Fatalf("the attempt at part %d ended before it had read its body: %v", number, err)
	}
	resume = sync.OnceValue(func() error {
		close(wake)
		return <-result
	})
	t.Cleanup(func() { _ = resume() })
	return resume
}

// wantStored checks the result of an attempt at a part that may have been stored before.
func wantStored(t testing.TB, err error) {
	t.Helper()
	if err != nil && !queue.Is(err, queue.KindExists) {
		t.Fatalf("got error %v, want none or one of kind %q", err, queue.KindExists)
	}
}

func wantCode(t testing.TB, err error, kind queue.Kind, code queue.Code) {
	t.Helper()
	if !queue.Is(err, kind) || queue.CodeOf(err) != code {
		t.Fatalf("got error %v, want one of kind %q with code %s", err, kind, code)
	}
}

func wantIncomplete(t testing.TB, s blob.Store, u Upload) {
	t.Helper()
	_, err := u.Complete(s)
	wantCode(t, err, queue.KindCorrupt, queue.CodeObjectInvalid)
	wantGone(t, s, u.Key)
}

func mustAbort(t testing.TB, s blob.Store, u Upload) {
	t.Helper()
	if err := s.AbortMultipart(context.Background(), u.Multipart); err != nil {
		t.Fatalf("abort %s: %v", u.Key, err)
	}
}

func partsInAnyOrder(t *testing.T, s blob.Store) {
	u := StartUpload(t, s, multipartKey, blob.PartBytes+shortPartBytes)
	u.MustPut(t, s, 2)
	wantIncomplete(t, s, u)
	resume := u.Stall(t, s, 1, false)
	wantStored(t, u.Put(s, 2))
	wantIncomplete(t, s, u)
	if err := resume(); err != nil {
		t.Fatal(err)
	}
	wantGone(t, s, u.Key)
	u.MustComplete(t, s)
	if got := mustGet(t, s, u.Key, blob.Span{Pos: blob.PartBytes - 2, Len: 4}); !bytes.Equal(got, u.Data[blob.PartBytes-2:][:4]) {
		t.Errorf("a span across two parts has the bytes %x", got)
	}
}

func wrongWholeChecksum(t *testing.T, s blob.Store) {
	u := StartUpload(t, s, multipartKey, 1)
	u.MustPut(t, s, 1)
	_, err := s.CompleteMultipart(context.Background(), u.Multipart, blob.CRC32C(u.Data)^1)
	wantCode(t, err, queue.KindCorrupt, queue.CodeObjectInvalid)
	wantGone(t, s, u.Key)
	u.MustComplete(t, s)
}

func rejectedParts(t *testing.T, s blob.Store) {
	u := StartUpload(t, s, multipartKey, shortPartBytes)
	flipped := bytes.Clone(u.Data)
	flipped[shortPartBytes-1] ^= 1
	for _, data := range [][]byte{flipped, u.Data[:shortPartBytes-1], slices.Concat(u.Data, []byte{0})} {
		wantCode(t, u.PutFrom(s, 1, bytes.NewReader(data)), queue.KindCorrupt, queue.CodeObjectInvalid)
	}
	broken := io.MultiReader(bytes.NewReader(u.Data[:shortPartBytes/2]), iotest.ErrReader(errors.New("connection reset")))
	wantKind(t, u.PutFrom(s, 1, broken), queue.KindUnavailable)
	wantKind(t, s.PutPart(canceled(), u.Multipart, 1, bytes.NewReader(u.Data), expectedFor(u.Data)), queue.KindCanceled)
	wantIncomplete(t, s, u)
	// Without an announced checksum, the store computes it.
	if err := s.PutPart(context.Background(), u.Multipart, 1, bytes.NewReader(u.Data), blob.Expected{Size: shortPartBytes}); err != nil {
		t.Fatal(err)
	}
	if u.PutFrom(s, 1, bytes.NewReader(flipped)) == nil {
		t.Fatal("a damaged repetition of a part was accepted")
	}
	u.MustComplete(t, s)
}

func concurrentAttempts(t *testing.T, s blob.Store) {
	u := StartUpload(t, s, multipartKey, shortPartBytes)
	errs := make([]error, 4)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() { errs[i] = u.Put(s, 1) })
	}
	wg.Wait()
	for _, err := range errs {
		wantStored(t, err)
	}
	u.MustComplete(t, s)
}

func stalledAttempts(t *testing.T, s blob.Store) {
	u := StartUpload(t, s, multipartKey, shortPartBytes)
	first, second, third := u.Stall(t, s, 1, true), u.Stall(t, s, 1, true), u.Stall(t, s, 1, false)
	u.MustPut(t, s, 1)
	if first() == nil {
		t.Fatal("a damaged attempt was accepted")
	}
	u.MustComplete(t, s)
	if second() == nil {
		t.Fatal("a damaged attempt was accepted after the completion")
	}
	wantCode(t, third(), queue.KindNotFound, queue.CodeObjectNotFound)
	wantObject(t, s, u.Key, u.Data)
}

// lateAttempt has an attempt that the network delayed, so that it reaches the store after its retry.
func lateAttempt(t *testing.T, s blob.Store) {
	u := StartUpload(t, s, multipartKey, shortPartBytes)
	retry, late := u.Stall(t, s, 1, false), u.Stall(t, s, 1, true)
	wantKind(t, late(), queue.KindCorrupt)
	if err := retry(); err != nil {
		t.Fatal(err)
	}
	u.MustComplete(t, s)
}

func abortedUpload(t *testing.T, s blob.Store) {
	u, other := StartUpload(t, s, multipartKey, shortPartBytes), StartUpload(t, s, "uploads/t/other", 100)
	other.MustPut(t, s, 1)
	resume := u.Stall(t, s, 1, false)
	u.MustPut(t, s, 1)
	mustAbort(t, s, u)
	mustAbort(t, s, u)
	wantCode(t, resume(), queue.KindNotFound, queue.CodeObjectNotFound)
	wantCode(t, u.Put(s, 1), queue.KindNotFound, queue.CodeObjectNotFound)
	_, err := u.Complete(s)
	wantCode(t, err, queue.KindNotFound, queue.CodeObjectNotFound)
	wantGone(t, s, u.Key)
	other.MustComplete(t, s)
}

func completedUpload(t *testing.T, s blob.Store) {
	ctx := context.Background()
	u := StartUpload(t, s, multipartKey, 100)
	u.MustPut(t, s, 1)
	u.MustComplete(t, s)
	mustAbort(t, s, u)
	wantCode(t, u.Put(s, 1), queue.KindNotFound, queue.CodeObjectNotFound)
	info, err := s.Head(ctx, u.Key)
	if !info.UnknownCRC32C || err != nil {
		_, err = s.CompleteMultipart(ctx, u.Multipart, blob.CRC32C(u.Data)^1)
		wantCode(t, err, queue.KindCorrupt, queue.CodeObjectInvalid)
	}
	u.MustComplete(t, s)
	_, err = s.Put(ctx, u.Key, bytes.NewReader(u.Data), expectedFor(u.Data))
	wantKind(t, err, queue.KindExists)
	listed := listAll(t, s, blob.PrefixUploads, 10)
	if len(listed) != 1 {
		t.Fatalf("got the listing %+v, want one object", listed)
	}
	wantListed(t, listed[0], u.Key, u.Data)
	if err = s.Delete(ctx, u.Key); err != nil {
		t.Fatal(err)
	}
	_, err = u.Complete(s)
	wantCode(t, err, queue.KindNotFound, queue.CodeObjectNotFound)
	wantGone(t, s, u.Key)
}

func badMultipartArguments(t *testing.T, s blob.Store) {
	ctx := context.Background()
	for _, key := range badKeys() {
		_, err := s.StartMultipart(ctx, key, 1, "")
		wantKind(t, err, queue.KindInvalid)
	}
	for size, kind := range map[int64]queue.Kind{-1: queue.KindInvalid, 0: queue.KindInvalid, queue.MaxUploadBytes + 1: queue.KindTooLarge} {
		_, err := s.StartMultipart(ctx, multipartKey, size, "")
		wantKind(t, err, kind)
	}
	_, err := s.StartMultipart(canceled(), multipartKey, 1, "")
	wantKind(t, err, queue.KindCanceled)
	u := StartUpload(t, s, multipartKey, 100)
	for _, number := range []int{-1, 0, 2} {
		wantKind(t, s.PutPart(ctx, u.Multipart, number, bytes.NewReader(u.Data), expectedFor(u.Data)), queue.KindInvalid)
	}
	wantKind(t, s.PutPart(ctx, u.Multipart, 1, bytes.NewReader(u.Data[1:]), expectedFor(u.Data[1:])), queue.KindInvalid)
	wantIncomplete(t, s, u)
	mustAbort(t, s, u)
}

func reopenUpload(t *testing.T, h Harness) {
	s := h.New(t)
	u, aborted := StartUpload(t, s, multipartKey, blob.PartBytes+1), StartUpload(t, s, "uploads/t/aborted", 1)
	u.MustPut(t, s, 2)
	aborted.MustPut(t, s, 1)
	mustAbort(t, s, aborted)
	s = h.Reopen(t, s)
	_, err := aborted.Complete(s)
	wantKind(t, err, queue.KindNotFound)
	u.MustPut(t, s, 1)
	u.MustComplete(t, s)
	u.MustComplete(t, h.Reopen(t, s))
}

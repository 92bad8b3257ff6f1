package s3blob_test

import (
	"bytes"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestPresignedParts(t *testing.T) { presignedParts(t, startFake(t)) }

// presignedParts completes one upload whose parts arrive through URLs, and aborts another.
func presignedParts(t *testing.T, e endpoint) {
	ctx, client, bucket := t.Context(), e.client(nil), newBucket(t, e)
	s := newStore(t, client, bucket, e.options())
	data := randomBytes(blob.PartBytes + 7)
	first, last, sum := data[:blob.PartBytes], data[blob.PartBytes:], blob.CRC32C(data)
	up, err := s.StartMultipart(ctx, "uploads/t/a", int64(len(data)), "video/mp4")
	wantKind(t, err, success)
	_, err = s.CompleteMultipart(ctx, up, sum)
	wantKind(t, err, queue.KindCorrupt)
	for range 2 { // as after a lost response
		wantStatus(t, presignPart(t, s, up, 2, last), last, http.StatusOK)
	}
	_, err = s.CompleteMultipart(ctx, up, sum)
	wantKind(t, err, queue.KindCorrupt)
	wantStatus(t, presignPart(t, s, up, 1, first), first, http.StatusOK)
	if !e.ignoresCRC {
		_, err = s.CompleteMultipart(ctx, up, sum+1)
		wantKind(t, err, queue.KindCorrupt)
	}
	_, err = s.Head(ctx, up.Key)
	wantKind(t, err, queue.KindNotFound)
	for range 2 {
		if info, err := s.CompleteMultipart(ctx, up, sum); err != nil || info.Size != up.Size || info.CRC32C != sum {
			t.Fatalf("complete: %+v, %v", info, err)
		}
	}
	wantStatus(t, presignPart(t, s, up, 2, []byte("another")), []byte("another"), http.StatusNotFound)
	wantKind(t, s.AbortMultipart(ctx, up), success)
	info, err := s.Head(ctx, up.Key)
	if unknown := e.ignoresCRC || e.compositeOnly; err != nil || info.ContentType != "video/mp4" ||
		info.UnknownCRC32C != unknown || !unknown && info.CRC32C != sum {
		t.Errorf("head: %+v, %v", info, err)
	}
	if got, err := s.Get(ctx, up.Key, blob.Span{}, nil); err != nil || !bytes.Equal(got, data) {
		t.Errorf("get: %d bytes, %v", len(got), err)
	}

	up, err = s.StartMultipart(ctx, "uploads/t/b", 7, "")
	wantKind(t, err, success)
	wantStatus(t, presignPart(t, s, up, 1, last), last, http.StatusOK)
	for range 2 {
		wantKind(t, s.AbortMultipart(ctx, up), success)
	}
	wantStatus(t, presignPart(t, s, up, 1, last), last, http.StatusNotFound)
	_, err = s.CompleteMultipart(ctx, up, blob.CRC32C(last))
	wantKind(t, err, queue.KindNotFound)
	// A note that was copied from another store names such an upload.
	wantKind(t, s.AbortMultipart(ctx, blob.Multipart{Key: up.Key, ID: "foreign0", Size: 7}), success)
	wantNoUploads(t, client, bucket)
}

// startWithPart starts an upload, and stores its only part.
func (f *fixture) startWithPart(t *testing.T, data []byte) blob.Multipart {
	t.Helper()
	up, err := f.StartMultipart(t.Context(), "uploads/t/a", int64(len(data)), "")
	wantKind(t, err, success)
	wantKind(t, f.PutPart(t.Context(), up, 1, bytes.NewReader(data), announce(data)), success)
	if ops := f.faults.ops(); ops != "start parts part" {
		t.Fatalf("requests %q", ops)
	}
	f.faults.reset()
	return up
}

func TestStartIsInvalidWithoutThePermissionToListParts(t *testing.T) {
	f := newFixture(t)
	f.faults.on("parts", 1, s3Error(http.StatusForbidden, "AccessDenied"))
	for _, want := range []queue.Kind{queue.KindInvalid, success, success} {
		_, err := f.StartMultipart(t.Context(), "uploads/t/a", 1, "")
		wantKind(t, err, want)
	}
	if ops, want := f.faults.ops(), "start parts abort start parts start"; ops != want {
		t.Errorf("requests %q, want %q", ops, want)
	}
}

// editListing returns a fault that replaces the matches of pattern in a response.
func editListing(pattern, replacement string) fault {
	return changeBody(func(data []byte) io.Reader {
		return bytes.NewReader(regexp.MustCompile(pattern).ReplaceAll(data, []byte(replacement)))
	})
}

func TestCompletionUnderFaults(t *testing.T) {
	noSums := editListing(`<ChecksumCRC32C>.*</ChecksumCRC32C>`, "")
	compositeOnly := func(r *http.Request, send func() (*http.Response, error)) (*http.Response, error) {
		if r.Header.Get(checksumHeader) != "" {
			return s3Error(400, "BadDigest")(r, send)
		}
		return send()
	}
	conditional := changeRequest(func(r *http.Request) {
		if r.Header.Get("If-None-Match") != "*" || r.Header.Get("X-Amz-Checksum-Type") != "FULL_OBJECT" {
			t.Errorf("the completion has the headers %v", r.Header)
		}
	})
	overtaken := func(r *http.Request, send func() (*http.Response, error)) (*http.Response, error) {
		_, _ = lost(r, send)
		return s3Error(409, "ConditionalRequestConflict")(r, send)
	}
	type on map[string]fault
	cases := []struct {
		name     string
		on       on
		wrongSum bool
		want     queue.Kind
		stored   bool
		ops      string
	}{
		{name: "no fault", on: on{"complete": conditional}, want: success, stored: true, ops: "parts complete head"},
		{name: "listing fails", on: on{"parts": cutOff}, want: queue.KindUnavailable, ops: "parts parts parts"},
		{name: "listing denied", on: on{"parts": s3Error(403, "AccessDenied")}, want: queue.KindUnavailable, ops: "parts"},
		{name: "part of another size", on: on{"parts": editListing(`<Size>9<`, "<Size>8<")}, want: queue.KindCorrupt, ops: "parts head"},
		{name: "wrong checksum", wrongSum: true, want: queue.KindCorrupt, ops: "parts head"},
		{name: "wrong checksum, none listed", on: on{"parts": noSums}, wrongSum: true, want: queue.KindCorrupt, ops: "parts complete"},
		{name: "no checksums listed", on: on{"parts": noSums}, want: success, stored: true, ops: "parts complete head"},
		{name: "only composite checksums", on: on{"complete": compositeOnly}, want: success, stored: true, ops: "parts complete complete head"},
		{name: "responses lost", on: on{"complete": lost}, want: success, stored: true, ops: "parts complete complete complete head"},
		{
			name: "responses lost, and HeadObject fails", on: on{"complete": lost, "head": cutOff},
			want: queue.KindOutcomeUnknown, stored: true, ops: "parts complete complete complete head head head",
		},
		{name: "cut off", on: on{"complete": cutOff}, want: queue.KindOutcomeUnknown, ops: "parts complete complete complete head"},
		{
			name: "error after status 200", on: on{"complete": s3Error(200, "InternalError")},
			want: queue.KindOutcomeUnknown, ops: "parts complete complete complete head",
		},
		{name: "aborted meanwhile", on: on{"complete": s3Error(404, "NoSuchUpload")}, want: queue.KindNotFound, ops: "parts complete head"},
		{name: "conflict", on: on{"complete": s3Error(409, "ConditionalRequestConflict")}, want: queue.KindNotFound, ops: "parts complete head"},
		{name: "conflict of another kind", on: on{"complete": s3Error(409, "OperationAborted")}, want: queue.KindNotFound, ops: "parts complete head"},
		{name: "conflict after status 200", on: on{"complete": s3Error(200, "ConditionalRequestConflict")}, want: queue.KindNotFound, ops: "parts complete head"},
		{name: "conflict with a completion that succeeded", on: on{"complete": overtaken}, want: success, stored: true, ops: "parts complete head"},
		{name: "part replaced meanwhile", on: on{"complete": s3Error(400, "InvalidPart")}, want: queue.KindUnavailable, ops: "parts complete head"},
		{name: "stored, and HeadObject fails", on: on{"head": cutOff}, want: success, stored: true, ops: "parts complete head head head"},
	}
	data := []byte("123456789")
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			f := newFixture(t)
			up, sum := f.startWithPart(t, data), blob.CRC32C(data)
			for op, do := range c.on {
				f.faults.on(op, 0, do)
			}
			if c.wrongSum {
				sum++
			}
			_, err := f.CompleteMultipart(t.Context(), up, sum)
			wantKind(t, err, c.want)
			if got := f.faults.ops(); got != c.ops {
				t.Errorf("requests %q, want %q", got, c.ops)
			}
			f.faults.reset()
			if _, err := f.Head(t.Context(), up.Key); (err == nil) != c.stored {
				t.Errorf("head: %v", err)
			}
			if info, err := f.CompleteMultipart(t.Context(), up, blob.CRC32C(data)); err != nil || info.Size != up.Size {
				t.Errorf("retry: %+v, %v", info, err)
			}
		})
	}
}

func TestRepeatedCompletionChecksTheChecksum(t *testing.T) {
	f, data := newFixture(t), []byte("123456789")
	up := f.startWithPart(t, data)
	_, err := f.CompleteMultipart(t.Context(), up, blob.CRC32C(data))
	wantKind(t, err, success)
	_, err = f.CompleteMultipart(t.Context(), up, 1)
	wantKind(t, err, queue.KindCorrupt)
}

func TestCompletionDoesNotReplaceAnObject(t *testing.T) {
	f, data := newFixture(t), []byte("123456789")
	up := f.startWithPart(t, data)
	_, err := f.client.PutObject(t.Context(), &s3.PutObjectInput{Bucket: &f.bucket, Key: aws.String(up.Key), Body: strings.NewReader("other")})
	wantKind(t, err, success)
	_, err = f.CompleteMultipart(t.Context(), up, blob.CRC32C(data))
	wantKind(t, err, queue.KindExists)
}

func TestCompletionReadsAllPagesOfParts(t *testing.T) {
	f, data := newFixture(t), []byte("123456789")
	up := f.startWithPart(t, data)
	f.faults.on("parts", 1, respond(200,
		"<ListPartsResult><IsTruncated>true</IsTruncated><NextPartNumberMarker>0</NextPartNumberMarker></ListPartsResult>"))
	_, err := f.CompleteMultipart(t.Context(), up, blob.CRC32C(data))
	if ops := f.faults.ops(); err != nil || ops != "parts parts complete head" {
		t.Errorf("%v, with the requests %q", err, ops)
	}
}

// The upload sweep deletes an upload's note once the abort has succeeded.
func TestAbortReportsFailures(t *testing.T) {
	f := newFixture(t)
	up := f.startWithPart(t, []byte("x"))
	for kind, do := range map[queue.Kind]fault{
		queue.KindOutcomeUnknown: cutOff, queue.KindUnavailable: s3Error(403, "AccessDenied"), queue.KindInternal: s3Error(404, "NoSuchBucket"),
	} {
		f.faults.on("abort", 0, do)
		wantKind(t, f.AbortMultipart(t.Context(), up), kind)
	}
}

// Without an upload ID, these requests would write, read or delete the object itself.
func TestUploadWithoutIDSendsNoRequest(t *testing.T) {
	f, up := newFixture(t), blob.Multipart{Key: "uploads/t/a", Size: 1}
	wantKind(t, f.PutPart(t.Context(), up, 1, strings.NewReader("x"), blob.Expected{Size: 1}), queue.KindNotFound)
	_, err := f.CompleteMultipart(t.Context(), up, 0)
	wantKind(t, err, queue.KindNotFound)
	wantKind(t, f.AbortMultipart(t.Context(), up), success)
	if ops := f.faults.ops(); ops != "" {
		t.Errorf("requests %q", ops)
	}
}

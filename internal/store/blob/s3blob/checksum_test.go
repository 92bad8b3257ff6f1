package s3blob_test

import (
	"bytes"
	"net/http"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ignoringCRC returns a fixture whose S3 verifies Content-MD5, but neither verifies nor keeps a CRC32C.
func ignoringCRC(t *testing.T, fallback bool) *fixture {
	t.Helper()
	e, f := startFake(t), &faults{}
	e.fallback = fallback
	f.reset()
	for _, op := range []string{"put", "part", "complete"} {
		f.on(op, 0, ignoreHeader(checksumHeader))
	}
	bucket := newBucket(t, e)
	return &fixture{Store: newStore(t, e.client(f), bucket, e.options()), faults: f, client: e.client(nil), bucket: bucket}
}

func TestProbeAcceptsMD5OnlyWithFallbackChecksums(t *testing.T) {
	if err := s3blob.Probe(t.Context(), ignoringCRC(t, true).Store); err != nil {
		t.Errorf("with the fallback: %v", err)
	}
	if err := s3blob.Probe(t.Context(), ignoringCRC(t, false).Store); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("without the fallback: %v", err)
	}
}

func TestChecksumInMetadata(t *testing.T) {
	for name, size := range map[string]int64{"one request": 100, "multipart": s3blob.MinPartBytes + 1} {
		t.Run(name, func(t *testing.T) {
			f, data := ignoringCRC(t, true), randomBytes(size)
			want := blob.Expected{Size: size, CRC32C: blob.CRC32C(data), HasCRC32C: true}
			f.faults.on("part", 0, changeRequest(func(r *http.Request) {
				if r.Header.Get("Content-Md5") == "" {
					t.Error("a part has no Content-MD5")
				}
			}))
			if _, err := f.Put(t.Context(), "segments/a", bytes.NewReader(data), want); err != nil {
				t.Fatal(err)
			}
			f.faults.reset()
			if info, err := f.Head(t.Context(), "segments/a"); err != nil || info.CRC32C != want.CRC32C || f.faults.ops() != "head" {
				t.Errorf("head: %+v, %v, with the requests %q", info, err, f.faults.ops())
			}
			f.faults.on("get", 0, flip())
			if _, err := f.Get(t.Context(), "segments/a", blob.Span{}, nil); !queue.Is(err, queue.KindCorrupt) {
				t.Errorf("get of corrupted bytes: %v", err)
			}
		})
	}
}

func TestChecksumInMetadataOfUploadIsIgnored(t *testing.T) {
	f := ignoringCRC(t, true)
	if _, err := f.client.PutObject(t.Context(), &s3.PutObjectInput{
		Bucket: &f.bucket, Key: aws.String("uploads/t/a"), Body: strings.NewReader("body"),
		Metadata: map[string]string{"spillway-crc32c": sumOf([]byte("other"))},
	}, withoutChecksum); err != nil {
		t.Fatal(err)
	}
	if info, err := f.Head(t.Context(), "uploads/t/a"); err != nil || !info.UnknownCRC32C {
		t.Errorf("head: %+v, %v", info, err)
	}
}

func TestObjectWithoutChecksumIsNotReadToComputeOne(t *testing.T) {
	f := ignoringCRC(t, true)
	if _, err := f.Put(t.Context(), "uploads/t/a", strings.NewReader("body"), blob.Expected{Size: 4}); err != nil {
		t.Fatal(err)
	}
	f.faults.reset()
	if info, err := f.Head(t.Context(), "uploads/t/a"); err != nil || !info.UnknownCRC32C || f.faults.ops() != "head" {
		t.Errorf("head: %+v, %v, with the requests %q", info, err, f.faults.ops())
	}
	for span, ops := range map[blob.Span]string{{}: "get", {Pos: 1, Len: 2}: "head get"} {
		f.faults.reset()
		r, info, err := f.Open(t.Context(), "uploads/t/a", span)
		if err != nil || !info.UnknownCRC32C || f.faults.ops() != ops {
			t.Fatalf("open %v: %+v, %v, with the requests %q", span, info, err, f.faults.ops())
		}
		_ = r.Close()
	}
}

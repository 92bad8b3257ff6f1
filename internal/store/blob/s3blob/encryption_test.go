package s3blob_test

import (
	"bytes"
	"net/http"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
)

const (
	firstKey  = "arn:aws:kms:us-east-1:000000000000:key/first"
	secondKey = "arn:aws:kms:us-east-1:000000000000:key/second"
)

func TestWritesNameTheKeyOrNoEncryption(t *testing.T) {
	for name, key := range map[string]string{"with a key": firstKey, "without a key": ""} {
		t.Run(name, func(t *testing.T) {
			e := serve(t, fakes3.DemandKey(newStrictFake(), key))
			e.kmsKey = key
			everyKindOfWrite(t, e)
			presignedParts(t, e)
		})
	}
}

// everyKindOfWrite stores an object in each way but presigned parts.
func everyKindOfWrite(t *testing.T, e endpoint) {
	ctx, bucket := t.Context(), newBucket(t, e)
	s := newStore(t, e.client(nil), bucket, e.options())
	small, large := []byte("123456789"), randomBytes(s3blob.MinPartBytes+1)
	wantKind(t, s3blob.Probe(ctx, s), success)
	_, err := s.Create(ctx, blob.PrefixBatches, small)
	wantKind(t, err, success)
	for key, data := range map[string][]byte{"segments/small": small, "segments/large": large} {
		_, err = s.Put(ctx, key, bytes.NewReader(data), announce(data))
		wantKind(t, err, success)
	}
	wantKind(t, s.Overwrite(ctx, "files/overwritten", small), success)
	wantStatus(t, presignPut(t, s, "uploads/t/presigned", small), small, http.StatusOK)
}

func TestUploadInPartsSurvivesAChangeOfTheKey(t *testing.T) {
	store, data := newStrictFake(), []byte("123456789")
	before, after := serve(t, fakes3.DemandKey(store, firstKey)), serve(t, fakes3.DemandKey(store, secondKey))
	bucket := newBucket(t, before)
	up, err := newStore(t, before.client(nil), bucket, s3blob.Options{KMSKey: firstKey}).StartMultipart(t.Context(), "uploads/t/a", 9, "")
	wantKind(t, err, success)
	s := newStore(t, after.client(nil), bucket, s3blob.Options{KMSKey: secondKey})
	wantStatus(t, presignPart(t, s, up, 1, data), data, http.StatusOK)
	_, err = s.CompleteMultipart(t.Context(), up, blob.CRC32C(data))
	wantKind(t, err, success)
}

func TestDeniedWriteSaysHowToNameTheKey(t *testing.T) {
	e := serve(t, fakes3.DemandKey(newStrictFake(), firstKey))
	for _, key := range []string{"", secondKey} {
		_, err := newStore(t, e.client(nil), newBucket(t, e), s3blob.Options{KMSKey: key}).Create(t.Context(), blob.PrefixBatches, []byte("x"))
		if !queue.Is(err, queue.KindUnavailable) || !strings.Contains(err.Error(), "--kms-key") {
			t.Errorf("with the key %q: %v", key, err)
		}
	}
}

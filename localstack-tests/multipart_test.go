//go:build localstack

package localstack

import (
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/lambda"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	schedulertypes "github.com/aws/aws-sdk-go-v2/service/scheduler/types"

	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// multipartBytes is the size of an object that is uploaded in two parts.
const multipartBytes = s3blob.DefaultPartBytes + 1<<20

// failedMultipartForward checks that a forward that cannot copy a large body aborts the copy and keeps the message.
// The body is part of a batch, because a forward shares an object that is exactly one body.
func failedMultipartForward(t *testing.T, s *resourceEditor) {
	p, _, restore := s.behind(t, "Consume")
	defer restore()
	rejected := p.rejectParts("uploads/")
	s.topic(t, "videos-copy", object{}, object{})
	s.topic(t, "videos", object{}, object{"ordering": "key"})
	const trigger = "/v1/topics/videos/subscriptions/s/trigger"
	s.call(t, "PUT", trigger, object{"forward": object{"topic": "videos-copy"}}).into(t, &object{})
	body := noise(multipartBytes)
	encoder := batch.NewEncoder(batch.Options{})
	done[any](t)(nil, encoder.Add(&batch.Record{Body: []byte(body)}))
	file, err := encoder.Finish(nil, [batch.NonceSize]byte{})
	done[any](t)(nil, err)
	s.submitUpload(t, "videos", file, object{"format": "batch"})
	eventually(t, "the forward uploads a part", rejected.Load)
	if a := s.call(t, "DELETE", trigger, nil); a.status/100 != 2 {
		t.Fatalf("delete the trigger: %v", a)
	}
	var got []message
	eventually(t, "the message can be claimed again", func() bool {
		got = s.claim(t, "videos", object{})
		return len(got) > 0
	})
	if len(got) != 1 || !strings.Contains(string(s.download(t, got[0])), body) {
		t.Errorf("claimed %.300v, want the upload", got)
	}
	s.checkNoIncompleteUploads(t)
	s.deleteTopics(t, "videos", "videos-copy")
}

// failedMultipartCompaction checks that the compactor aborts the upload of a large merged object or Parquet file after
// an error, and reports the failure.
func failedMultipartCompaction(t *testing.T, s *resourceEditor) {
	s.schedule(t, "Compactor", "rate(5 minutes)", schedulertypes.ScheduleStateDisabled)
	defer s.schedule(t, "Compactor", "rate(5 minutes)", schedulertypes.ScheduleStateEnabled)
	p, f, restore := s.behind(t, "Compactor")
	defer restore()
	s.topic(t, "images", object{"files": "parquet", "scaling": object{"max_segments": 1}}, object{})
	body := make([]byte, 512<<10) // small enough to be merged
	for range multipartBytes / len(body) {
		_, _ = rand.Read(body) // never fails
		s.produce(t, "images", object{"body_base64": body})
	}
	for range queue.RollRefs { // only refs that have left the head are merged
		s.produce(t, "images", object{"body": "small"})
	}
	time.Sleep(mergeAge)

	// A failed merge prevents the export, so the second target size is too large for any merge.
	for _, c := range []struct {
		prefix string
		target int
	}{{"segments/", multipartBytes}, {"files/", 2 * multipartBytes}} {
		s.environ(t, "Compactor", "SPILLWAY_COMPACT", fmt.Sprint(f.Environment.Variables["SPILLWAY_COMPACT"], ",target=", c.target))
		rejected := p.rejectParts(c.prefix)
		out, err := s.lambda.Invoke(t.Context(), &lambda.InvokeInput{FunctionName: &f.FunctionName, Payload: []byte("{}")})
		done[any](t)(nil, err)
		if !rejected.Load() || out.FunctionError == nil || !strings.Contains(string(out.Payload), c.prefix) {
			t.Errorf("the compactor returned %s, want the error of a part under %s", out.Payload, c.prefix)
		}
		s.checkNoIncompleteUploads(t)
	}
	s.deleteTopics(t, "images")
}

// rejectParts fails the parts of multipart uploads under a prefix. The result becomes true with the first of them.
func (p *proxy) rejectParts(prefix string) *atomic.Bool {
	var rejected atomic.Bool
	p.set(func(_ int, r *http.Request) verdict {
		if !r.URL.Query().Has("partNumber") || !strings.Contains(r.URL.Path, "/"+prefix) {
			return verdict{}
		}
		_, _ = io.Copy(io.Discard, r.Body) // otherwise the client may see a reset instead of the response
		rejected.Store(true)
		return verdict{status: http.StatusServiceUnavailable, body: slowDown}
	})
	return &rejected
}

func (s *resourceEditor) checkNoIncompleteUploads(t *testing.T) {
	t.Helper()
	out, err := s.s3.ListMultipartUploads(t.Context(), &s3.ListMultipartUploadsInput{Bucket: &s.BucketName})
	done[any](t)(nil, err)
	for _, u := range out.Uploads {
		t.Errorf("the multipart upload of %s was not aborted", *u.Key)
	}
}

package backfill

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// largeJobs returns jobs of one key whose bodies must be uploaded. The body of job n has size+n bytes.
func largeJobs(count, size int) (messages []client.Message) {
	for n := range count {
		messages = append(messages, client.Message{Key: []byte("k"), Body: bytes.Repeat([]byte{byte(n)}, size+n)})
	}
	return messages
}

// senderThrough creates the backfill "jobs", and returns a sender whose concurrent requests go to intercept.
func (f *fixture) senderThrough(messages []client.Message, intercept roundTripFunc) *Sender {
	f.Helper()
	c, err := client.New(f.url, client.Options{Retry: client.RetryPolicy{Attempts: 1}, HTTPClient: &http.Client{Transport: intercept}})
	f.must(err)
	jobs := f.jobs(messages...)
	b, _, err := Create(f.Context(), c, "jobs", jobs, Options{})
	f.must(err)
	return b.NewSender(jobs, time.Minute)
}

func isUpload(r *http.Request) bool {
	return r.Method == http.MethodPut && strings.HasPrefix(r.URL.Path, "/v1/objects/")
}

// editReferences calls edit if r submits references.
func (f *fixture) editReferences(r *http.Request, edit func([]wire.ReferenceIn)) {
	if !strings.HasSuffix(r.URL.Path, "/references") {
		return
	}
	var request wire.ReferencesRequest
	f.must(json.NewDecoder(r.Body).Decode(&request))
	edit(request.References)
	body, err := json.Marshal(request)
	f.must(err)
	r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
}

// TestUploadsOverlapAndKeepTheOrder holds the first upload until the others that may run with it have ended.
func TestUploadsOverlapAndKeepTheOrder(t *testing.T) {
	const size = maxInlineBytes + 1
	withHeaders := largeJobs(5, size)
	for n := range withHeaders {
		withHeaders[n].Headers = map[string]string{"long": strings.Repeat(strconv.Itoa(n), 15_000)}
	}
	inline := slices.Repeat(largeJobs(1, maxInlineBytes), readAheadBytes/maxInlineBytes)
	for name, c := range map[string]struct {
		messages   []client.Message
		uploads    int32
		references []int
	}{
		"large jobs":           {largeJobs(18, size), maxUploads, []int{16, 2}},
		"with small ones":      {slices.Insert(largeJobs(5, size), 1, client.Message{Key: []byte("k")}), maxUploads, []int{1, 4}},
		"with long headers":    {withHeaders, maxUploads, []int{4, 1}},
		"too large for memory": {largeJobs(4, readAheadBytes/3+1), maxUploads, []int{2, 2}},
		"too many to hold all": {slices.Insert(largeJobs(3, size), 2, inline...), 2, []int{2, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			var ended atomic.Int32
			var references []int
			release, sent := make(chan struct{}), make(chan error, 1)
			sender := f.senderThrough(c.messages, func(r *http.Request) (*http.Response, error) {
				f.editReferences(r, func(list []wire.ReferenceIn) { references = append(references, len(list)) })
				if !isUpload(r) {
					return forward(r)
				}
				if r.ContentLength == int64(len(c.messages[0].Body)) {
					<-release
				} else if r.ContentLength > maxInlineBytes {
					defer ended.Add(1)
				}
				return forward(r)
			})
			go func() { sent <- sender.Run(t.Context()) }()
			wait.For(t, "the other uploads", func() bool { return ended.Load() >= c.uploads-1 })
			status, err := f.open("jobs").Status(t.Context())
			if others := ended.Load(); err != nil || others != c.uploads-1 || status.NotSent != uint64(len(c.messages)) {
				t.Errorf("got %d other uploads and %+v, %v; want %d, and no job before the first", others, status, err, c.uploads-1)
			}
			close(release)
			f.must(wait.Receive(t, "the end of the sender", sent))
			if !slices.Equal(references, c.references) {
				t.Errorf("got requests with %v references, want %v", references, c.references)
			}
			f.wantJobs("jobs", c.messages)
		})
	}
}

func TestNoJobPassesAFailedOne(t *testing.T) {
	const size = maxInlineBytes + 1
	for name, c := range map[string]struct {
		fault   func(*fixture, *http.Request) error
		notSent uint64
	}{
		"upload": {func(_ *fixture, r *http.Request) error {
			if isUpload(r) && r.ContentLength == size+2 {
				return errors.New("the connection was reset")
			}
			return nil
		}, 3},
		"reference": {func(f *fixture, r *http.Request) error {
			f.editReferences(r, func(list []wire.ReferenceIn) { *list[2].Size++ })
			return nil
		}, 5},
	} {
		t.Run(name, func(t *testing.T) {
			f, messages := newFixture(t), largeJobs(5, size)
			sender := f.senderThrough(messages, func(r *http.Request) (*http.Response, error) {
				if err := c.fault(f, r); err != nil {
					return nil, err
				}
				return forward(r)
			})
			if err := sender.Run(t.Context()); err == nil || errors.Is(err, context.Canceled) {
				t.Fatalf("got %v, want the fault", err)
			}
			if status, err := f.open("jobs").Status(t.Context()); err != nil || status.NotSent != c.notSent {
				t.Errorf("got %+v, %v; want %d jobs not sent", status, err, c.notSent)
			}
			f.must(f.open("jobs").NewSender(f.jobs(messages...), time.Minute).Run(t.Context()))
			f.wantJobs("jobs", messages)
		})
	}
}

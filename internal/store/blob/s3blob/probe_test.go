package s3blob_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// keysIn returns the keys of all objects in s, which must fit into one page.
func keysIn(t testing.TB, s blob.Store) []string {
	t.Helper()
	page, err := s.List(t.Context(), "", "", queue.MaxPageSize)
	if err != nil || page.More {
		t.Fatalf("list: %v, more: %t", err, page.More)
	}
	var keys []string
	for _, o := range page.Objects {
		keys = append(keys, o.Key)
	}
	return keys
}

func TestProbeRequests(t *testing.T) {
	f := newFixture(t)
	if err := s3blob.Probe(t.Context(), f.Store); err != nil {
		t.Fatal(err)
	}
	if got, want := f.faults.ops(), "put head put head put get put list list list delete head"; got != want {
		t.Errorf("requests: %s; want %s", got, want)
	}
}

func TestConcurrentProbes(t *testing.T) { concurrentProbes(t, startFake(t)) }

func concurrentProbes(t *testing.T, e endpoint) {
	s := newStore(t, e.client(nil), newBucket(t, e), e.options())
	errs := make([]error, 8)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() { errs[i] = s3blob.Probe(t.Context(), s) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	if left := keysIn(t, s); len(left) > 0 {
		t.Errorf("the probes left %q", left)
	}
}

// changeRequest returns a fault that modifies the request, as if the store ignored a part of it.
func changeRequest(change func(r *http.Request)) fault {
	return func(r *http.Request, send func() (*http.Response, error)) (*http.Response, error) {
		change(r)
		return send()
	}
}

func ignoreHeader(name string) fault {
	return changeRequest(func(r *http.Request) { r.Header.Del(name) })
}

func ignoreParameter(name string) fault {
	return changeRequest(func(r *http.Request) {
		query := r.URL.Query()
		query.Del(name)
		r.URL.RawQuery = query.Encode()
	})
}

// changeHeaders returns a fault that modifies the headers of the response.
func changeHeaders(change func(h http.Header)) fault {
	return func(_ *http.Request, send func() (*http.Response, error)) (*http.Response, error) {
		resp, err := send()
		if err == nil {
			change(resp.Header)
		}
		return resp, err
	}
}

// swapKeys makes a listing return the second object of a probe in place of the first.
func swapKeys() fault {
	return changeBody(func(data []byte) io.Reader {
		return strings.NewReader(strings.NewReplacer("-1</Key>", "-2</Key>", "-2</Key>", "-1</Key>").Replace(string(data)))
	})
}

func TestProbeNamesTheMissingFeature(t *testing.T) {
	for name, c := range map[string]struct {
		op    string
		fault fault
		want  string
	}{
		"conditions ignored":        {"put", ignoreHeader("If-None-Match"), "ignores conditional writes"},
		"conditions rejected (501)": {"put", s3Error(http.StatusNotImplemented, "NotImplemented"), "does not implement"},
		"writes not visible":        {"head", respond(http.StatusNotFound, ""), "right after it was written"},
		"checksums not verified": {"put", changeRequest(func(r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			r.Body = io.NopCloser(bytes.NewReader(body))
			r.Header.Set(checksumHeader, sumOf(body))
		}), "accepts an object with a wrong checksum"},
		"checksums not returned": {"head", changeHeaders(func(h http.Header) { h.Del(checksumHeader) }), "does not return the CRC32C"},
		"other checksum returned": {
			"head", changeHeaders(func(h http.Header) { h.Set(checksumHeader, sumOf(nil)) }), "does not return the CRC32C",
		},
		"ranges ignored":      {"get", ignoreHeader("Range"), "does not support ranged reads"},
		"listing unordered":   {"list", swapKeys(), "in key order"},
		"list start ignored":  {"list", ignoreParameter("start-after"), "in key order"},
		"list limit ignored":  {"list", ignoreParameter("max-keys"), "in key order"},
		"listing out of date": {"list", respond(http.StatusOK, "<ListBucketResult/>"), "does not list new objects"},
		"deletes ignored":     {"delete", respond(http.StatusOK, "<DeleteResult/>"), "after it was deleted"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.faults.on(c.op, 0, c.fault)
			err := s3blob.Probe(t.Context(), f.Store)
			if !queue.Is(err, queue.KindInvalid) {
				t.Fatalf("got %v, want an Invalid error", err)
			}
			for _, want := range []string{f.bucket, c.want, "use another store"} {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("%q does not contain %q", err, want)
				}
			}
			f.faults.reset()
			if left := keysIn(t, f); len(left) > 0 && c.op != "delete" {
				t.Errorf("the probe left %q", left)
			}
		})
	}
}

// A store that fails a request must not be mistaken for one that lacks a feature, or for one that has it.
func TestProbeReportsFailedRequests(t *testing.T) {
	for _, c := range []struct {
		fault fault
		kind  queue.Kind
	}{
		{down, queue.KindUnavailable},
		{cutOff, queue.KindUnavailable},
		{s3Error(http.StatusForbidden, "AccessDenied"), queue.KindDenied},
	} {
		for op, requests := range map[string]int{"put": 4, "head": 1, "get": 1, "list": 3, "delete": 1} {
			for healthy := range requests {
				f, seen := newFixture(t), 0
				f.faults.on(op, 0, func(r *http.Request, send func() (*http.Response, error)) (*http.Response, error) {
					seen++
					if seen <= healthy {
						return send()
					}
					return c.fault(r, send)
				})
				if err := s3blob.Probe(t.Context(), f.Store); !queue.Is(err, c.kind) || !strings.Contains(err.Error(), f.bucket) {
					t.Errorf("%s %d fails: got %v, want kind %s", op, healthy+1, err, c.kind)
				}
			}
		}
	}
}

func TestProbeOfMissingBucket(t *testing.T) {
	s := newStore(t, startFake(t).client(nil), "missing", s3blob.Options{})
	if err := s3blob.Probe(t.Context(), s); !queue.Is(err, queue.KindNotFound) || !strings.Contains(err.Error(), "create it") {
		t.Errorf("got %v", err)
	}
}

func TestCanceledProbeCleansUp(t *testing.T) {
	f := newFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	f.faults.on("list", 1, changeRequest(func(*http.Request) { cancel() }))
	if err := s3blob.Probe(ctx, f.Store); !queue.Is(err, queue.KindCanceled) {
		t.Errorf("got %v", err)
	}
	if left := keysIn(t, f); len(left) > 0 {
		t.Errorf("the probe left %q", left)
	}
}

func TestProbeDeletesOnlyAbandonedObjects(t *testing.T) {
	f := newFixture(t)
	batch, err := f.Create(t.Context(), blob.PrefixBatches, []byte("x"))
	if err != nil {
		t.Fatal(err)
	}
	// A process that dies before its delete leaves the same objects.
	f.faults.on("delete", 0, down)
	if err := s3blob.Probe(t.Context(), f.Store); err == nil {
		t.Fatal("the probe succeeded without a delete")
	}
	f.faults.reset()
	left := keysIn(t, f)
	if len(left) != 3 || !strings.HasPrefix(left[1], blob.PrefixProbes) || !strings.HasPrefix(left[2], blob.PrefixProbes) {
		t.Fatalf("the bucket holds %q", left)
	}
	if err := s3blob.Probe(t.Context(), f.Store); err != nil || !slices.Equal(keysIn(t, f), left) {
		t.Fatalf("a probe that may still be running lost its objects: %v", err)
	}
	f.faults.on("list", 0, changeBody(func(data []byte) io.Reader {
		return bytes.NewReader(regexp.MustCompile(`<LastModified>\d{4}`).ReplaceAll(data, []byte("<LastModified>2001")))
	}))
	if err := s3blob.Probe(t.Context(), f.Store); err != nil || !slices.Equal(keysIn(t, f), []string{batch}) {
		t.Errorf("got %v, and the bucket holds %q", err, keysIn(t, f))
	}
}

package backfill

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// fixture is a server with a client whose requests are not disturbed.
type fixture struct {
	*testing.T
	url    string
	client *client.Client
}

func newFixture(t *testing.T) *fixture {
	server := spillwaytest.StartInTestMode(t)
	return &fixture{T: t, url: server.URL, client: server.Client}
}

// must stops the test if the last of a call's results is an error.
func (f *fixture) must(results ...any) {
	f.Helper()
	if err, _ := results[len(results)-1].(error); err != nil {
		f.Fatal(err)
	}
}

// sampleJobs has keys, headers, a duplicate and bodies that must be uploaded.
func sampleJobs(t *testing.T) []client.Message {
	return []client.Message{
		{Body: []byte("first")},
		{Body: []byte("twice")},
		{Body: []byte("twice")},
		{Key: []byte("a"), Body: []byte("a1"), Headers: map[string]string{"color": "red"}},
		{Key: []byte("a"), Body: seed.Bytes(t, maxInlineBytes+1), Headers: map[string]string{"size": "large"}},
		{Key: []byte("a"), Body: bytes.Repeat([]byte("2"), maxInlineBytes+1)},
		{Key: []byte("a"), Body: []byte("a3")},
		{Key: []byte("b")},
		{Body: []byte("last")},
	}
}

func (f *fixture) jobs(messages ...client.Message) *Jobs {
	f.Helper()
	jobs := NewJobs()
	f.Cleanup(jobs.Close)
	for _, m := range messages {
		f.must(jobs.Add(m))
	}
	return jobs
}

// send does what a run of the command does until the topic is sealed, in requests of two jobs.
func send(ctx context.Context, c *client.Client, name string, jobs *Jobs, o Options) error {
	o.Segments = 2
	b, _, err := Create(ctx, c, name, jobs, o)
	if err != nil {
		return err
	}
	sender := b.NewSender(jobs, time.Minute)
	sender.jobsPerRequest = 2
	return sender.Run(ctx)
}

func (f *fixture) open(name string) *Backfill {
	f.Helper()
	b, err := Open(f.Context(), f.client, name)
	f.must(err)
	return b
}

func (f *fixture) waitForEnd(name string) (status *Status) {
	f.Helper()
	wait.For(f, "the end of "+name, func() bool {
		var err error
		status, err = f.open(name).Status(f.Context())
		f.must(err)
		return status.HasEnded()
	})
	return status
}

func describe(key, body []byte, headers map[string]string) string {
	return fmt.Sprintf("key %q, headers %v, body %.8q %.4x", key, headers, body, sha256.Sum256(body))
}

// wantJobs verifies that the topic is sealed and has exactly these jobs, those with a key in order.
func (f *fixture) wantJobs(name string, jobs []client.Message) {
	f.Helper()
	got, want := make(map[string][]string), make(map[string][]string)
	for m, err := range readTopic(f.Context(), f.client, name) {
		f.must(err)
		body, err := m.Bytes(f.Context())
		f.must(err)
		got[string(m.Key)] = append(got[string(m.Key)], describe(m.Key, body, m.Headers()))
	}
	for _, m := range jobs {
		want[string(m.Key)] = append(want[string(m.Key)], describe(m.Key, m.Body, m.Headers))
	}
	slices.Sort(got[""])
	slices.Sort(want[""])
	if fmt.Sprint(got) != fmt.Sprint(want) {
		f.Fatalf("topic %s has\n%.2000s\nwant\n%.2000s", name, fmt.Sprint(got), fmt.Sprint(want))
	}
	if !f.open(name).IsSealed() {
		f.Fatalf("topic %s is not sealed", name)
	}
}

func (f *fixture) topicNames(prefix string) (names []string) {
	f.Helper()
	for entry, err := range f.client.ListTopics(f.Context(), prefix) {
		f.must(err)
		names = append(names, entry.Name)
	}
	return names
}

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// clientThrough returns a client without retries that passes each request, numbered from 0, to intercept. Requests take turns.
func (f *fixture) clientThrough(intercept func(number int, r *http.Request) (*http.Response, error)) *client.Client {
	f.Helper()
	var mu sync.Mutex // held during intercept; guards requests
	requests := 0
	c, err := client.New(f.url, client.Options{
		Retry: client.RetryPolicy{Attempts: 1},
		HTTPClient: &http.Client{Transport: roundTripFunc(func(r *http.Request) (*http.Response, error) {
			mu.Lock()
			defer mu.Unlock()
			requests++
			return intercept(requests-1, r)
		})},
	})
	f.must(err)
	f.Cleanup(c.Close)
	return c
}

func forward(r *http.Request) (*http.Response, error) { return http.DefaultTransport.RoundTrip(r) }

var errKilled = errors.New("the process was killed")

// killedAt runs operation in a process that is killed in the request with that number. It returns a function that delivers
// that request to the server, or nil if the operation has needed fewer requests.
func (f *fixture) killedAt(step int, operation func(context.Context, *client.Client) error) (deliver func()) {
	f.Helper()
	ctx, kill := context.WithCancel(f.Context())
	defer kill()
	err := operation(ctx, f.clientThrough(func(number int, r *http.Request) (*http.Response, error) {
		if number < step {
			return forward(r)
		}
		if number == step {
			deliver = f.capture(r)
		}
		kill()
		return nil, errKilled
	}))
	if deliver == nil {
		f.must(err)
	}
	return deliver
}

func (f *fixture) capture(r *http.Request) (deliver func()) {
	late := r.Clone(f.Context())
	if r.Body != nil {
		body, err := io.ReadAll(r.Body)
		f.must(err)
		late.Body = io.NopCloser(bytes.NewReader(body))
	}
	return func() {
		response, err := forward(late)
		f.must(err)
		f.must(response.Body.Close())
	}
}

// eachKill calls scenario for each request of an operation, once with that request lost and once with only its response
// lost. The scenario calls interrupt with the operation, and then recovers.
func (f *fixture) eachKill(scenario func(name string, interrupt func(func(context.Context, *client.Client) error))) {
	f.Helper()
	for step, completed := 0, false; !completed; step++ {
		for _, applied := range []bool{false, true} {
			scenario(fmt.Sprintf("step%d-%t", step, applied), func(operation func(context.Context, *client.Client) error) {
				deliver := f.killedAt(step, operation)
				completed = deliver == nil
				if applied && !completed {
					deliver()
				}
			})
		}
	}
}

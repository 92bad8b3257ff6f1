package backfill

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/sizelimit"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestSendResumesAfterAKillInEachRequest(t *testing.T) {
	f, messages := newFixture(t), sampleJobs(t)
	jobs := f.jobs(messages...)
	f.eachKill(func(name string, interrupt func(func(context.Context, *client.Client) error)) {
		run := func(ctx context.Context, c *client.Client) error { return send(ctx, c, name, jobs, Options{}) }
		interrupt(run)
		f.splitIfOpen(name)
		f.must(run(t.Context(), f.client))
		f.wantJobs(name, messages)
	})
}

func (f *fixture) splitIfOpen(name string) {
	f.Helper()
	if b, err := Open(f.Context(), f.client, name); err != nil || b.IsSealed() {
		return
	}
	for segment, err := range f.client.OpenSegments(f.Context(), name) {
		f.must(err)
		f.must(f.client.Split(f.Context(), name, segment.ID, client.SplitOptions{Into: 2}))
		return
	}
}

// TestLateRequestOfAKilledRunAddsNothing delivers the last request of a killed run when the next run is about to repeat it.
func TestLateRequestOfAKilledRunAddsNothing(t *testing.T) {
	f, messages := newFixture(t), sampleJobs(t)
	jobs := f.jobs(messages...)
	for step := 0; ; step++ {
		name := "step" + strconv.Itoa(step)
		deliver := f.killedAt(step, func(ctx context.Context, c *client.Client) error { return send(ctx, c, name, jobs, Options{}) })
		if deliver == nil {
			return
		}
		second := f.clientThrough(func(_ int, r *http.Request) (*http.Response, error) {
			if r.Method != http.MethodGet && deliver != nil {
				deliver()
				deliver = nil
			}
			return forward(r)
		})
		f.must(send(t.Context(), second, name, jobs, Options{}))
		f.wantJobs(name, messages)
	}
}

// TestTwoCopiesSendEachJobOnce lets a second copy run before each request of the first: to its end, or until it has sent
// some jobs.
func TestTwoCopiesSendEachJobOnce(t *testing.T) {
	f, messages := newFixture(t), sampleJobs(t)
	jobs := f.jobs(messages...)
	for step, overtaken := 0, true; overtaken; step++ {
		for _, completes := range []bool{false, true} {
			name := fmt.Sprintf("step%d-%t", step, completes)
			overtaken = false
			first := f.clientThrough(func(number int, r *http.Request) (*http.Response, error) {
				if number == step {
					overtaken = true
					f.sendSome(name, jobs, completes)
				}
				return forward(r)
			})
			f.must(send(t.Context(), first, name, jobs, Options{}))
			f.wantJobs(name, messages)
		}
	}
}

// sendSome runs a copy of the command, and unless it completes, kills it after its first batch.
func (f *fixture) sendSome(name string, jobs *Jobs, completes bool) {
	ctx, kill := context.WithCancel(f.Context())
	defer kill()
	err := send(ctx, f.clientThrough(func(_ int, r *http.Request) (*http.Response, error) {
		if !completes && r.Method == http.MethodPost && strings.HasSuffix(r.URL.Path, "/messages") {
			defer kill()
		}
		return forward(r)
	}), name, jobs, Options{})
	if ctx.Err() == nil {
		f.must(err)
	}
}

func TestSendResumesAWeekLaterDespiteTheServersDefaults(t *testing.T) {
	stores := teststore.New(t, teststore.Options{Running: true})
	start := func() *fixture {
		sys := system.New(system.Deps{
			Meta: stores.Meta, Blob: stores.Blob, IDs: stores.IDs, Clock: stores.Now, Retention: topics.Retention{Age: time.Hour}, MaxBacklogBytes: 1,
		})
		server := httptest.NewServer(rest.New(sys, rest.Deps{}))
		t.Cleanup(server.Close)
		f := &fixture{T: t, url: server.URL}
		f.client = f.clientThrough(func(_ int, r *http.Request) (*http.Response, error) { return forward(r) })
		return f
	}
	messages := sampleJobs(t)[:4]
	f := start()
	f.sendSome("jobs", f.jobs(messages...), false)
	stores.Advance(8 * 24 * time.Hour)
	f = start()
	if status, err := f.open("jobs").Status(t.Context()); err != nil || status.Waiting != 2 || status.NotSent != 2 || status.State != wire.JobQueueSending {
		t.Fatalf("got %+v, %v; want 2 jobs waiting and 2 not sent", status, err)
	}
	f.must(send(t.Context(), f.client, "jobs", f.jobs(messages...), Options{}))
	f.wantJobs("jobs", messages)
	for _, name := range f.topicNames("jobs") {
		if topic, err := f.client.GetTopic(t.Context(), name); err != nil || !topic.Unbounded || topic.Config.MaxBacklogBytes != nil {
			t.Errorf("got %+v, %v; want a topic without a retention or backlog limit", topic, err)
		}
	}
}

func numberedJobs(count int) (messages []client.Message) {
	for i := range count {
		messages = append(messages, client.Message{Body: fmt.Appendf(nil, "job %d", i)})
	}
	return messages
}

func TestJobsWithoutKeysSpreadOverTheSegments(t *testing.T) {
	f := newFixture(t)
	const jobsPerSegment = 10_000
	jobs := f.jobs(numberedJobs(3 * jobsPerSegment)...)
	b, _, err := Create(t.Context(), f.client, "jobs", jobs, Options{})
	f.must(err)
	f.must(b.NewSender(jobs, time.Minute).Run(t.Context()))
	segments, err := listSegments(t.Context(), f.client, "jobs")
	f.must(err)
	for _, segment := range segments {
		if segment.NextOffset != jobsPerSegment {
			t.Errorf("one of %d segments has %d jobs, want %d", len(segments), segment.NextOffset, jobsPerSegment)
		}
	}
}

func TestSendAdaptsToTheSizeLimitOfAProxy(t *testing.T) {
	f, messages := newFixture(t), numberedJobs(1000)
	proxy := sizelimit.Start(t, f.url, 4096, sizelimit.BeforeBody)
	c, err := client.New(proxy.URL, client.Options{})
	f.must(err)
	defer c.Close()
	jobs := f.jobs(messages...)
	b, _, err := Create(t.Context(), c, "jobs", jobs, Options{})
	f.must(err)
	f.must(b.NewSender(jobs, time.Minute).Run(t.Context()))
	f.wantJobs("jobs", messages)
	if proxy.Refused() == 0 {
		t.Error("the proxy has refused no request")
	}
}

func wantConflict(t *testing.T, err error, text string) {
	t.Helper()
	if exit.CodeOf(err) != exit.Conflict || queue.Retryable(err) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want a permanent conflict with %q", err, text)
	}
}

func TestChangedJobsAreRefused(t *testing.T) {
	f := newFixture(t)
	a, b, c := client.Message{Body: []byte("a")}, client.Message{Body: []byte("b")}, client.Message{Body: []byte("c")}
	f.sendSome("jobs", f.jobs(a, b, c), false)
	for name, changed := range map[string][]client.Message{
		"appended":    {a, b, c, c},
		"shortened":   {a, b},
		"reordered":   {a, c, b},
		"body":        {a, b, a},
		"key":         {a, b, {Key: []byte("k"), Body: c.Body}},
		"header":      {a, b, {Headers: map[string]string{"h": "v"}, Body: c.Body}},
		"body as key": {a, b, {Key: c.Body}},
	} {
		t.Run(name, func(t *testing.T) {
			wantConflict(t, send(t.Context(), f.client, "jobs", f.jobs(changed...), Options{}), "the jobs have changed")
		})
	}
	f.must(send(t.Context(), f.client, "jobs", f.jobs(a, b, c), Options{}))
	f.wantJobs("jobs", []client.Message{a, b, c})
}

func TestOtherProducersCannotDisplaceJobs(t *testing.T) {
	f := newFixture(t)
	jobs, stray := f.jobs(numberedJobs(3)...), []client.Message{{Body: []byte("stray")}}
	f.sendSome("begun", jobs, false)
	if _, err := f.client.Produce(t.Context(), "begun", stray, client.Guard{}); !errors.Is(err, client.ErrFenced) {
		t.Errorf("got %v, want ErrFenced", err)
	}
	f.must(Create(t.Context(), f.client, "created", jobs, Options{}))
	f.must(f.client.Produce(t.Context(), "created", stray, client.Guard{}))
	wantConflict(t, send(t.Context(), f.client, "created", jobs, Options{}), "another producer has sent")
}

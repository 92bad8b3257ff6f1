package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// The features of a job queue on a server and on Lambda.
const (
	serverFeatures = "results,jobs,cancel-poll"
	lambdaFeatures = "results,jobs"
)

// fakeJobs is the part of fakeServer that serves a job queue.
type fakeJobs struct {
	features  string
	cancelled map[queue.Offset]bool
	progress  map[queue.Offset]string
	// requests describes each extend request of a job queue, such as "1s check 2" or "15s extend 2 progress 1".
	requests []string
	began    time.Time
}

func newJobFake(t *testing.T, features string, jobs int) *fakeServer {
	s := newFake(t)
	s.fill(jobs)
	s.jobs = fakeJobs{features: features, cancelled: map[queue.Offset]bool{}, progress: map[queue.Offset]string{}, began: time.Now()}
	s.refuseResult = func(o queue.Offset) queue.Code {
		return map[bool]queue.Code{true: queue.CodeJobCancelled}[s.jobs.cancelled[o]]
	}
	return s
}

func (s *fakeServer) cancelJob(o queue.Offset) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.jobs.cancelled[o] = true
}

//checks:realtime only tests in a synctest bubble have job queues
func (s *fakeServer) extendJobs(w http.ResponseWriter, in *wire.ExtendRequest) {
	text := time.Since(s.jobs.began).Round(100 * time.Millisecond).String()
	switch {
	case in.Check:
		text += fmt.Sprint(" check ", len(in.Receipts))
	case in.VisibilityTimeout != nil:
		text += fmt.Sprint(" extend ", len(in.Receipts))
	}
	if len(in.Progress) > 0 {
		text += fmt.Sprint(" progress ", len(in.Progress))
	}
	s.jobs.requests = append(s.jobs.requests, text)
	var response wire.ReceiptsAnswer
	for _, receipt := range in.Receipts {
		cancelled := false
		result := s.each(receipt, func(o queue.Offset, c *fakeClaim) {
			cancelled = cancelled || s.jobs.cancelled[o]
			if in.VisibilityTimeout != nil {
				c.until = time.Now().Add(time.Duration(*in.VisibilityTimeout * float64(time.Second)))
			}
			if i := slices.IndexFunc(in.Progress, func(p wire.JobProgress) bool { return p.Receipt == receipt }); i >= 0 {
				s.jobs.progress[o] = string(in.Progress[i].Value)
			}
		})
		result.Cancelled = cancelled
		response.Results = append(response.Results, result)
	}
	writeFake(w, 200, response)
}

// storeLastProgress stores the progress in the body of an ack.
func (s *fakeServer) storeLastProgress(body []byte) {
	var in wire.ReceiptsRequest
	_ = json.Unmarshal(body, &in) // the ack reports that
	for _, p := range in.Progress {
		s.each(p.Receipt, func(o queue.Offset, _ *fakeClaim) { s.jobs.progress[o] = string(p.Value) })
	}
}

func wantRequests(t *testing.T, s *fakeServer, want ...string) {
	t.Helper()
	if !slices.Equal(s.jobs.requests, want) {
		t.Errorf("got the extend requests %q, want %q", s.jobs.requests, want)
	}
}

func sleeps(d time.Duration) Handler {
	return func(context.Context, *Received) error {
		time.Sleep(d)
		return nil
	}
}

func TestWorkerAsksForCancelsOncePerSecond(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		features string
		takes    time.Duration
		want     []string
	}{
		"long jobs":    {serverFeatures, 3500 * time.Millisecond, []string{"1s check 8", "2s check 8", "3s check 8"}},
		"short jobs":   {serverFeatures, 900 * time.Millisecond, nil},
		"Lambda":       {lambdaFeatures, 10 * time.Second, nil},
		"no job queue": {"results", 10 * time.Second, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newJobFake(t, row.features, 8)
				consume(t, s, ConsumerOptions{Limit: 8}, sleeps(row.takes)).finish()
				time.Sleep(time.Minute)
				wantRequests(t, s, row.want...)
				if s.count("extend") != len(row.want) {
					t.Errorf("got %d extend requests, want %d", s.count("extend"), len(row.want))
				}
			})
		})
	}
}

func TestCancelledHandlerIsToldAndKeepsItsClaim(t *testing.T) {
	t.Parallel()
	for features, limit := range map[string]time.Duration{serverFeatures: 2 * time.Second, lambdaFeatures: 15 * time.Second} {
		for outcome, returned := range map[string]error{"result": nil, "failure": errLost, "dead letter": DeadLetter(errLost)} {
			t.Run(features+" "+outcome, func(t *testing.T) {
				t.Parallel()
				faketime.Test(t, func(t *testing.T) {
					s := newJobFake(t, features, 2)
					outcomes := make([]error, 2)
					o := ConsumerOptions{Limit: 2, OnResult: func(m *Received, err error) { outcomes[m.ID.Offset] = err }}
					r := consume(t, s, o, Returning(func(ctx context.Context, m *Received) (string, error) {
						if m.ID.Offset == 1 { // its receipt could be coalesced with the first
							time.Sleep(5 * s.visibility)
							return "done", ctx.Err()
						}
						time.Sleep(2100 * time.Millisecond)
						s.cancelJob(0)
						began := time.Now()
						<-ctx.Done()
						if cause := context.Cause(ctx); !errors.Is(cause, ErrJobCancelled) || !m.Cancelled() || time.Since(began) > limit {
							t.Errorf("the context ended after %v with %v", time.Since(began), cause)
						}
						time.Sleep(3 * s.visibility)
						return strings.Repeat("x", maxInlineResultBytes+1), returned
					}))
					r.finish()
					if !s.done[0] || s.claimed[0].attempt != 1 || !slices.Equal(s.results, []string{"done"}) || len(s.releases)+len(s.objects) > 0 {
						t.Errorf("got the results %.20q, the releases %+v and %d uploads", s.results, s.releases, len(s.objects))
					}
					if len(r.errors()) > 0 || !errors.Is(outcomes[0], ErrJobCancelled) || outcomes[1] != nil {
						t.Errorf("got the errors %v and the outcomes %v", r.errors(), outcomes)
					}
				})
			})
		}
	}
}

func TestCancelledJobDoesNotStart(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newJobFake(t, serverFeatures, 3)
		var ran []queue.Offset
		r := consume(t, s, ConsumerOptions{Parallelism: 1, Prefetch: 2, Limit: 3}, func(_ context.Context, m *Received) error {
			ran = append(ran, m.ID.Offset)
			s.cancelJob(1)
			time.Sleep(3 * time.Second)
			return nil
		})
		r.until("three acks", func(s *fakeServer) bool { return len(s.done) == 3 })
		if err := r.stop(); err != nil || !slices.Equal(ran, []queue.Offset{0, 2}) || len(r.errors()) > 0 {
			t.Errorf("the jobs %v ran, with the errors %v and %v", ran, r.errors(), err)
		}
	})
}

func TestRefusalOfACancelledJobsResultIsQuiet(t *testing.T) {
	t.Parallel()
	for name, body := range resultSizes() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newJobFake(t, lambdaFeatures, 1)
				s.cancelJob(0)
				var outcome error
				r := consume(t, s, ConsumerOptions{Limit: 1, OnResult: func(_ *Received, err error) { outcome = err }}, returns(body))
				r.finish()
				// A refused ack has ended the claim, and a refused upload has not.
				if len(s.acks) != 1 || len(s.releases)+len(s.results)+len(r.errors()) > 0 || !errors.Is(outcome, ErrJobCancelled) {
					t.Errorf("got the acks %v, the releases %+v, the errors %v and the outcome %v", s.acks, s.releases, r.errors(), outcome)
				}
			})
		})
	}
}

func TestCancelOfAnotherJobIsAnOrdinaryFailure(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newJobFake(t, serverFeatures, 1)
		consume(t, s, ConsumerOptions{Limit: 1}, func(context.Context, *Received) error { return jobCancelled(opGetResult) }).finish()
		if s.done[0] || len(s.releases) != 1 {
			t.Errorf("acknowledged: %v, with the releases %+v", s.done[0], s.releases)
		}
	})
}

func TestProgressHasABoundedRate(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		features string
		takes    time.Duration
		want     []string
	}{
		"server": {serverFeatures, 3500 * time.Millisecond, []string{"0s progress 1", "1s progress 3", "2s progress 3", "3s progress 3"}},
		"Lambda": {lambdaFeatures, 17 * time.Second, []string{"0s progress 1", "5s progress 3", "10s progress 3", "15s progress 3"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newJobFake(t, row.features, 3)
				s.visibility = time.Hour
				consume(t, s, ConsumerOptions{Limit: 3}, func(_ context.Context, m *Received) (err error) {
					time.Sleep(time.Duration(m.ID.Offset) * time.Millisecond)
					for began := time.Now(); err == nil && time.Since(began) < row.takes; time.Sleep(7 * time.Millisecond) {
						err = m.Progress(time.Since(began).Round(time.Second).Seconds())
					}
					return err
				}).finish()
				wantRequests(t, s, row.want...)
				if last := fmt.Sprint(int(row.takes.Seconds())); s.jobs.progress[2] != last {
					t.Errorf("got the progress %v, want %s", s.jobs.progress, last)
				}
			})
		})
	}
}

func TestProgressRidesOnAnExtension(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newJobFake(t, lambdaFeatures, 1)
		consume(t, s, ConsumerOptions{Limit: 1}, func(_ context.Context, m *Received) error {
			time.Sleep(12 * time.Second)
			first := m.Progress(1)
			time.Sleep(time.Second)
			second := m.Progress("<2>")
			time.Sleep(10 * time.Second)
			return errors.Join(first, second)
		}).finish()
		wantRequests(t, s, "12s progress 1", "15s extend 1 progress 1")
		if got := s.jobs.progress[0]; got != `"<2>"` {
			t.Errorf("got the progress %s", got)
		}
	})
}

func TestUnsentProgressIsStoredWithAnyOutcome(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		result error
		stop   bool
		want   string
	}{
		"ack":          {want: "2"},
		"failure":      {result: errLost, want: "2"},
		"postponement": {result: Postpone(time.Hour), want: "2"},
		"stop":         {stop: true, want: "2"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newJobFake(t, lambdaFeatures, 1)
				s.faults = func(verb string, n int) fault { return fault{lostBefore: verb == "extend" && n == 1} }
				r := consume(t, s, ConsumerOptions{Limit: 1}, func(_ context.Context, m *Received) error {
					for i := range 2 {
						if err := m.Progress(i + 1); err != nil {
							t.Error(err)
						}
						time.Sleep(time.Second)
					}
					return row.result
				})
				if row.stop {
					time.Sleep(1500 * time.Millisecond)
					r.cancel()
				}
				r.finish()
				if got := s.jobs.progress[0]; got != row.want {
					t.Errorf("got the progress %s, want %s; requests: %q", got, row.want, s.jobs.requests)
				}
			})
		})
	}
}

func TestLastProgressTravelsWithTheAck(t *testing.T) {
	t.Parallel()
	for name, result := range map[string]any{"without a result": nil, "with a result": "done"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newJobFake(t, serverFeatures, 1)
				s.faults = func(verb string, _ int) fault {
					return map[string]fault{"extend": {delay: 500 * time.Millisecond}}[verb]
				}
				consume(t, s, ConsumerOptions{Limit: 1}, Returning(func(_ context.Context, m *Received) (any, error) {
					first := m.Progress(10)
					time.Sleep(time.Millisecond)
					return result, errors.Join(first, m.Progress("<100>"))
				})).finish()
				wantRequests(t, s, "500ms progress 1") // the ack has waited for the older value
				if s.jobs.progress[0] != `"<100>"` || s.count("ack") != 1 || !s.done[0] {
					t.Errorf("got the progress %v after %d acks", s.jobs.progress, s.count("ack"))
				}
			})
		})
	}
}

func TestReleaseWaitsForProgressInFlightButNotForever(t *testing.T) {
	t.Parallel()
	for delay, want := range map[time.Duration]string{2 * time.Second: "2", time.Hour: ""} {
		faketime.Test(t, func(t *testing.T) {
			s := newJobFake(t, lambdaFeatures, 1)
			s.faults = func(verb string, n int) fault {
				return map[bool]fault{true: {delay: delay}}[verb == "extend" && (n == 0 || delay == time.Hour)]
			}
			consume(t, s, ConsumerOptions{Limit: 1}, func(_ context.Context, m *Received) error {
				first := m.Progress(1)
				time.Sleep(time.Second)
				return errors.Join(first, m.Progress(2), errLost)
			}).finish()
			if s.jobs.progress[0] != want || len(s.releases) != 1 {
				t.Errorf("delay %v: got the progress %v and the releases %+v", delay, s.jobs.progress, s.releases)
			}
		})
	}
}

func TestProgressIsValidatedAtOnce(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		consume(t, newJobFake(t, serverFeatures, 1), ConsumerOptions{Limit: 1}, func(_ context.Context, m *Received) error {
			for _, value := range []any{nil, make(chan int), json.RawMessage("covert"), json.RawMessage("\"\xff\""), strings.Repeat("x", 1023)} {
				if err := m.Progress(value); !queue.Is(err, queue.KindInvalid) || strings.Contains(err.Error(), "covert") {
					t.Errorf("%T: got %v", value, err)
				}
			}
			if err := m.Progress(strings.Repeat("<", 1022)); err != nil {
				t.Error(err)
			}
			return nil
		}).finish()
		consume(t, newJobFake(t, "results", 1), ConsumerOptions{Limit: 1}, func(_ context.Context, m *Received) error {
			if err := m.Progress(1); !errors.Is(err, ErrNotJobQueue) {
				t.Errorf("outside a job queue: got %v", err)
			}
			return nil
		}).finish()
	})
}

func TestReturnedValues(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "out")
	if err := os.WriteFile(path, []byte("content"), 0o600); err != nil {
		t.Fatal(err)
	}
	const refused = "refused"
	for name, row := range map[string]struct {
		value func() any
		want  string
	}{
		"nil":         {func() any { return nil }, ""},
		"nil pointer": {func() any { return (*time.Time)(nil) }, ""},
		"text":        {func() any { return "text" }, "text"},
		"bytes":       {func() any { return []byte{0, 1} }, "\x00\x01"},
		"JSON":        {func() any { return map[string]string{"a": "<b>"} }, `{"a":"<b>"}`},
		"false":       {func() any { return false }, "false"},
		"buffer":      {func() any { return bytes.NewBufferString("buffer") }, "buffer"},
		"JobResult":   {func() any { return &JobResult{Body: []byte("own")} }, "own"},
		"path":        {func() any { return ResultFile{Path: path} }, "content"},
		"open file": {func() any {
			file, _ := os.Open(path)
			_, _ = file.Seek(0, io.SeekEnd) // as after writing it
			return file
		}, "content"},
		"channel": {func() any { return make(chan int) }, refused},
		"error":   {func() any { return errLost }, refused},
		"stream":  {func() any { return failingReader{} }, refused},
	} {
		for _, features := range []string{serverFeatures, "results", ""} {
			faketime.Test(t, func(t *testing.T) {
				s := newJobFake(t, features, 1)
				consume(t, s, ConsumerOptions{Limit: 1}, Returning(func(context.Context, *Received) (any, error) { return row.value(), nil })).finish()
				var want []string
				if features != "" && row.want != "" && row.want != refused {
					want = []string{row.want}
				}
				dead := len(s.releases) == 1 && s.releases[0].DeadLetter && strings.Contains(s.releases[0].Reason, "cannot be a result")
				if !s.done[0] || !slices.Equal(s.results, want) || dead != (row.want == refused && features == serverFeatures) {
					t.Errorf("%s with %q: got the results %q and the releases %+v", name, features, s.results, s.releases)
				}
			})
		}
	}
}

func TestResultFileIsRemovedOnRequest(t *testing.T) {
	t.Parallel()
	path, m := filepath.Join(t.TempDir(), "out"), new(Received)
	err := Returning(func(context.Context, *Received) (ResultFile, error) {
		return ResultFile{Path: path, Remove: true}, os.WriteFile(path, []byte("content"), 0o600)
	})(t.Context(), m)
	if _, statErr := os.Stat(path); err != nil || string(m.Result().Body) != "content" || !errors.Is(statErr, os.ErrNotExist) {
		t.Errorf("got %v, and %v for the file", err, statErr)
	}
}

func TestTraceLeavesRoomInAResult(t *testing.T) {
	t.Parallel()
	full := make(map[string]string)
	for i := range queue.MaxHeaders - serverResultHeaders {
		full[fmt.Sprint("h", i)] = ""
	}
	for want, headers := range map[string]map[string]string{"job": nil, "own": {headerTraceParent: "own"}, "": full} {
		m := new(Received)
		m.SetResult(nil, headers)
		m.addResultHeaders(map[string]string{headerTraceParent: "job"})
		if got := m.Result().Headers[headerTraceParent]; got != want {
			t.Errorf("got the traceparent %q, want %q", got, want)
		}
	}
}

func TestJobsOfASynchronousTrigger(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newJobFake(t, serverFeatures, 4)
		c := s.client(Options{})
		messages, err := c.Claim(t.Context(), "orders", "billing", ClaimOptions{MaxMessages: 4, VisibilityTimeout: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		var records []string
		for _, m := range messages {
			records = append(records, fmt.Sprintf(`{"messageId":"%d","receiptHandle":%q,"eventSourceARN":"a:orders","attributes":{"SpillwaySubscription":"billing"}}`,
				m.ID.Offset, m.Receipt))
		}
		event := []byte(`{"features":["results","jobs","cancel-poll"],"Records":[` + strings.Join(records, ",") + `]}`)
		var failures atomic.Int64
		o := TargetOptions{OnError: func(error) { failures.Add(1) }}
		h, _ := NewLambdaHandler(c, Returning(func(ctx context.Context, m *Received) (any, error) {
			switch m.ID.Offset {
			case 0:
				s.cancelJob(0)
				s.cancelJob(1)
				<-ctx.Done()
				return "late", ctx.Err()
			case 1:
				t.Error("a cancelled job has started")
			case 2:
				first := m.Progress(1)
				time.Sleep(time.Millisecond)
				return nil, errors.Join(first, m.Progress(2), errLost)
			}
			return 7, nil
		}), o)
		response, err := h.Invoke(t.Context(), event)
		const want = `{"batchItemFailures":[{"itemIdentifier":"2"}],` +
			`"spillwayResults":[{"itemIdentifier":"3","bodyBase64":"Nw==","headers":{"content-type":"application/json"}}],` +
			`"spillwayReleases":[{"itemIdentifier":"2","reason":"connection reset"}],"spillwayProgress":[{"itemIdentifier":"2","value":2}]}`
		if err != nil || string(response) != want || s.jobs.progress[2] != "1" || failures.Load() != 1 {
			t.Errorf("got %s and %v, with the progress %v and %d failures", response, err, s.jobs.progress, failures.Load())
		}
		time.Sleep(time.Minute)
		wantRequests(t, s, "1s check 4", "1s progress 1")
	})
}

func TestAckOfALoneJobDoesNotLinger(t *testing.T) {
	t.Parallel()
	const takes = 10 * time.Millisecond
	for name, row := range map[string]struct {
		features string
		result   any
		linger   time.Duration
	}{
		"result":       {serverFeatures, "done", 0},
		"no result":    {serverFeatures, nil, 0},
		"no job queue": {"", nil, defaultAckLinger},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newJobFake(t, row.features, 1)
				began, acked := time.Now(), make(chan time.Duration, 1)
				o := ConsumerOptions{OnResult: func(*Received, error) { acked <- time.Since(began) }}
				r := consume(t, s, o, Returning(func(context.Context, *Received) (any, error) {
					time.Sleep(takes)
					return row.result, nil
				}))
				if took := <-acked; took != takes+row.linger {
					t.Errorf("the ack came after %v, want %v", took, takes+row.linger)
				}
				r.cancel()
				r.finish()
			})
		})
	}
}

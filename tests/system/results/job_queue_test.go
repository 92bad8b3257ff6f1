package results

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/resultload"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestJobQueueUnderFaults(t *testing.T) {
	jobs := resultload.JobsOr(t, 1000)
	testsys.EachProfile(t, func(t *testing.T) { testJobQueue(t, jobs) })
}

// TestLargeJobQueueUnderFaults_Slow runs on the selected profile, so `make test SUITE=profiles` runs it on each.
func TestLargeJobQueueUnderFaults_Slow(t *testing.T) { testJobQueue(t, resultload.JobsOr(t, 100_000)) }

func testJobQueue(t *testing.T, jobs int) {
	faketime.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		if report := runUnderFaults(t, d, startQueue(t, d, jobs)); !report.Exercised() {
			t.Error("want each kind of event in the report")
		}
	})
}

func startQueue(t *testing.T, transport http.RoundTripper, jobs int) *resultload.QueueLoad {
	return resultload.StartQueue(t, resultload.Options{Seed: seed.Value(t), Endpoint: endpoint, Transport: transport, Jobs: jobs})
}

// TestVerifyDetectsFaultyJobQueues_Slow puts a faulty server in front of a correct one.
func TestVerifyDetectsFaultyJobQueues_Slow(t *testing.T) {
	const cancelled = `"cancelled":true,"state":"cancelled"`
	for name, c := range map[string]struct {
		fault func(*exchange)
		want  error
	}{
		"no fault":                          {func(*exchange) {}, nil},
		"a cancelled job has a result":      {rewrite("/cancel", `"cancelled":false,"state":"succeeded"`, cancelled), resultload.ErrTwoOutcomes},
		"a cancelled job has a dead letter": {rewrite("/cancel", `"cancelled":false,"state":"dead_lettered"`, cancelled), resultload.ErrTwoOutcomes},
		"a running job is not mentioned":    {rewrite("/cancel", `"running":true,`, ""), resultload.ErrCancel},
		"a handler is told late":            {hideFirstNewsOfCancel(), resultload.ErrLookup},
		"a cancel takes effect late":        {confirmCancelEarly, resultload.ErrStarted},
		"an ended job is pending again":     {repeatPendingStatus(), resultload.ErrLookup},
		"a running job is called queued":    {rewrite("/jobs/", `"phase":"running"`, `"phase":"queued"`), resultload.ErrLookup},
		"progress is lost":                  {dropProgress, resultload.ErrProgress},
		"the limit is too high":             {raiseLimit, resultload.ErrLimit},
		"a cancel frees its place at once":  {freePlaceOfCancelledJob, resultload.ErrLimit},
		"cancels are miscounted":            {rewrite("/job-queue", `"cancelled":`, `"cancelled":1`), resultload.ErrTotals},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				l := startQueue(t, faultyServer{newDeployment(t), c.fault}, resultload.MinJobs)
				l.AwaitWorkers()
				l.AwaitAnnouncement()
				if _, err := l.Verify(); !errors.Is(err, c.want) {
					t.Errorf("got %v, want %v", err, c.want)
				}
			})
		})
	}
}

// faultyServer passes each request to its fault, and then forwards it unless that has responded.
type faultyServer struct {
	*deployment
	fault func(*exchange)
}

type exchange struct {
	*deployment
	request *http.Request
	// in and out are the bodies. response is nil until there is one.
	in, out  string
	response *http.Response
}

// RoundTrip implements http.RoundTripper.
func (s faultyServer) RoundTrip(r *http.Request) (*http.Response, error) {
	e := &exchange{deployment: s.deployment, request: r.Clone(s.ctx)}
	if r.Body != nil {
		e.in = e.read(r.Body)
	}
	e.request.Header.Del("Accept-Encoding")
	s.fault(e)
	e.forward()
	if e.response == nil {
		return nil, errCrashed
	}
	e.response.Header.Del("Content-Length")
	e.response.Body, e.response.ContentLength = io.NopCloser(strings.NewReader(e.out)), int64(len(e.out))
	return e.response, nil
}

func (e *exchange) read(body io.ReadCloser) string {
	var b bytes.Buffer
	_, err := b.ReadFrom(body)
	e.Must(errors.Join(err, body.Close()))
	return b.String()
}

func (e *exchange) matches(path string) bool { return strings.Contains(e.request.URL.Path, path) }

// forward gets the correct response, unless there is one. The deployment fails only when the test has ended.
func (e *exchange) forward() {
	if e.response != nil {
		return
	}
	r := e.request.Clone(e.ctx)
	r.Body, r.ContentLength = io.NopCloser(strings.NewReader(e.in)), int64(len(e.in))
	if response, err := e.RoundTrip(r); err == nil {
		e.response, e.out = response, e.read(response.Body)
	}
}

func (e *exchange) respond(body string) {
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	e.response, e.out = w.Result(), body
}

func rewrite(path, from, to string) func(*exchange) {
	return func(e *exchange) {
		if e.matches(path) {
			e.forward()
			e.out = strings.Replace(e.out, from, to, 1)
		}
	}
}

func confirmCancelEarly(e *exchange) {
	if e.matches("/cancel") {
		late := *e
		e.running.Go(func() {
			time.Sleep(resultload.Visibility)
			late.forward()
		})
		e.respond(`{"cancelled":true,"state":"cancelled"}`)
	}
}

func hideFirstNewsOfCancel() func(*exchange) {
	var told sync.Map
	return func(e *exchange) {
		if !e.matches("/extend") {
			return
		}
		e.forward()
		if hidden := strings.Replace(e.out, `"cancelled":true`, `"cancelled":false`, 1); hidden != e.out {
			if _, repeated := told.LoadOrStore(receiptsIn(e.in), true); !repeated {
				e.out = hidden
			}
		}
	}
}

// repeatPendingStatus answers the second request for a cancelled job's status from a stale cache.
func repeatPendingStatus() func(*exchange) {
	var mu sync.Mutex
	pending, ended := make(map[string]string), make(map[string]int)
	return func(e *exchange) {
		if e.request.Method != http.MethodGet || !e.matches("/jobs/") {
			return
		}
		e.forward()
		mu.Lock()
		defer mu.Unlock()
		path := e.request.URL.Path
		if strings.Contains(e.out, `"state":"pending"`) {
			pending[path] = e.out
			return
		}
		ended[path]++
		if ended[path] == 2 && pending[path] != "" && strings.Contains(e.out, `"state":"cancelled"`) {
			e.out = pending[path]
		}
	}
}

func dropProgress(e *exchange) {
	if e.matches("/extend") && strings.Contains(e.in, `"progress"`) {
		e.in = receiptsIn(e.in) + `,"check":true}`
	}
}

func raiseLimit(e *exchange) {
	e.in = strings.Replace(e.in, `"max_in_flight_per_key":2`, `"max_in_flight_per_key":3`, 1)
}

// freePlaceOfCancelledJob acknowledges a job when its handler is told of the cancel.
func freePlaceOfCancelledJob(e *exchange) {
	if !e.matches("/extend") {
		return
	}
	e.forward()
	if strings.Contains(e.out, `"cancelled":true`) {
		ack := exchange{deployment: e.deployment, request: e.request.Clone(e.ctx), in: receiptsIn(e.in) + "}"}
		ack.request.URL.Path = strings.Replace(e.request.URL.Path, "/extend", "/ack", 1)
		ack.forward()
	}
}

// receiptsIn returns the body of a request up to the end of its first field, which has the receipts.
func receiptsIn(body string) string { return body[:strings.Index(body, "]")+1] }

package rest_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	idleClaims = "/v1/topics/idle/subscriptions/workers/claims"
	sqsReceive = `{"QueueUrl":"http://queue.test/000000000000/q","WaitTimeSeconds":20}`
)

// crowdedAPI has a budget of 1 MiB, the SQS queue q, and the job queues idle and videos. The one job of videos is running.
type crowdedAPI struct {
	*api
	t *testing.T
	// job is the running job.
	job wire.Message
}

func runCrowded(t *testing.T, test func(*testing.T, crowdedAPI)) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.handler = rest.New(a.Process.System, rest.Deps{
			BodyBytes: 1 << 20, SQS: sqsapi.ForSystem(a.Process.System, sqsapi.Deps{Authenticate: sqsapi.Anyone}),
		})
		wantEqual(t, "CreateQueue", a.statusOf(sqsRequest("CreateQueue", `{"QueueName":"q"}`)), http.StatusOK)
		a.ok(t, nil, "PUT", "/v1/topics/idle/job-queue", `{}`)
		a.ok(t, nil, "PUT", videosQueue, `{}`)
		a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{}]}`)
		var claimed wire.MessageList
		a.ok(t, &claimed, "POST", videoWorkers+"/claims", `{}`)
		test(t, crowdedAPI{a, t, claimed.Messages[0]})
	})
}

// fill repeats a request until one gets its response at once. It returns that response, and how many wait until leave is called.
func (a crowdedAPI) fill(request func() *http.Request) (last *httptest.ResponseRecorder, waiting int, leave func()) {
	a.t.Helper()
	ctx, cancel := context.WithCancel(a.t.Context())
	var requests sync.WaitGroup
	leave = func() {
		cancel()
		requests.Wait()
	}
	for ; waiting < 100; waiting++ {
		responded := make(chan *httptest.ResponseRecorder, 1)
		requests.Go(func() {
			w := httptest.NewRecorder()
			a.handler.ServeHTTP(w, request().WithContext(ctx))
			responded <- w
		})
		time.Sleep(50 * time.Millisecond) // a check of jobs lasts until the next scan
		synctest.Wait()
		if len(responded) > 0 {
			return <-responded, waiting, leave
		}
	}
	leave()
	a.t.Fatalf("%d requests wait within a budget of 1 MiB", waiting)
	return nil, 0, nil
}

func longPoll() *http.Request { return postRequest(idleClaims, `{"wait":20}`) }

func getRequest(target string) func() *http.Request {
	return func() *http.Request { return httptest.NewRequest(http.MethodGet, target, http.NoBody) }
}

func TestEveryKindOfWaitIsBoundedByTheBudget(t *testing.T) {
	runCrowded(t, func(t *testing.T, a crowdedAPI) {
		const refused, results = `"field":"wait"`, "/v1/topics/videos.results/results/"
		const source = "?topic=videos&subscription=workers&wait=20"
		idle, id := a.Topic("idle"), a.job.ID
		poll := fmt.Sprintf(`{"topic_id":%q,"wait":20,"segments":[{"segment":%q,"offset":0}]}`, idle.ID(), idle.Open[0].ID)
		for _, c := range []struct {
			name            string
			request         func() *http.Request
			waiting, status int
			want            string
		}{
			{"claim", longPoll, 63, 429, refused},
			{"large claim", func() *http.Request { return postRequest(idleClaims, `{"wait":20}`+strings.Repeat(" ", 100<<10)) }, 8, 429, refused},
			{"SQS receive", func() *http.Request { return sqsRequest("ReceiveMessage", sqsReceive) }, 63, 403, "RequestThrottled"},
			{"records", getRequest("/v1/topics/idle/segments/" + string(idle.Open[0].ID) + "/records?wait=20"), 47, 429, refused},
			{"segments", func() *http.Request { return postRequest("/v1/topics/idle/poll", poll) }, 46, 429, refused},
			{"job", getRequest(videosTopic + "/jobs/" + id + "?wait=20"), 47, 429, refused},
			{"job with a false length", func() *http.Request {
				r := getRequest(videosTopic + "/jobs/" + id + "?wait=20")()
				r.ContentLength = math.MaxInt64
				return r
			}, 37, 429, refused},
			{"result", getRequest(results + id + source), 46, 429, refused},
			{"jobs", getRequest(videosTopic + "/jobs/wait?wait=20&ids=" + id), 47, 200, `"retry_after":1}`},
			{"many jobs", getRequest(videosTopic + "/jobs/wait?wait=20&ids=" + strings.Repeat(id+",", 200)), 11, 200, `"retry_after":1}`},
			{"old results", getRequest(results + "wait" + source + "&waited=50&ids=" + id), 46, 200, `"retry_after":5}`},
		} {
			last, waiting, leave := a.fill(c.request)
			if waiting != c.waiting || last.Code != c.status || !strings.Contains(last.Body.String(), c.want) {
				t.Errorf("%s: after %d waiting requests got %d %s, want %+v", c.name, waiting, last.Code, last.Body, c)
			}
			leave() // the next case needs all of the memory
		}
	})
}

func TestWaitsLeaveMemoryToWhatEndsThem(t *testing.T) {
	runCrowded(t, func(t *testing.T, a crowdedAPI) {
		_, _, leaveWaits := a.fill(getRequest(videosTopic + "/jobs/wait?wait=20&ids=" + a.job.ID))
		defer leaveWaits()
		padded := `{"wait":20}` + strings.Repeat(" ", 100<<10)
		_, polls, leavePolls := a.fill(func() *http.Request { return postRequest(idleClaims, padded) })
		defer leavePolls()
		wantEqual(t, "long polls beside all waits for jobs", polls, 2)
		began := time.Now()
		a.ok(t, nil, "POST", videosTopic+"/messages", `{"messages":[{"body":"`+strings.Repeat("x", 500<<10)+`"}]}`)
		wantEqual(t, "the time of a large send", time.Since(began), 0)
	})
}

func TestRefusedWaitsStillGetWhatIsReady(t *testing.T) {
	runCrowded(t, func(t *testing.T, a crowdedAPI) {
		_, _, leave := a.fill(longPoll)
		defer leave()
		if _, ok := rest.AdmitForwardedClaim(a.handler); ok {
			t.Error("another server's long poll was admitted")
		}
		want := func(method, target, body, part string) {
			t.Helper()
			if got := a.do(t, method, target, body); got.StatusCode != http.StatusOK || !strings.Contains(string(got.body), part) {
				t.Errorf("%s %s: got %d %s, want %s", method, target, got.StatusCode, got.body, part)
			}
		}
		want("POST", videoWorkers+"/claims", `{"wait":20,"ack":["`+a.job.Receipt+`"]}`, `"acked":[{"ok":true}],"more":true`)
		want("GET", videosTopic+"/jobs/"+a.job.ID+"?wait=20", "", `"state":"succeeded"`)
		want("GET", videosTopic+"/jobs/wait?wait=20&ids="+a.job.ID, "", `"state":"succeeded"`)
		want("POST", videosTopic+"/messages", `{"messages":[{"body":"next"}]}`, `"id"`)
		want("POST", videoWorkers+"/claims", `{"wait":20}`, `"body":"next"`)
		want("GET", videosTopic+"/segments/"+string(a.Topic("videos").Open[0].ID)+"/records?offset=1&wait=20", "", `"body":"next"`)
		want("POST", "/v1/topics/q/messages", `{"messages":[{}]}`, `"id"`)
		wantEqual(t, "ReceiveMessage", a.statusOf(sqsRequest("ReceiveMessage", sqsReceive)), http.StatusOK)
		want("POST", idleClaims, `{}`, `"messages":[]`)
	})
}

// A check takes memory until the next scan, so checks are bounded too.
func TestChecksOfJobsBeyondTheBudgetAreRefused(t *testing.T) {
	runCrowded(t, func(t *testing.T, a crowdedAPI) {
		_, _, leave := a.fill(longPoll)
		defer leave()
		scans := make(chan struct{})
		slow := a.NewProcess(testsys.WithMeta(hookedStore{a.Records, func(bool) { <-scans }}))
		a.handler = rest.New(slow.System, rest.Deps{Replaces: a.handler})
		last, checks, leaveChecks := a.fill(getRequest(videosTopic + "/jobs/wait?wait=20&ids=" + strings.Repeat(a.job.ID+",", 200)))
		close(scans)
		leaveChecks()
		var body struct{ Error wire.Error }
		a.Must(json.Unmarshal(last.Body.Bytes(), &body))
		wantEqual(t, "checks at once", checks, 3)
		wantError(t, "a further check", &body.Error, queue.CodeThrottled, wire.FieldWait)
	})
}

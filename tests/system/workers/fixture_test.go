package workers

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	topic        = "/v1/topics/jobs"
	subscription = topic + "/subscriptions/workers"
)

// fixture has the topic "jobs", with the subscription "workers".
type fixture struct {
	*testsys.System
	// api, unless nil, serves all requests.
	api http.Handler
}

// simulate creates a job queue, or else a plain subscription with a dead-letter topic, and runs a test on it with each profile.
func simulate(t *testing.T, jobQueue bool, config wire.SubscriptionConfig, test func(*fixture)) {
	t.Helper()
	testsys.EachProfile(t, func(t *testing.T) {
		testsys.Simulate(t, system.Deps{Profile: testsys.Profile(t)}, func(s *testsys.System) {
			f, config := &fixture{System: s}, config
			config.VisibilityTimeout = new(600.0)
			if jobQueue {
				call[wire.JobQueue](f, "PUT", topic+"/job-queue", wire.JobQueueConfig{Subscription: config})
			} else {
				config.MaxDeliveries, config.DeadLetterTopic = new(5), new("jobs.dead")
				call[struct{}](f, "PUT", topic, struct{}{})
				call[struct{}](f, "PUT", topic+".dead", struct{}{})
				call[struct{}](f, "PUT", subscription, config)
			}
			test(f)
		})
	})
}

// on returns a fixture whose requests all go to one new process.
func (f *fixture) on(options ...testsys.Option) *fixture {
	return &fixture{f.System, rest.New(f.NewProcess(options...).System, rest.Deps{})}
}

func (f *fixture) request(method, path string, in any) *httptest.ResponseRecorder {
	if f.api == nil {
		f = f.on()
	}
	var body bytes.Buffer
	if in != nil {
		f.Must(json.NewEncoder(&body).Encode(in))
	}
	r, w := httptest.NewRequestWithContext(f.T.Context(), method, path, &body), httptest.NewRecorder()
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set(wire.HeaderConsumer, "worker-1")
	f.api.ServeHTTP(w, r)
	return w
}

// call makes a request that must succeed.
func call[T any](f *fixture, method, path string, in any) (out T) {
	f.T.Helper()
	w := f.request(method, path, in)
	if w.Code/100 != 2 {
		f.T.Fatalf("%s %s: %d %s", method, path, w.Code, w.Body)
	}
	f.Must(json.Unmarshal(w.Body.Bytes(), &out))
	return out
}

func (f *fixture) want(what string, got, want any) {
	f.T.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		f.T.Fatalf("%s:\ngot  %v\nwant %v", what, got, want)
	}
}

// send sends a message for each character, which is its key. One request could reorder different keys.
func (f *fixture) send(keys string) {
	f.T.Helper()
	for keys != "" {
		rest := strings.TrimLeft(keys, keys[:1])
		messages := slices.Repeat([]wire.MessageIn{{Key: keys[:1], Body: []byte("x")}}, len(keys)-len(rest))
		call[struct{}](f, "POST", topic+"/messages", wire.ProduceRequest{Messages: messages})
		keys = rest
	}
}

func (f *fixture) claim(limit int) []wire.Message {
	f.T.Helper()
	return call[wire.MessageList](f, "POST", subscription+"/claims", wire.ClaimRequest{MaxMessages: &limit}).Messages
}

func receiptsOf(messages ...wire.Message) (receipts []string) {
	for i := range messages {
		receipts = append(receipts, messages[i].Receipt)
	}
	return receipts
}

// settle sends receipts to a route, and returns the result of each as "ok", "cancelled" or a code.
func (f *fixture) settle(route string, in any) (results []string) {
	f.T.Helper()
	for _, r := range call[wire.ReceiptsAnswer](f, "POST", subscription+route, in).Results {
		switch {
		case r.Error != nil:
			results = append(results, string(r.Error.Code))
		case r.Cancelled:
			results = append(results, "cancelled")
		default:
			results = append(results, "ok")
		}
	}
	return results
}

func (f *fixture) ack(messages ...wire.Message) []string {
	f.T.Helper()
	return f.settle("/ack", wire.ReceiptsRequest{Receipts: receiptsOf(messages...)})
}

func (f *fixture) extend(messages ...wire.Message) []string {
	f.T.Helper()
	return f.settle("/extend", wire.ExtendRequest{Receipts: receiptsOf(messages...), VisibilityTimeout: new(600.0)})
}

// job returns the state of a job, followed by its progress.
func (f *fixture) job(m wire.Message) string {
	f.T.Helper()
	job := call[wire.JobResult](f, "GET", topic+"/jobs/"+m.ID, nil)
	return strings.TrimSpace(job.State + " " + string(job.Progress))
}

package extension_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"
	"github.com/aws/aws-lambda-go/lambda"
	"github.com/aws/aws-lambda-go/lambdacontext"

	"github.com/spillway-mq/spillway/functions/internal/extension"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// extensions fakes the part of the Lambda Extensions API that an internal extension uses.
type extensions struct {
	t      *testing.T
	status int // of a registration
	asked  chan struct{}
	events chan string // an event, or "" for an invalid response
}

func (x *extensions) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.Method + " " + r.URL.Path {
	case "POST /2020-01-01/extension/register":
		var body struct{ Events []string }
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil || len(body.Events) != 1 || body.Events[0] != "INVOKE" || r.Header.Get("Lambda-Extension-Name") == "" {
			x.t.Errorf("registration of %q for %v, %v", r.Header.Get("Lambda-Extension-Name"), body.Events, err)
		}
		w.Header().Set("Lambda-Extension-Identifier", "the one")
		w.WriteHeader(x.status)
	case "GET /2020-01-01/extension/event/next":
		if id := r.Header.Get("Lambda-Extension-Identifier"); id != "the one" {
			x.t.Errorf("identifier %q", id)
		}
		select {
		case x.asked <- struct{}{}:
		case <-r.Context().Done():
			return
		}
		select {
		case event := <-x.events:
			_, _ = fmt.Fprint(w, event)
		case <-r.Context().Done():
		}
	default:
		x.t.Errorf("%s %s", r.Method, r.URL.Path)
	}
}

// slowRolls blocks transactions until the test releases them.
type slowRolls struct {
	meta.Store
	slow    bool
	started chan struct{}
	release chan struct{}
}

func (s *slowRolls) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if s.slow {
		s.started <- struct{}{}
		<-s.release
	}
	return s.Store.Transact(ctx, ops)
}

// function is a produce function under a fake Lambda.
type function struct {
	t       *testing.T
	api     *extensions
	store   *slowRolls
	out     *bytes.Buffer
	handler lambda.Handler
	calls   int
}

func newFunction(t *testing.T, status int) *function {
	t.Helper()
	f := &function{
		t: t, out: new(bytes.Buffer), store: &slowRolls{Store: memmeta.New(t), started: make(chan struct{}), release: make(chan struct{})},
		api: &extensions{t: t, status: status, asked: make(chan struct{}), events: make(chan string)},
	}
	server := memnet.Serve(t, f.api)
	config := host.Config{Function: "produce", LogLevel: slog.LevelDebug}
	ext := extension.RegisterOver(server.Client().Transport, strings.TrimPrefix(server.URL, "http://"), config.Logger(f.out))
	config.Background = ext.Background()
	// The clock stands still, because time between appends enlarges the head, which is then rolled before queue.RollRefs.
	now := time.Now()
	h := host.New(config, system.Deps{
		Meta: f.store, Blob: memblob.New(t, time.Now, memblob.Options{}), Clock: func() time.Time { return now }, IDs: seed.IDs(t),
	}, f.out).API()
	f.handler = ext.Handler(h.HTTP)
	if a := f.invoke("PUT", "/v1/topics/orders", `{}`); a.StatusCode != http.StatusCreated {
		t.Fatalf("%d %s", a.StatusCode, a.Body)
	}
	return f
}

// invokeEvent returns the extension's event for invocation n.
func invokeEvent(n int) string {
	return fmt.Sprintf(`{"eventType":"INVOKE","requestId":"r%d","deadlineMs":%d}`, n, time.Now().Add(time.Minute).UnixMilli())
}

// invoke makes the next call as Lambda's runtime does.
func (f *function) invoke(method, path, body string) (a events.APIGatewayV2HTTPResponse) {
	f.calls++
	e := events.APIGatewayV2HTTPRequest{Version: "2.0", RawPath: path, Headers: map[string]string{"content-type": "application/json"}, Body: body}
	e.RequestContext.HTTP.Method, e.RequestContext.HTTP.Path = method, path
	payload, err := json.Marshal(e)
	if err != nil {
		f.t.Error(err)
	}
	ctx := lambdacontext.NewContext(f.t.Context(), &lambdacontext.LambdaContext{AwsRequestID: fmt.Sprintf("r%d", f.calls)})
	data, err := f.handler.Invoke(ctx, payload)
	if err == nil {
		err = json.Unmarshal(data, &a)
	}
	if err != nil {
		f.t.Error(err)
	}
	return a
}

func (f *function) produce() {
	if a := f.invoke("POST", "/v1/topics/orders/messages", `{"messages":[{"body":"x"}]}`); a.StatusCode != http.StatusOK {
		f.t.Errorf("%d %s", a.StatusCode, a.Body)
	}
}

// awaitRoll waits until a roll is blocked in the store.
func (f *function) awaitRoll() {
	f.t.Helper()
	select {
	case <-f.store.started:
	case <-time.After(time.Minute):
		f.t.Fatal("the last request did not start a roll")
	}
}

// The extension must not request the next event until the roll is done, whether Lambda notifies the runtime or the
// extension first.
func TestRollContinuesAfterResponse(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFunction(t, http.StatusOK)
		<-f.api.asked
		f.api.events <- invokeEvent(f.calls) // for the invocation that created the topic, which has already ended
		for n := range queue.RollRefs - 1 {
			<-f.api.asked
			if n%2 == 0 {
				f.api.events <- invokeEvent(f.calls + 1)
			}
			f.produce()
			if n%2 == 1 {
				f.api.events <- invokeEvent(f.calls)
			}
		}
		<-f.api.asked
		f.api.events <- invokeEvent(f.calls + 1)
		f.store.slow = true
		f.produce() // returns while the roll is blocked
		f.awaitRoll()
		select {
		case <-f.api.asked:
			t.Error("Lambda may freeze the process before the roll is done")
		case <-time.After(50 * time.Millisecond):
		}
		f.store.slow = false
		close(f.store.release)
		<-f.api.asked
		// If the runtime rejects an invocation before it starts, the extension still requests the next event before the
		// deadline.
		deadline := time.Now().Add(700 * time.Millisecond)
		f.api.events <- fmt.Sprintf(`{"eventType":"INVOKE","requestId":"never","deadlineMs":%d}`, deadline.UnixMilli())
		<-f.api.asked
		if late := time.Since(deadline); late >= 0 {
			t.Errorf("asked for the next event %v after the deadline", late)
		}
	})
}

// Without the Extensions API, the roll must finish before the response.
func TestRollPrecedesResponseWithoutExtension(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFunction(t, http.StatusForbidden)
		for range queue.RollRefs - 1 {
			f.produce()
		}
		f.store.slow = true
		responded := make(chan struct{})
		go func() {
			defer close(responded)
			f.produce()
		}()
		f.awaitRoll()
		select {
		case <-responded:
			t.Error("responded before the roll")
		case <-time.After(50 * time.Millisecond):
		}
		close(f.store.release)
		<-responded
		if !strings.Contains(f.out.String(), "no extension") {
			t.Errorf("the log lacks the expected line:\n%s", f.out)
		}
	})
}

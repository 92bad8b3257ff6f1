package host_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/keyhost"
	"github.com/spillway-mq/spillway/functions/internal/provider"
	"github.com/spillway-mq/spillway/functions/internal/targethost"
	stack "github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// account is a deployment's functions with a Lambda in memory, in which every other function is a handler.
type account struct {
	t                        *testing.T
	deps                     system.Deps
	counts                   *meter.Meter
	produce, consume, leader *host.API
	running                  sync.WaitGroup
	// env has environment variables for the functions that are started from now on.
	env map[string]string
	// handling is how long a handler takes; losing drops asynchronous events.
	handling time.Duration
	losing   atomic.Bool
	declared declarations
	// version is the physical ID of the resource with the declarations.
	version string
	// memory is the functions' memory size, in MiB.
	memory string
	// reported are the messages that metrics count as handled.
	dispatchers, handled, reported atomic.Int64
	// secret has the keys of the SQS and SNS APIs, if env names a secret.
	secret      atomic.Pointer[keySecret]
	secretReads atomic.Int64
}

// lifetime is the timeout of the functions, sending how long Lambda takes to accept an event.
const lifetime, sending = time.Minute, 30 * time.Millisecond

func inAccount(t *testing.T, test func(*testing.T, *account)) {
	faketime.Test(t, func(t *testing.T) {
		a := newAccount(t)
		defer a.running.Wait()
		test(t, a)
	})
}

func newAccount(t *testing.T) *account {
	a := &account{t: t, counts: meter.New()}
	a.deps = system.Deps{
		Meta: a.counts.Meta(memmeta.New(t)), Blob: memblob.New(t, time.Now, memblob.Options{}), Presigner: presigner{}, IDs: seed.IDs(t),
	}
	a.produce, a.consume, a.leader = a.start("produce", io.Discard), a.start("consume", io.Discard), a.start("leader", io.Discard)
	return a
}

func (a *account) start(function string, out io.Writer) *host.API {
	return host.New(a.config(function), a.deps, out).API()
}

func (a *account) config(function string) host.Config {
	env := map[string]string{
		"SPILLWAY_TABLE": "table", "SPILLWAY_BUCKET": "bucket", "AWS_REGION": "eu-west-1", "AWS_ACCESS_KEY_ID": function, "AWS_SECRET_ACCESS_KEY": "test",
		"AWS_ENDPOINT_URL": "http://127.0.0.1", "AWS_LAMBDA_FUNCTION_NAME": function, "SPILLWAY_WEBHOOK_ALLOW": "127.0.0.2",
		"SPILLWAY_DISPATCHER":   map[string]string{"produce": "consume", "sqs": "consume", "provider": "consume"}[function],
		"SPILLWAY_FUNCTION_URL": "true", "SPILLWAY_URL_ADMINS": "*", "AWS_LAMBDA_FUNCTION_MEMORY_SIZE": a.memory,
	}
	maps.Copy(env, a.env)
	c, err := host.FromEnvironment(function, func(name string) string { return env[name] })
	if err != nil {
		a.t.Error(err)
	}
	c.AWS.HTTPClient, c.Background = a, a.running.Go
	if function == "consume" || function == "sqs" {
		c.Targets = targethost.Hooks(c, slog.Default())
	}
	c.Targets.KeyScope = keyhost.Scope(c, slog.New(slog.DiscardHandler))
	return c
}

// Do is the API of Lambda and of Secrets Manager.
func (a *account) Do(r *http.Request) (*http.Response, error) {
	if r.Header.Get("X-Amz-Target") == "secretsmanager.GetSecretValue" {
		return a.readSecret(), nil
	}
	var e struct {
		stack.Dispatch
		stack.DryRun
		events.SQSEvent
	}
	if r.Method == http.MethodGet { // GetFunctionConfiguration
		return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(`{"Timeout":3}`))}, nil
	}
	if err := json.NewDecoder(r.Body).Decode(&e); err != nil || r.Header.Get("X-Amzn-Trace-Id") != "" {
		a.t.Errorf("a call with %v: %v", r.Header, err)
	}
	if e.Function != "" {
		result, err := targethost.DryRun(r.Context(), a.consume.Host, e.DryRun)
		body, _ := json.Marshal(result)
		return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(bytes.NewReader(body))}, err
	}
	if function := path.Base(path.Dir(r.URL.Path)); function != "consume" {
		// Only the role of consume may invoke handlers, and not the one named "denied".
		if strings.HasSuffix(function, ":denied") || strings.Contains(r.Header.Get("Authorization"), "Credential=sqs/") {
			const denial = `{"Message":"arn:aws:sts::000000000000:assumed-role/Caller/session is not authorized"}`
			return &http.Response{StatusCode: http.StatusForbidden, Body: io.NopCloser(strings.NewReader(denial))}, nil
		}
		time.Sleep(a.handling)
		a.handled.Add(int64(len(e.Records)))
	} else {
		time.Sleep(sending)
		if !a.losing.Load() {
			a.running.Go(func() { a.dispatch(*e.Trigger) })
		}
	}
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

func (a *account) dispatch(e trigger.Event) {
	a.dispatchers.Add(1)
	ctx, cancel := context.WithTimeout(context.Background(), lifetime)
	defer cancel()
	var log bytes.Buffer
	if err := a.start("consume", &log).Dispatch(ctx, stack.Dispatch{Trigger: &e}); err != nil || ctx.Err() != nil {
		a.t.Errorf("a dispatcher ends with %v, its time with %v", err, ctx.Err())
	}
	for line := range bytes.Lines(log.Bytes()) {
		if sum := (struct{ TriggerHandled int64 }{}); json.Unmarshal(line, &sum) == nil {
			a.reported.Add(sum.TriggerHandled)
		}
	}
}

// declarations is the property of a stack's resource.
type declarations []byte

// declare has the provider apply declarations, unless they are nil or already applied.
func (a *account) declare(d declarations) {
	a.t.Helper()
	if d == nil || bytes.Equal(d, a.declared) {
		return
	}
	a.declared = d
	p, err := provider.New(a.config("provider"), func(c host.Config) (*host.Host, error) { return host.New(c, a.deps, io.Discard), nil })
	if err != nil {
		a.t.Fatal(err)
	}
	e := stacks.Event{
		StackID: "arn:aws:cloudformation:eu-west-1:000000000000:stack/Shop/1", LogicalResourceID: "Triggers", PhysicalResourceID: a.version,
		ResourceProperties: map[string]any{"Declarations": string(d), "SkipFunctionCheck": "true"},
	}
	for _, e.RequestType = range []string{"Update", "Delete"} { // the cleanup deletes the previous version
		result, err := p.Handle(a.t.Context(), e)
		if err != nil {
			a.t.Fatal(err)
		}
		if e.RequestType == "Update" {
			a.version = result.Version
		}
	}
	a.running.Wait()
}

// tick applies the declarations, advances time by a minute, runs the leader and everything that it wakes, and returns the
// number of their store calls.
func (a *account) tick(d declarations) int {
	a.t.Helper()
	a.declare(d)
	time.Sleep(time.Minute)
	before := a.counts.Snapshot()
	if err := a.leader.Run(a.t.Context(), stack.Leader{Source: stack.Tick, Dispatcher: "consume"}); err != nil {
		a.t.Fatal(err)
	}
	a.running.Wait()
	return int(a.counts.Snapshot().Sub(before).Calls())
}

func (a *account) want(h *host.API, request, body, part string) {
	a.t.Helper()
	method, below, _ := strings.Cut(request, " ")
	got := call(a.t, h, event(method, "/v1/topics/orders"+below, body, nil))
	if text := fmt.Sprint(got.StatusCode, " ", got.Body); !strings.Contains(text, part) {
		a.t.Fatalf("%s: %s, want %s", request, text, part)
	}
}

func (a *account) hasHandled(n int64) {
	a.t.Helper()
	a.running.Wait()
	if a.handled.Load() != n || a.reported.Load() != n {
		a.t.Fatalf("%d messages were handled and %d reported, want %d", a.handled.Load(), a.reported.Load(), n)
	}
}

func billing(batch int) declarations { return billingOf(batch, "orders") }

func billingOf(batch int, topics ...string) declarations {
	d := declarations("topics:\n")
	for _, topic := range topics {
		d = fmt.Appendf(d, "  %s: {subscriptions: {billing: {ordering: key, trigger: {function: bill, batch: %d, concurrency: 1}}}}\n", topic, batch)
	}
	return d
}

func TestDispatcherWakeUps(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.tick(billing(10))
		began := time.Now()
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		if time.Since(began) >= sending {
			t.Error("the producer waited for the wake call")
		}
		a.hasHandled(1)

		a.losing.Store(true)
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		a.hasHandled(1)
		a.losing.Store(false)
		a.tick(billing(10))
		a.hasHandled(2)

		a.want(a.leader, "PUT /schedules/beat", `{"interval":30}`, "201 ")
		a.tick(billing(10))
		a.hasHandled(4)
	})
}

func TestProducingAtURLWakesDispatcher(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.tick(billing(10))
		if got := call(t, a.consume, atURL("", "POST", "/v1/topics/orders/messages", oneBody)); got.StatusCode != http.StatusOK {
			t.Fatalf("%d %s", got.StatusCode, got.Body)
		}
		a.hasHandled(1)
	})
}

// At 128 MiB a dispatcher holds 6 MiB of bodies, so it calls the target with seven of these messages at a time.
func TestDispatcherFitsMemorySize(t *testing.T) {
	for memory, want := range map[string]int64{"128": 7, "512": 9} {
		inAccount(t, func(t *testing.T, a *account) {
			a.memory, a.handling = memory, 10*time.Second
			a.tick(declarations("topics: {orders: {subscriptions: {billing: {trigger: {function: bill, batch: 1, concurrency: 9}}}}}"))
			a.losing.Store(true)
			for range 9 {
				a.want(a.produce, "POST /messages", `{"messages":[{"body":"`+strings.Repeat("x", 1_000_000)+`"}]}`, `"id"`)
			}
			a.running.Wait()
			a.losing.Store(false)
			var first atomic.Int64
			time.AfterFunc(time.Minute+15*time.Second, func() { first.Store(a.handled.Load()) })
			a.tick(nil)
			time.Sleep(time.Minute)
			a.hasHandled(9)
			if first.Load() != want {
				t.Errorf("%s MiB: %d calls at once, want %d", memory, first.Load(), want)
			}
		})
	}
}

func TestDispatchersHandOver(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.handling = 25 * time.Second
		a.tick(billing(1))
		a.want(a.produce, "POST /messages", `{"messages":[{}`+strings.Repeat(",{}", 39)+`]}`, `"id"`)
		a.hasHandled(40)
		if a.dispatchers.Load() <= 16 {
			t.Errorf("%d dispatchers, which Lambda would not take for a loop", a.dispatchers.Load())
		}
	})
}

func TestWebhookAllow(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.declare(declarations("topics: {orders: {subscriptions: {audit: {}}}}"))
		// No message is sent, so neither address is called.
		hook := `{"webhook":{"secret":"whsec_` + strings.Repeat("a", 32) + `","url":"http://127.0.0.`
		a.want(a.consume, "PUT /subscriptions/audit/trigger", hook+`3"}}`, "400 ")
		a.want(a.consume, "PUT /subscriptions/audit/trigger", hook+`2"}}`, "201 ")
	})
}

// hangingStore is a store whose queries hang.
type hangingStore struct{ meta.Store }

func (hangingStore) Query(ctx context.Context, _ meta.Range) (meta.Page, error) {
	<-ctx.Done()
	return meta.Page{}, &queue.Error{Kind: queue.KindCanceled, Err: ctx.Err()}
}

func TestCallsDoNotGetTheDispatchersTime(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.deps.Meta = hangingStore{a.deps.Meta}
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
		defer cancel()
		began := time.Now()
		got, err := a.start("consume", io.Discard).HTTP(ctx, event("GET", "/v1/topics", "", nil))
		if took := time.Since(began); err != nil || got.StatusCode < 500 || took.Round(time.Second) != 28*time.Second {
			t.Errorf("%d after %v: %v", got.StatusCode, took, err)
		}
	})
}

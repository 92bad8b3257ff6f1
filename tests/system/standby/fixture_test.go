package standby

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a server without background tasks on a primary and a standby. It has the topic jobs with the subscription
// workers, whose dead letters go to the topic dead.
type fixture struct {
	*testsys.System
	t       *testing.T
	store   *fault.Replicated
	standby *memmeta.Store
	handler http.Handler
	// values replace the {placeholders} in paths and bodies.
	values map[string]string
}

func newFixture(t *testing.T, prepare func(*fixture)) *fixture {
	stores := teststore.New(t, teststore.Options{RealTime: true})
	f := &fixture{t: t, standby: memmeta.New(t)}
	f.store = fault.NewReplicated(stores.Records, f.standby)
	f.System = testsys.New(stores, system.Deps{
		Meta: f.store, Profile: system.PostgreSQL(), Triggers: trigger.Hooks{Target: target.New(target.Options{}).Target},
	})
	f.CreateTopic("dead", topics.Config{})
	f.CreateTopic("jobs", topics.Config{Delays: record.DelaysAllowed, DedupWindow: time.Hour})
	f.Subscribe("jobs", "workers", topics.SubscriptionConfig{DeadLetterTopic: "dead", MaxDeliveries: 5, VisibilityTimeout: 10 * time.Minute})
	f.values = map[string]string{
		"topic": "jobs", "subscription": "workers", "link": "live", "schedule": "daily", "group": "index", "poll": "p",
		"topic_id": string(f.Topic("jobs").ID()), "segment": string(f.Topic("jobs").Open[0].ID),
	}
	f.startServer(f.store)
	if prepare != nil {
		prepare(f)
	}
	return f
}

// startServer replaces the server by one with empty caches.
func (f *fixture) startServer(store meta.Store) {
	f.Restart(testsys.WithMeta(store))
	aws := snsapi.ForSystem(f.Process.System, sqsapi.Deps{Authenticate: sqsapi.Anyone})
	aws.NoDispatchers = true
	f.handler = rest.New(f.Process.System, rest.Deps{SQS: aws})
}

type request struct {
	// operation is that of a native route, or an action with the prefix "sqs:" or "sns:".
	operation                   string
	body, query, idempotencyKey string
}

func call(operation, body string) request { return request{operation: operation, body: body} }

func (r request) withQuery(query string) request {
	r.query = query
	return r
}

func (r request) withIdempotencyKey() request {
	r.idempotencyKey = "key"
	return r
}

var (
	placeholder = regexp.MustCompile(`\{\w+\}`)
	// responseField matches the name and the value of a JSON string or number, or of an XML element.
	responseField = regexp.MustCompile(`["<](\w+)(?:":"?|>)([^"<,{}\[]+)`)
)

func (f *fixture) expand(text string) string {
	return placeholder.ReplaceAllStringFunc(text, func(name string) string {
		value, ok := f.values[strings.Trim(name, "{}")]
		if !ok {
			f.t.Fatalf("%s has no value", name)
		}
		return value
	})
}

func (f *fixture) send(r request) response {
	method, path, body, header := http.MethodPost, "/", f.expand(r.body), make(http.Header)
	switch service, action, _ := strings.Cut(r.operation, ":"); service {
	case "sqs":
		header.Set("X-Amz-Target", "AmazonSQS."+action)
	case "sns":
		header.Set("Content-Type", "application/x-www-form-urlencoded")
		body = "Version=2010-03-31&Action=" + action + "&" + body
	default:
		routes := httpapi.Routes()
		i := slices.IndexFunc(routes, func(route httpapi.Route) bool { return route.Operation == r.operation })
		if i < 0 {
			f.t.Fatalf("there is no route %s", r.operation)
		}
		method, path = routes[i].Method, f.expand(routes[i].Pattern)+"?"+r.query
	}
	if r.idempotencyKey != "" {
		header.Set(wire.HeaderIdempotencyKey, r.idempotencyKey)
	}
	req, w := httptest.NewRequestWithContext(f.t.Context(), method, "http://127.0.0.1"+path, strings.NewReader(body)), httptest.NewRecorder()
	req.Header = header
	f.handler.ServeHTTP(w, req)
	return response{w.Code, w.Body.String()}
}

// run sends requests that must succeed. The fields of their responses become the values of placeholders.
func (f *fixture) run(requests ...request) {
	for _, r := range requests {
		got := f.send(r)
		if !got.succeeded("") {
			f.t.Fatalf("%s: %v", r.operation, got)
		}
		for _, field := range responseField.FindAllStringSubmatch(got.body, -1) {
			f.values[field[1]] = field[2]
		}
	}
}

// after returns a testCase.prepare that runs requests.
func after(requests ...request) func(*fixture) {
	return func(f *fixture) { f.run(requests...) }
}

type response struct {
	status int
	body   string
}

func (r response) String() string { return fmt.Sprintf("%d %.300s", r.status, r.body) }

func (r response) succeeded(text string) bool {
	return r.status < http.StatusMultipleChoices && strings.Contains(r.body, text)
}

var alreadyDone = regexp.MustCompile(`_exists"|QueueDoesNotExist|QueueNameExists|ResourceNotFound|PurgeQueueInProgress`)

// impliesEarlierSuccess reports whether a client that retries takes this error to mean that an earlier attempt has worked.
func (r response) impliesEarlierSuccess() bool {
	return r.status == http.StatusNotFound || alreadyDone.MatchString(r.body)
}

package provider_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/provider"
	"github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// deployment has the stores of a deployment, and an administrator's client. No dispatcher runs.
type deployment struct {
	t    *testing.T
	deps system.Deps
	sys  *system.System
	api  http.Handler
	// env has further variables of the function.
	env map[string]string
	*client.Client
	log lockedBuffer
	// allowedAt is when the dispatcher gets the right to invoke the function "late". It may never invoke "denied".
	allowedAt time.Time
	// timeouts are those of the functions, which default to 3 s.
	timeouts map[string]trigger.FunctionTimeout
}

type lockedBuffer struct {
	sync.Mutex
	bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.Lock()
	defer b.Unlock()
	return b.Buffer.Write(p)
}

func inDeployment(t *testing.T, test func(*testing.T, *deployment)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) { test(t, newDeployment(t, memmeta.New(t))) })
}

func newDeployment(t *testing.T, store meta.Store) *deployment {
	d := &deployment{t: t, deps: system.Deps{Meta: store, Blob: memblob.New(t, time.Now, memblob.Options{}), IDs: seed.IDs(t)}}
	d.connect()
	return d
}

// connect gives the administrator a new process on the stores.
func (d *deployment) connect() {
	d.sys = system.New(d.deps)
	d.api = dryrun.WithRecords(rest.New(d.sys, rest.Deps{SQS: snsapi.ForConfiguration(d.sys, "111122223333")}), d.sys)
	d.Client = reconcile.NewClient(d.api)
}

func (d *deployment) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

// Do is Lambda's Invoke of the consume function.
func (d *deployment) Do(r *http.Request) (*http.Response, error) {
	var e event.DryRun
	_ = json.NewDecoder(r.Body).Decode(&e)
	result := event.DryRunResult{Allowed: true}
	if strings.HasSuffix(e.Function, "denied") || e.Function == "late" && time.Now().Before(d.allowedAt) {
		result = event.DryRunResult{Rejection: "function: the server may not invoke it"}
	}
	if e.ReadTimeout {
		timeout := cmp.Or(d.timeouts[e.Function], trigger.FunctionTimeout{Timeout: 3 * time.Second})
		if !result.Allowed {
			timeout = trigger.FunctionTimeout{Failure: "the server may not read its configuration", Denied: true}
		}
		result = event.DryRunResult{Timeout: &timeout}
	}
	body, _ := json.Marshal(result)
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(bytes.NewReader(body))}, nil
}

// start returns a new instance of the function.
func (d *deployment) start(store meta.Store) *stacks.Provider {
	d.t.Helper()
	env := map[string]string{
		"SPILLWAY_TABLE": "table", "SPILLWAY_BUCKET": "bucket", "AWS_REGION": "eu-west-1", "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test",
		"AWS_ENDPOINT_URL": "http://127.0.0.1", "SPILLWAY_DISPATCHER": "consume", "SPILLWAY_ACCOUNT": "111122223333",
	}
	c, err := host.FromEnvironment("provider", func(name string) string { return env[name] + d.env[name] })
	d.must(err)
	c.AWS.HTTPClient = d
	deps := d.deps
	deps.Meta = store
	p, err := provider.New(c, func(c host.Config) (*host.Host, error) { return host.New(c, deps, &d.log), nil })
	d.must(err)
	return p
}

// inventory lists the topics and links with their parts, as in "orders orders/billing orders/billing! orders@nightly". An
// exclamation mark stands for a trigger.
func (d *deployment) inventory() string {
	d.t.Helper()
	var all []string
	for topic, err := range d.ListTopics(d.t.Context(), "") {
		d.must(err)
		all = append(all, topic.Name)
		if topic.Link != nil {
			continue
		}
		found, err := d.Dependents(d.t.Context(), topic.Name)
		d.must(err)
		for _, part := range found.Dependents {
			name := part.Name
			if strings.HasPrefix(name, "sns-") || len(name) > 30 { // derived from the endpoint
				name = "SNS"
			}
			if format, ok := map[string]string{"subscription": "%s/%s", "trigger": "%s/%s!", "schedule": "%s@%s"}[part.Kind]; ok {
				all = append(all, fmt.Sprintf(format, topic.Name, name))
			}
		}
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

func (d *deployment) has(want string) {
	d.t.Helper()
	if got := d.inventory(); got != want {
		d.t.Fatalf("the deployment has\n%s\nwant\n%s", got, want)
	}
}

// claims leaves out those that only have leftover settings.
func (d *deployment) claims() (stored []string) {
	d.t.Helper()
	for claim, err := range meta.Records[*record.Progress](d.t.Context(), d.deps.Meta, record.DeclarationsRange()) {
		d.must(err)
		if strings.Contains(claim.After, `"declarers"`) || strings.Contains(claim.After, `"layers"`) {
			stored = append(stored, claim.Name+" "+claim.After)
		}
	}
	return stored
}

func (d *deployment) send(topic string) {
	d.t.Helper()
	d.must(errorOf(d.Produce(d.t.Context(), topic, []client.Message{{Body: []byte("x")}}, client.Guard{})))
}

func contains(t *testing.T, got any, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(fmt.Sprint(got), part) {
			t.Errorf("got %v, want it to contain %q", got, part)
		}
	}
}

//go:build clients

package clients

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/sdkworker"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// The workers in scenarios/ have these names built in.
const workerTopic, workerSubscription = "jobs", "worker"

// workerConcurrency is the concurrency of fixture.worker.
const workerConcurrency = 4

// settings are the options of a worker, which scenarios/README.md lists. Omitted options keep the SDK's defaults.
type settings map[string]any

// sdk describes the worker that is written with one SDK. scenarios/README.md says what a worker does.
type sdk struct {
	name    string
	command command
	// failure is the reason with which the SDK must release a message whose handler has failed.
	failure string
}

func (s sdk) isCLI() bool { return s.name == "cli" }

func checkout(t *testing.T) sdkworker.Checkout {
	t.Helper()
	return sdkworker.Checkout(absolute(t, "../../.."))
}

// buildTypeScript compiles the given programs against the TypeScript SDK, and returns the folder with their JavaScript.
func buildTypeScript(t *testing.T, programs ...string) string {
	t.Helper()
	paths := make([]string, len(programs))
	for i, program := range programs {
		paths[i] = absolute(t, program)
	}
	dir := t.TempDir()
	must(t, checkout(t).BuildTypeScript(t.Context(), dir, paths...))
	return dir
}

// pythonCommand runs Python with the SDK of this checkout.
func pythonCommand(t *testing.T, args ...string) command {
	t.Helper()
	python := checkout(t).Python("python", args...)
	return command{args: python.Args, env: python.Env}
}

// deployment is a server process with its own data, and the test's client of it.
type deployment struct {
	*process.Server
	t      *testing.T
	client *client.Client
}

func startDeployment(t *testing.T, binary string) *deployment {
	t.Helper()
	server := process.NewWith(t, process.Options{Binary: binary, Args: func(addr, data string) []string {
		return []string{"serve", "--listen", addr, "--data", data, "--webhook-allow", "localhost"}
	}})
	return deploy(t, server)
}

// deploy starts a server, and connects the test's client to it.
func deploy(t *testing.T, server *process.Server) *deployment {
	t.Helper()
	server.Start()
	c, err := client.New(server.URL(), client.Options{})
	must(t, err)
	t.Cleanup(c.Close)
	return &deployment{Server: server, t: t, client: c}
}

// longClaims configures a subscription whose claims outlast the test, so that only a release makes a message available again.
func longClaims() client.SubscriptionConfig {
	return client.SubscriptionConfig{VisibilityTimeout: client.Seconds(time.Hour)}
}

// longOrderedClaims is longClaims with ordering by key.
func longOrderedClaims() client.SubscriptionConfig {
	config := longClaims()
	config.Ordering = new(wire.OrderingKey)
	return config
}

// create creates a topic with the subscription workerSubscription.
func (d *deployment) create(topic string, config client.SubscriptionConfig) {
	d.t.Helper()
	_, err := d.client.CreateTopic(d.t.Context(), topic, client.TopicConfig{})
	must(d.t, err)
	_, err = d.client.CreateSubscription(d.t.Context(), topic, workerSubscription, config)
	must(d.t, err)
}

// send stores messages of the form "KEY BODY" in one batch, without using a worker.
func (d *deployment) send(messages ...string) {
	d.t.Helper()
	var batch []client.Message
	for _, m := range messages {
		key, body, _ := strings.Cut(m, " ")
		batch = append(batch, client.Message{Key: []byte(key), Body: []byte(body)})
	}
	results, err := d.client.Produce(d.t.Context(), workerTopic, batch, client.Guard{})
	must(d.t, err)
	for _, result := range results {
		must(d.t, result.Err)
	}
}

// pending returns the workers' unfinished messages in the given state, or in any state if that is empty.
func (d *deployment) pending(state string) []*client.PendingMessage {
	d.t.Helper()
	var messages []*client.PendingMessage
	for m, err := range d.client.ListPending(d.t.Context(), workerTopic, workerSubscription, state) {
		must(d.t, err)
		messages = append(messages, m)
	}
	return messages
}

// stored returns the messages of a topic as "KEY BODY", in the order of the log.
func (d *deployment) stored(topic string) []string {
	d.t.Helper()
	var messages []string
	for m, err := range d.client.PeekAll(d.t.Context(), topic, client.PeekOptions{}) {
		must(d.t, err)
		messages = append(messages, fmt.Sprintf("%s %s", m.Key, m.Body))
	}
	return messages
}

// unfinished returns the number of messages that a subscription has not finished.
func (d *deployment) unfinished(topic, subscription string) uint64 {
	d.t.Helper()
	s, err := d.client.GetSubscription(d.t.Context(), topic, subscription)
	must(d.t, err)
	return s.Status.Ready + s.Status.InFlight + s.Status.Delayed
}

// delivery is a call of a worker's handler, which blocks until the test lets it succeed or fail.
type delivery struct {
	message  string // "KEY BODY"
	id       string
	attempt  int
	response chan<- http.Handler
}

func (d delivery) succeed() { d.response <- page{status: http.StatusOK} }
func (d delivery) fail()    { d.response <- page{status: http.StatusInternalServerError} }

// retryAfter makes the handler ask for a redelivery after the given delay.
func (d delivery) retryAfter(delay time.Duration) { d.response <- unavailableFor(delay) }

// cancellation returns the line that a worker prints when the SDK cancels this call of its handler.
func (d delivery) cancellation() string { return "cancelled " + d.id + "\n" }

// fixture is what one scenario runs on: a deployment, an SDK, and the HTTP server to which the workers' handlers report.
type fixture struct {
	*deployment
	sdk
	// worker has workerConcurrency handlers, and long polls of one second.
	worker     command
	handlerURL string
	deliveries chan delivery
}

func newFixture(t *testing.T, binary string, s sdk) *fixture {
	t.Helper()
	return newFixtureOn(t, startDeployment(t, binary), s)
}

func newFixtureOn(t *testing.T, d *deployment, s sdk) *fixture {
	t.Helper()
	deliveries := make(chan delivery, workerConcurrency)
	handler := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the scenario notices a truncated body
		query, response := r.URL.Query(), make(chan http.Handler, 1)
		attempt, _ := strconv.Atoi(query.Get("attempt"))
		select {
		case deliveries <- delivery{query.Get("key") + " " + string(body), query.Get("id"), attempt, response}:
		case <-t.Context().Done():
		}
		select {
		case h := <-response:
			h.ServeHTTP(w, r)
		case <-t.Context().Done():
		}
	}))
	t.Cleanup(handler.Close)
	f := &fixture{deployment: d, sdk: s, handlerURL: handler.URL, deliveries: deliveries}
	f.worker = f.workerWith(settings{"concurrency": workerConcurrency, "wait": 1})
	return f
}

// workerWith returns a worker that has only the given settings.
func (f *fixture) workerWith(s settings) command {
	f.t.Helper()
	return f.command.with(f.t, s)
}

// with returns a worker's command with the given settings.
func (c command) with(t *testing.T, s settings) command {
	t.Helper()
	encoded, err := json.Marshal(s)
	must(t, err)
	c.env = append(slices.Clone(c.env), "WORKER_SETTINGS="+string(encoded))
	return c
}

// produce sends messages with the SDK and waits until they are stored.
func (f *fixture) produce(messages []string) {
	f.t.Helper()
	producer := f.worker.start(f.t, "produce", f.URL())
	producer.writeLines(messages)
	producer.expectExit(0)
}

// next waits for the next call of the consumer's handler.
func (f *fixture) next(consumer *program) (d delivery) {
	f.t.Helper()
	select {
	case d = <-f.deliveries:
	case <-consumer.exited:
		f.t.Fatalf("the consumer ended with %s", consumer.cmd.ProcessState)
	case <-time.After(wait.Limit):
		f.t.Fatal("waiting for a delivery: timed out")
	}
	return d
}

// handle lets the next n deliveries succeed, and returns their messages.
func (f *fixture) handle(consumer *program, n int) []string {
	f.t.Helper()
	return messagesOf(f.succeedNext(consumer, n))
}

func messagesOf(deliveries []delivery) (messages []string) {
	for _, d := range deliveries {
		messages = append(messages, d.message)
	}
	return messages
}

// succeedNext lets the next n deliveries succeed, and returns them.
func (f *fixture) succeedNext(consumer *program, n int) []delivery {
	f.t.Helper()
	deliveries := make([]delivery, n)
	for i := range deliveries {
		deliveries[i] = f.next(consumer)
		deliveries[i].succeed()
	}
	return deliveries
}

// expectWorking sends a message, and expects the consumer to handle it once and to acknowledge it.
func (f *fixture) expectWorking(consumer *program) {
	f.t.Helper()
	const message = "probe body"
	f.send(message)
	handled := f.handle(consumer, 1)
	expectEqual(f.t, "handled", append(handled, f.drain(consumer)...), []string{message})
}

// drain lets deliveries succeed until the subscription has finished every message, and returns their messages.
func (f *fixture) drain(consumer *program) []string {
	f.t.Helper()
	return messagesOf(f.drainTo(consumer, 0))
}

// drainTo lets deliveries succeed until at most n messages are unfinished, and returns them.
func (f *fixture) drainTo(consumer *program, n uint64) []delivery {
	f.t.Helper()
	var deliveries []delivery
	consumer.await(fmt.Sprintf("the subscription to finish all but %d messages", n), func() bool {
		for {
			select {
			case d := <-f.deliveries:
				deliveries = append(deliveries, d)
				d.succeed()
			case <-time.After(20 * time.Millisecond):
				return f.unfinished(workerTopic, workerSubscription) <= n
			}
		}
	})
	return deliveries
}

// stopConsumer expects a consumer to exit cleanly on SIGTERM. It lets late deliveries succeed, which occur if a claim has expired.
func (f *fixture) stopConsumer(consumer *program) {
	f.t.Helper()
	consumer.terminate()
	f.expectCleanExit(consumer)
}

// expectCleanExit lets deliveries succeed until the consumer has exited, and expects the status of a clean stop.
func (f *fixture) expectCleanExit(consumer *program) {
	f.t.Helper()
	go func() {
		for {
			select {
			case d := <-f.deliveries:
				d.succeed()
			case <-consumer.exited:
				return
			}
		}
	}()
	consumer.expectExit(consumer.stopStatus)
}

// numbered returns n messages as "KEY BODY". The bodies count up, and the keys take turns.
func numbered(n int, keys ...string) []string {
	messages := make([]string, n)
	for i := range messages {
		messages[i] = fmt.Sprintf("%s %04d", keys[i%len(keys)], i)
	}
	return messages
}

func keyOf(message string) string { return strings.Fields(message)[0] }

func sorted(messages []string) []string { return slices.Sorted(slices.Values(messages)) }

// byKey groups messages by key, and keeps the order within each key.
func byKey(messages []string) []string {
	return slices.SortedStableFunc(slices.Values(messages), func(a, b string) int {
		return strings.Compare(keyOf(a), keyOf(b))
	})
}

func expectEqual(t *testing.T, what string, got, want []string) {
	t.Helper()
	must(t, checkEqual(what, got, want))
}

func checkEqual(what string, got, want []string) error {
	if !slices.Equal(got, want) {
		return fmt.Errorf("%s:\ngot  %d: %q\nwant %d: %q", what, len(got), got, len(want), want)
	}
	return nil
}

func expectValue[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	must(t, checkValue(what, got, want))
}

func checkValue[T comparable](what string, got, want T) error {
	if got != want {
		return fmt.Errorf("%s: got %v, want %v", what, got, want)
	}
	return nil
}

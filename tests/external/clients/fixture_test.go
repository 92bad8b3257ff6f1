//go:build clients

package clients

import (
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
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// The workers in scenarios/ have these values built in.
const (
	workerTopic, workerSubscription = "jobs", "worker"
	workerConcurrency               = 4
)

// sdk describes the worker that is written with one SDK. scenarios/README.md says what a worker does.
type sdk struct {
	worker command
	// failure is the reason with which the SDK must release a message whose handler has failed.
	failure string
}

// buildTypeScript builds a copy of the TypeScript SDK, compiles the given programs against it with the strict type checker, and
// returns the folder with their JavaScript. Programs inside a package can import that package by its name.
func buildTypeScript(t *testing.T, programs ...string) string {
	t.Helper()
	_, _, node := installed(t)
	dir := t.TempDir()
	run(t, "../../../sdk/typescript", []string{"sh", "-c", `cp -R src *.json "$0"`, dir})
	run(t, ".", slices.Concat([]string{"cp"}, programs, []string{dir}))
	run(t, dir, []string{"ln", "-s", node, "node_modules"})
	run(t, dir, []string{"npm", "run", "prepare"})
	compile(t, dir)
	return dir
}

// pythonCommand runs Python with the SDK of this checkout.
func pythonCommand(t *testing.T, args ...string) command {
	t.Helper()
	_, python, _ := installed(t)
	return command{
		args: append([]string{python + "/python"}, args...),
		env:  []string{"PYTHONPATH=" + absolute(t, "../../../sdk/python/src")},
	}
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
	server.Start()
	c, err := client.New(server.URL(), client.Options{})
	must(t, err)
	t.Cleanup(c.Close)
	return &deployment{Server: server, t: t, client: c}
}

// create creates a topic with the subscription workerSubscription.
func (d *deployment) create(topic string, config client.SubscriptionConfig) {
	d.t.Helper()
	_, err := d.client.CreateTopic(d.t.Context(), topic, client.TopicConfig{})
	must(d.t, err)
	_, err = d.client.CreateSubscription(d.t.Context(), topic, workerSubscription, config)
	must(d.t, err)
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
	message string // "KEY BODY"
	id      string
	attempt int
	status  chan<- int
}

func (d delivery) succeed() { d.status <- http.StatusOK }
func (d delivery) fail()    { d.status <- http.StatusInternalServerError }

// fixture is what one scenario runs on: a deployment, an SDK, and the HTTP server to which the workers' handlers report.
type fixture struct {
	*deployment
	sdk
	handlerURL string
	deliveries chan delivery
}

func newFixture(t *testing.T, binary string, s sdk) *fixture {
	t.Helper()
	deliveries := make(chan delivery, workerConcurrency)
	handler := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the scenario notices a truncated body
		query, status := r.URL.Query(), make(chan int, 1)
		attempt, _ := strconv.Atoi(query.Get("attempt"))
		select {
		case deliveries <- delivery{query.Get("key") + " " + string(body), query.Get("id"), attempt, status}:
		case <-t.Context().Done():
		}
		select {
		case code := <-status:
			w.WriteHeader(code)
		case <-t.Context().Done():
		}
	}))
	t.Cleanup(handler.Close)
	return &fixture{deployment: startDeployment(t, binary), sdk: s, handlerURL: handler.URL, deliveries: deliveries}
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
	var messages []string
	for range n {
		d := f.next(consumer)
		messages = append(messages, d.message)
		d.succeed()
	}
	return messages
}

// drain lets deliveries succeed until the subscription has finished every message, and returns their messages.
func (f *fixture) drain(consumer *program) []string {
	f.t.Helper()
	var messages []string
	consumer.await("the subscription to finish", func() bool {
		for {
			select {
			case d := <-f.deliveries:
				messages = append(messages, d.message)
				d.succeed()
			case <-time.After(20 * time.Millisecond):
				return f.unfinished(workerTopic, workerSubscription) == 0
			}
		}
	})
	return messages
}

// stopConsumer expects a consumer to exit cleanly on SIGTERM. It lets late deliveries succeed, which occur if a claim has expired.
func (f *fixture) stopConsumer(consumer *program) {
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
	consumer.stop()
}

// numbered returns n messages as "KEY BODY". The bodies count up, and the keys take turns.
func numbered(n int, keys ...string) []string {
	messages := make([]string, n)
	for i := range messages {
		messages[i] = fmt.Sprintf("%s %04d", keys[i%len(keys)], i)
	}
	return messages
}

func sorted(messages []string) []string { return slices.Sorted(slices.Values(messages)) }

// byKey groups messages by key, and keeps the order within each key.
func byKey(messages []string) []string {
	return slices.SortedStableFunc(slices.Values(messages), func(a, b string) int {
		return strings.Compare(strings.Fields(a)[0], strings.Fields(b)[0])
	})
}

func expectEqual(t *testing.T, what string, got, want []string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Fatalf("%s:\ngot  %d: %q\nwant %d: %q", what, len(got), got, len(want), want)
	}
}

//go:build clients

package clients

import (
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestScenarios runs every scenario with every SDK, and then the tests that need the same builds.
func TestScenarios(t *testing.T) {
	t.Parallel()
	server := process.Build(t)
	w := buildWorkers(t)
	for language, s := range w.sdks() {
		for name, scenario := range map[string]func(*testing.T, *fixture){
			"failing handlers":      failingHandlers,
			"slow key":              slowKey,
			"server restart":        serverRestart,
			"large body":            largeBody,
			"orderly stop":          orderlyStop,
			"endpoint away":         endpointAway,
			"different deployments": differentDeployments,
			"failover to other":     failoverToOtherDeployment,
		} {
			t.Run(language+"/"+name, func(t *testing.T) {
				t.Parallel()
				scenario(t, newFixture(t, server, s))
			})
		}
	}
	t.Run("one trace", func(t *testing.T) {
		t.Parallel()
		oneTrace(t, startDeployment(t, server), [...]command{
			pythonCommand(t, "scenarios/traced.py"),
			{args: []string{"node", w.typescript + "/traced.js"}},
			{args: []string{w.goWorker, "traced"}},
		})
	})
	t.Run("FastAPI example", func(t *testing.T) {
		t.Parallel()
		fastAPIExample(t, startDeployment(t, server))
	})
}

// TestScenarios_Smoke runs two scenarios with every SDK.
func TestScenarios_Smoke(t *testing.T) {
	t.Parallel()
	server := process.Build(t)
	for language, s := range buildWorkers(t).sdks() {
		for name, scenario := range map[string]func(*testing.T, *fixture){"slow key": slowKey, "server restart": serverRestart} {
			t.Run(language+"/"+name, func(t *testing.T) {
				t.Parallel()
				scenario(t, newFixture(t, server, s))
			})
		}
	}
}

// workers holds the programs of scenarios/.
type workers struct {
	// typescript is the folder with the compiled TypeScript workers.
	typescript            string
	goWorker              string
	python, pythonAsyncio command
}

func buildWorkers(t *testing.T) workers {
	t.Helper()
	return workers{
		typescript:    buildTypeScript(t, "scenarios/worker.ts", "scenarios/traced.ts"),
		goWorker:      process.Build(t, "-tags", "clients", "./scenarios/goworker"),
		python:        pythonCommand(t, "scenarios/worker.py"),
		pythonAsyncio: pythonCommand(t, "scenarios/worker_async.py"),
	}
}

// sdks returns the SDKs by name.
func (w workers) sdks() map[string]sdk {
	return map[string]sdk{
		"go":         {command{args: []string{w.goWorker}}, "*main.rejectedError: status 500"},
		"python":     {w.python, "ValueError: status 500"},
		"asyncio":    {w.pythonAsyncio, "ValueError: status 500"},
		"typescript": {command{args: []string{"node", w.typescript + "/worker.js"}}, "RangeError: status 500"},
	}
}

// failingHandlers fails 5% of the messages twice, on a subscription without a backoff.
func failingHandlers(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{})
	messages := numbered(200, "a", "b", "c")
	f.produce(messages)
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)

	var handled []string
	failedAt := map[string]time.Time{}
	for len(handled) < len(messages) {
		d := f.next(consumer)
		if at, failed := failedAt[d.message]; failed {
			// This is a lower bound, so a slow machine cannot break it. The server rounds times to milliseconds.
			if waited, want := time.Since(at), time.Second<<(d.attempt-2); waited < want-10*time.Millisecond {
				t.Errorf("attempt %d of %q came %v after the failure, want at least %v", d.attempt, d.message, waited, want)
			}
			if reason := lastFailure(t, f, d.id); reason != f.failure {
				t.Errorf("the reason of %q is %q, want %q", d.message, reason, f.failure)
			}
		}
		if slices.Index(messages, d.message)%20 == 0 && d.attempt <= 2 {
			failedAt[d.message] = time.Now()
			d.fail()
			continue
		}
		handled = append(handled, d.message)
		d.succeed()
	}
	if len(failedAt) != len(messages)/20 {
		t.Errorf("%d messages failed, want %d", len(failedAt), len(messages)/20)
	}
	expectEqual(t, "handled", sorted(append(handled, f.drain(consumer)...)), sorted(messages))
	f.stopConsumer(consumer)
}

// lastFailure returns the reason that the server has recorded for a pending message.
func lastFailure(t *testing.T, f *fixture, id string) string {
	t.Helper()
	for m, err := range f.client.ListPending(t.Context(), workerTopic, workerSubscription, "") {
		if must(t, err); m.ID == id {
			return m.Reason
		}
	}
	t.Fatalf("message %s is not pending", id)
	return ""
}

// slowKey blocks the first message of one key until all messages of the other keys are handled and acknowledged.
func slowKey(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{Ordering: client.Of(wire.OrderingKey)})
	const perKey = 20
	slow, others := numbered(perKey, "slow"), numbered(5*perKey, "a", "b", "c", "d", "e")
	f.produce(slow)
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	blocked := f.next(consumer)
	f.produce(others) // only now, so that the consumer has to claim again while its handler is running

	handled := f.handle(consumer, len(others))
	expectEqual(t, "handled while the slow key is blocked", byKey(handled), byKey(others))
	consumer.await("the other keys' acknowledgements", func() bool { return f.unfinished(workerTopic, workerSubscription) == perKey })
	blocked.succeed()
	expectEqual(t, "the slow key", append([]string{blocked.message}, f.drain(consumer)...), slow)
	f.stopConsumer(consumer)
}

// serverRestart kills the server while a handler is running, and after a batch is stored but before the producer has the response.
func serverRestart(t *testing.T, f *fixture) {
	// A claim whose response the kill destroys hides its messages for this long.
	f.create(workerTopic, client.SubscriptionConfig{VisibilityTimeout: client.Seconds(3 * time.Second)})
	var loseResponse atomic.Bool
	stored, killed := make(chan struct{}), make(chan struct{})
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: f.Addr})
	forward.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost || !loseResponse.CompareAndSwap(true, false) {
			forward.ServeHTTP(w, r)
			return
		}
		forward.ServeHTTP(httptest.NewRecorder(), r)
		close(stored)
		select {
		case <-killed:
		case <-t.Context().Done():
		}
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(gateway.Close)

	messages := numbered(150, "a", "b", "c")
	producer, consumer := f.worker.start(t, "produce", gateway.URL), f.worker.start(t, "consume", f.URL(), f.handlerURL)
	producer.writeLines(messages[:50])
	handled := f.handle(consumer, 49)
	running := f.next(consumer)
	loseResponse.Store(true)
	producer.writeLines(messages[50:100])
	wait.Receive(t, "a batch to be stored", stored)

	f.Kill()
	close(killed)
	running.succeed()
	producer.writeLines(messages[100:])
	f.Start()

	producer.expectExit(0)
	expectEqual(t, "stored", byKey(f.stored(workerTopic)), byKey(messages))
	// Delivery is at least once, so a message may have been handled twice.
	handled = slices.Concat(handled, []string{running.message}, f.drain(consumer))
	expectEqual(t, "handled", slices.Compact(sorted(handled)), sorted(messages))
	f.stopConsumer(consumer)
}

// largeBody has one process send and receive a body that is larger than the memory which that process may use.
func largeBody(t *testing.T, f *fixture) {
	const size, memoryCap = 200_000_000, 180_000_000
	f.create(workerTopic, client.SubscriptionConfig{})
	file, err := os.Create(filepath.Join(t.TempDir(), "body"))
	must(t, err)
	digest := sha256.New()
	_, err = io.CopyN(io.MultiWriter(file, digest), rand.NewChaCha8([32]byte{}), size)
	must(t, err)
	must(t, file.Close())

	worker := f.worker.start(t, "transfer", f.URL(), f.handlerURL, file.Name())
	expectEqual(t, "digests", append(f.handle(worker, 1), f.drain(worker)...), []string{fmt.Sprintf("large %x", digest.Sum(nil))})
	peak := stopAndMeasure(t, worker)
	if t.Logf("peak resident memory: %d MB", peak/1e6); peak > memoryCap {
		t.Errorf("the worker's memory exceeded the cap of %d MB", int(memoryCap/1e6))
	}
}

// stopAndMeasure stops a program and returns its peak resident memory in bytes.
func stopAndMeasure(t *testing.T, p *program) int64 {
	t.Helper()
	if runtime.GOOS != "linux" {
		p.stop()
		usage, _ := p.cmd.ProcessState.SysUsage().(*syscall.Rusage)
		return usage.Maxrss // bytes on macOS
	}
	// On Linux, Maxrss would include the memory that the test itself had when it started the program.
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	must(t, err)
	_, value, _ := strings.Cut(string(status), "VmHWM:")
	var kibibytes int64
	_, err = fmt.Sscan(value, &kibibytes)
	must(t, err)
	p.stop()
	return kibibytes << 10
}

// orderlyStop stops a consumer whose handlers are all busy, and which has claimed further messages.
func orderlyStop(t *testing.T, f *fixture) {
	// No claim expires during the test, so only a release makes a message available again.
	f.create(workerTopic, client.SubscriptionConfig{VisibilityTimeout: client.Seconds(time.Hour)})
	messages := numbered(30, "a", "b", "c")
	f.produce(messages)
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	var running []delivery
	for range workerConcurrency {
		running = append(running, f.next(consumer))
	}
	consumer.terminate()
	consumer.awaitOutput("stopping\n")
	var seen []string
	for _, d := range running {
		seen = append(seen, d.message)
		d.succeed()
	}
	consumer.expectExit(0) // a handler that started after the signal would block this

	rest, err := f.client.Claim(t.Context(), workerTopic, workerSubscription, client.ClaimOptions{MaxMessages: len(messages)})
	must(t, err)
	for _, m := range rest {
		if seen = append(seen, fmt.Sprintf("%s %s", m.Key, m.Body)); m.Attempt != 1 {
			t.Errorf("the stop counted a delivery of %s: this is attempt %d", m.Body, m.Attempt)
		}
	}
	expectEqual(t, "handled or available", sorted(seen), sorted(messages))
	if n := f.unfinished(workerTopic, workerSubscription); n != uint64(len(rest)) {
		t.Errorf("%d messages are unfinished, want the %d that no handler received", n, len(rest))
	}
}

// endpointAway gives the workers three addresses of one deployment. The first is away from the start, and the second fails later.
func endpointAway(t *testing.T, f *fixture) {
	// A claim whose response is lost hides its messages for this long.
	f.create(workerTopic, client.SubscriptionConfig{VisibilityTimeout: client.Seconds(3 * time.Second)})
	failing := proxy.New(t, f.Addr)
	endpoints := fmt.Sprintf("http://%s,http://%s,%s", process.FreeAddress(t), failing.Addr, f.URL())
	messages := numbered(60, "a", "b", "c")
	producer, consumer := f.worker.start(t, "produce", endpoints), f.worker.start(t, "consume", endpoints, f.handlerURL)
	producer.writeLines(messages[:30])
	handled := f.handle(consumer, 30)

	failing.Cut()
	producer.writeLines(messages[30:])
	producer.expectExit(0)
	expectEqual(t, "stored", byKey(f.stored(workerTopic)), byKey(messages))
	expectEqual(t, "handled", slices.Compact(sorted(append(handled, f.drain(consumer)...))), sorted(messages))
	f.stopConsumer(consumer)
}

// differentDeployments gives a producer the addresses of two unrelated servers, each of which has the topic.
func differentDeployments(t *testing.T, f *fixture) {
	other := startDeployment(t, f.Binary())
	f.create(workerTopic, client.SubscriptionConfig{})
	other.create(workerTopic, client.SubscriptionConfig{})
	// On a busy machine a server may respond so late that the SDK considers it away. failoverToOtherDeployment covers that case.
	for accepted := range 10 {
		producer := f.worker.start(t, "produce", f.URL()+","+other.URL())
		producer.writeLines(numbered(1, "a"))
		if producer.wait() == 0 {
			continue
		}
		expectRefusal(t, producer, f.Addr, other.Addr)
		if stored := append(f.stored(workerTopic), other.stored(workerTopic)...); len(stored) != accepted {
			t.Errorf("%d messages are stored, want %d", len(stored), accepted)
		}
		return
	}
	t.Error("the producer accepts the addresses of different deployments")
}

// failoverToOtherDeployment makes the workers fail over to an address that was away at first, and at which an unrelated server has
// started since.
func failoverToOtherDeployment(t *testing.T, f *fixture) {
	other := startDeployment(t, f.Binary())
	f.create(workerTopic, client.SubscriptionConfig{})
	other.create(workerTopic, client.SubscriptionConfig{})
	other.Kill()
	endpoints, messages := f.URL()+","+other.URL(), numbered(2, "a")
	producer, consumer := f.worker.start(t, "produce", endpoints), f.worker.start(t, "consume", endpoints, f.handlerURL)
	producer.writeLines(messages[:1])
	expectEqual(t, "handled", append(f.handle(consumer, 1), f.drain(consumer)...), messages[:1])

	other.Start()
	f.Kill()
	producer.writeLines(messages[1:])
	expectRefusal(t, producer)
	expectRefusal(t, consumer)
	expectEqual(t, "stored in the other deployment", other.stored(workerTopic), nil)
}

// expectRefusal expects a worker to fail with the code wrong_deployment, and with a message that names the addresses.
func expectRefusal(t *testing.T, worker *program, addresses ...string) {
	t.Helper()
	worker.expectExit(1)
	for _, want := range append(addresses, "error wrong_deployment: ") {
		if !strings.Contains(worker.output(), want) {
			t.Errorf("the error does not contain %q", want)
		}
	}
}

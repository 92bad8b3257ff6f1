//go:build clients

package clients

import (
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestCeleryGuide runs the code in the Celery section of docs/guides/moving.md, and checks what that section says.
func TestCeleryGuide(t *testing.T) {
	t.Parallel()
	binary := buildServer(t)
	for name, test := range map[string]func(*testing.T, *celeryApp){
		"graceful restart":         func(t *testing.T, c *celeryApp) { c.expectRecovery(func() { must(t, c.Stop(wait.Limit)) }) },
		"kill":                     func(_ *testing.T, c *celeryApp) { c.expectRecovery(c.Kill) },
		"countdown":                celeryCountdown,
		"short visibility timeout": celeryShortVisibilityTimeout,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, startCelery(t, binary))
		})
	}
}

// celeryApp is a server, a worker with Celery's default pool, and a program that sends tasks.
type celeryApp struct {
	*deployment
	worker, caller *program
}

func startCelery(t *testing.T, binary string) *celeryApp {
	t.Helper()
	c := &celeryApp{deployment: startDeployment(t, binary)}
	const broker = "sqs://127.0.0.1:8080"
	code := codeBlock(t, "docs/guides/moving.md", "python", broker, "Celery(")
	dir := t.TempDir()
	write(t, dir+"/guide.py", strings.ReplaceAll(code, broker, "sqs://"+c.Addr))
	run(t, "sqs", []string{"cp", "celery_tasks.py", dir})

	python := pythonCommand(t)
	python.env = append(awsEnvironment(t, c.URL()), "PYTHONPATH="+dir)
	c.worker = python.start(t, "-m", "celery", "--app", "celery_tasks", "worker", "--concurrency", "1")
	c.caller = python.start(t, "-m", "celery_tasks")
	c.runTask("first", `{}`)
	return c
}

// runTask sends a task with the given options of apply_async, and waits until it has run and the queue is empty.
func (c *celeryApp) runTask(name, options string) {
	c.t.Helper()
	c.caller.writeLines([]string{name + " " + options})
	c.worker.awaitOutput("ran " + name + "\n")
	c.worker.await("the queue to be empty", func() bool { return c.unfinished("celery", "sqs") == 0 })
}

// expectRecovery stops the server, starts it again once a poll has failed, and expects the worker to continue.
func (c *celeryApp) expectRecovery(stopServer func()) {
	stopServer()
	c.dropNextConnection()
	c.Start()
	c.runTask("second", `{}`)
	c.worker.stop()
	expectEqual(c.t, "tasks", c.worker.linesAfter("ran "), []string{"first", "second"})
}

// dropNextConnection listens at the stopped server's address. A quick restart could otherwise fall between two polls.
func (c *celeryApp) dropNextConnection() {
	listener, err := new(net.ListenConfig).Listen(c.t.Context(), "tcp", c.Addr)
	must(c.t, err)
	defer func() { _ = listener.Close() }()
	var dropped atomic.Bool
	go func() {
		if conn, err := listener.Accept(); err == nil {
			_ = conn.Close()
			dropped.Store(true)
		}
	}()
	c.worker.await("a poll during the outage", dropped.Load)
}

// celeryCountdown expects the guide's visibility timeout to reach the queue, and a countdown below it to run once.
func celeryCountdown(t *testing.T, c *celeryApp) {
	s, err := c.client.GetSubscription(t.Context(), "celery", "sqs")
	must(t, err)
	if got := *s.Config.VisibilityTimeout; got != 7200 {
		t.Errorf("the queue's visibility timeout is %v s, want the guide's 7200", got)
	}
	c.expectOneDelayedRun("countdown")
	c.worker.stop()
}

// celeryShortVisibilityTimeout delays tasks beyond the visibility timeout. DelaySeconds runs a task once, and a countdown repeats it.
func celeryShortVisibilityTimeout(t *testing.T, c *celeryApp) {
	config := client.SubscriptionConfig{VisibilityTimeout: client.Seconds(celeryDelay / 2)}
	_, err := c.client.UpdateSubscription(t.Context(), "celery", "sqs", config)
	must(t, err)
	c.expectOneDelayedRun("DelaySeconds")

	c.runTask("repeated", fmt.Sprintf(`{"countdown": %v}`, (2*celeryDelay).Seconds()))
	c.worker.await("the repetition that the guide warns of", func() bool { return len(c.worker.linesAfter("ran repeated")) > 1 })
	c.worker.stop()
}

const celeryDelay = 10 * time.Second

// expectOneDelayedRun sends a task that the named option of apply_async delays by celeryDelay.
func (c *celeryApp) expectOneDelayedRun(option string) {
	c.t.Helper()
	start := time.Now()
	c.runTask("delayed", fmt.Sprintf(`{%q: %v}`, option, celeryDelay.Seconds()))
	if waited := time.Since(start); waited < celeryDelay {
		c.t.Errorf("the task ran after %v, want at least %v", waited, celeryDelay)
	}
	c.runTask("last", `{}`) // a repetition would run before this task
	expectEqual(c.t, "tasks", c.worker.linesAfter("ran "), []string{"first", "delayed", "last"})
}

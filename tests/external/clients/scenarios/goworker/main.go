//go:build clients

// Command goworker is the scenarios' worker for the Go SDK and for the command line. See ../README.md.
package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const topic, subscription = "jobs", "worker"

type rejectedError struct{ status int }

func (e *rejectedError) Error() string { return fmt.Sprint("status ", e.status) }

func main() {
	if err := run(context.Background(), os.Args[1], os.Args[2], os.Args[3:]); err != nil {
		fmt.Fprintf(os.Stderr, "error %s: %v\n", queue.CodeOf(err), err)
		os.Exit(1)
	}
}

func run(ctx context.Context, command, endpoint string, args []string) error {
	if command == "traced" {
		return forwardTraced(ctx, endpoint, args[0], args[1])
	}
	if command == "echo-body" {
		return echoFromCLI(ctx, endpoint)
	}
	if command == "report" {
		return reportFromCLI(ctx, endpoint, os.Stdin)
	}
	var s settings
	if err := json.Unmarshal([]byte(os.Getenv("WORKER_SETTINGS")), &s); err != nil {
		return err
	}
	if command == "read-body" {
		return readBodyFromCLI(s, endpoint)
	}
	if binary := os.Getenv("WORKER_CLI"); binary != "" {
		return execCLI(ctx, s, binary, command, endpoint, args)
	}
	c, err := client.New(endpoint, s.clientOptions())
	if err != nil {
		return err
	}
	defer c.Close()
	switch command {
	case "produce":
		return produce(ctx, c, s)
	case "consume":
		return consume(ctx, c, s, func(ctx context.Context, m *client.Received) error { return report(ctx, args[0], m, m.Body) })
	case "open":
		return openQueue(ctx, c, args[0], args[1])
	case "upload":
		return upload(ctx, c, s, args)
	case "download":
		return download(ctx, c, s, args[0])
	case "echo":
		return consume(ctx, c, s, func(ctx context.Context, m *client.Received) error { return echo(ctx, args[0], m) })
	case "block":
		return consume(ctx, c, s, block)
	case "await-cancellation":
		return consume(ctx, c, s, awaitCancellation)
	default:
		if err := sendFile(ctx, c, args[1]); err != nil {
			return err
		}
		return consume(ctx, c, s, func(ctx context.Context, m *client.Received) error { return reportDigest(ctx, args[0], m) })
	}
}

func openQueue(ctx context.Context, c *client.Client, limit, ordering string) error {
	n, err := strconv.Atoi(limit)
	if err != nil {
		return err
	}
	_, err = c.JobQueue(ctx, "videos", client.JobQueueConfig{Subscription: client.SubscriptionConfig{MaxInFlightPerKey: &n, Ordering: &ordering}})
	return err
}

func produce(ctx context.Context, c *client.Client, s settings) error {
	producer, err := client.NewProducer(c, topic, client.ProducerOptions{Ordered: true, DeliveryTimeout: seconds(s.RetryFor)})
	if err != nil {
		return err
	}
	var futures []*client.Future
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if lines.Text() == "flush" {
			startFlush(ctx, producer)
			continue
		}
		key, body, _ := strings.Cut(lines.Text(), " ")
		future, err := producer.Send(ctx, client.Message{Key: []byte(key), Body: []byte(body)})
		if err != nil {
			return err
		}
		futures = append(futures, future)
	}
	for _, future := range futures {
		if _, err := future.Wait(ctx); err != nil {
			return err
		}
	}
	return producer.Close(ctx)
}

// watchedContext reports when a function begins to wait for it.
type watchedContext struct {
	context.Context
	onWait func()
}

func (c watchedContext) Done() <-chan struct{} {
	c.onWait()
	return c.Context.Done()
}

// startFlush returns once the flush waits for the messages so far, or has ended.
func startFlush(ctx context.Context, producer *client.Producer) {
	started := make(chan struct{})
	markStarted := sync.OnceFunc(func() { close(started) })
	go func() {
		defer markStarted()
		if err := producer.Flush(watchedContext{ctx, markStarted}); err != nil {
			fmt.Fprintln(os.Stderr, "flush failed")
			return
		}
		fmt.Fprintln(os.Stderr, "flush succeeded")
	}()
	<-started
	fmt.Fprintln(os.Stderr, "flush started")
}

func sendFile(ctx context.Context, c *client.Client, path string) error {
	file, err := os.Open(path) // #nosec G304 G703 -- the test's own
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	object, err := c.Upload(ctx, topic, file, info.Size())
	if err != nil {
		return err
	}
	reference := client.Reference{Object: object, Message: client.Message{Key: []byte("large")}}
	results, err := c.Reference(ctx, topic, []client.Reference{reference}, client.Guard{})
	if err != nil {
		return err
	}
	return results[0].Results[0].Err
}

func consume(ctx context.Context, c *client.Client, s settings, handler client.Handler) error {
	consumer, err := client.NewConsumer(c, topic, subscription, s.consumerOptions())
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM)
	go func() {
		<-terminated
		stop() // unlike context.AfterFunc, this prints only after the consumer's own contexts have ended too
		fmt.Fprintln(os.Stderr, "stopping")
	}()
	if s.Health {
		stopReporting := reportHealth(consumer)
		defer stopReporting()
	}
	if err := consumer.Run(ctx, handler); err != nil {
		return err
	}
	fmt.Fprintln(os.Stderr, "run returned")
	return nil
}

func block(_ context.Context, m *client.Received) error {
	fmt.Fprintf(os.Stderr, "handling %s\n", m.Key)
	n, err := strconv.Atoi(string(m.Body))
	if err != nil {
		return err
	}
	time.Sleep(seconds(n))
	return nil
}

func awaitCancellation(ctx context.Context, m *client.Received) error {
	fmt.Fprintf(os.Stderr, "handling %s\n", m.Key)
	<-ctx.Done()
	return ctx.Err()
}

func reportDigest(ctx context.Context, handlerURL string, m *client.Received) error {
	body, err := m.Open(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()
	digest := sha256.New()
	if _, err := io.Copy(digest, body); err != nil {
		return err
	}
	return report(ctx, handlerURL, m, fmt.Appendf(nil, "%x", digest.Sum(nil)))
}

func echo(ctx context.Context, handlerURL string, m *client.Received) error {
	body, err := m.Bytes(ctx)
	if err != nil {
		return err
	}
	m.SetResult(body, nil)
	return report(ctx, handlerURL, m, fmt.Appendf(nil, "%x", sha256.Sum256(body)))
}

func report(ctx context.Context, handlerURL string, m *client.Received, body []byte) error {
	query := url.Values{"id": {m.ID.String()}, "key": {string(m.Key)}, "attempt": {strconv.Itoa(int(m.Attempt))}}
	stopWatching := context.AfterFunc(ctx, func() { fmt.Fprintln(os.Stderr, "cancelled", query.Get("id")) })
	defer stopWatching()
	return post(context.WithoutCancel(ctx), handlerURL, query, bytes.NewReader(body))
}

func post(ctx context.Context, handlerURL string, query url.Values, body io.Reader) error {
	// #nosec G704 -- the test's own server
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, handlerURL+"?"+query.Encode(), body)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req) // #nosec G704 -- the test's own server
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if reason := resp.Header.Get("Dead-Letter"); reason != "" {
		return client.DeadLetter(errors.New(reason))
	}
	if delay, err := strconv.Atoi(resp.Header.Get("Postpone")); err == nil {
		return client.Postpone(seconds(delay))
	}
	if delay, err := strconv.Atoi(resp.Header.Get("Retry-After")); err == nil {
		return client.RetryAfter(seconds(delay), &rejectedError{resp.StatusCode})
	}
	if resp.StatusCode != http.StatusOK {
		return &rejectedError{resp.StatusCode}
	}
	return nil
}

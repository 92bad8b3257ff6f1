package client_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

// These tests use the real engine, because order by key depends on the server and the consumer together.

func startConsumer(t *testing.T, c *client.Client, o client.ConsumerOptions, h client.Handler) (consumer *client.Consumer, stop func()) {
	consumer, err := client.NewConsumer(c, "t", "s", o)
	noError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- consumer.Run(ctx, h) }()
	return consumer, func() {
		cancel()
		noError(t, <-done)
	}
}

// produceKeyed sends messages with the bodies 0 to n-1.
func produceKeyed(t *testing.T, c *client.Client, n int, key func(i int) int) {
	messages := make([]client.Message, n)
	for i := range messages {
		messages[i] = client.Message{Key: fmt.Append(nil, key(i)), Body: fmt.Append(nil, i)}
	}
	_, err := c.Produce(t.Context(), "t", messages, client.Guard{})
	noError(t, err)
}

// A handler that ignores its timeout keeps its claim. The next message with its key is released, but does not start.
func TestTimedOutHandlerKeepsItsKey(t *testing.T) {
	simulated(t, 0, client.TopicConfig{}, func(t *testing.T, c *client.Client) {
		produceBodies(t, c, nil, "first", "second")
		started, errs, finish := make(chan string, 10), make(chan error, 10), make(chan struct{})
		o := client.ConsumerOptions{HandlerTimeout: time.Second, OnError: func(err error) { errs <- err }}
		consumer, stop := startConsumer(t, c, o, func(_ context.Context, m *client.Received) error {
			started <- fmt.Sprintf("%s %d", m.Body, m.Attempt)
			<-finish
			return nil
		})
		time.Sleep(time.Minute)
		if h := consumer.Health(); len(started) != 1 || h.Waiting != 0 {
			t.Errorf("%d handlers started and %d messages wait, want 1 and 0", len(started), h.Waiting)
		}
		close(finish)
		for _, want := range []string{"first 1", "first 2", "second 1"} {
			if got := <-started; got != want {
				t.Errorf("handled %q, want %q", got, want)
			}
		}
		stop()
		if n := len(errs); n != 1 || !errors.Is(<-errs, client.ErrHandlerTimeout) {
			t.Errorf("got %d errors, want one timeout", n)
		}
	})
}

func TestGivingBackKeepsOrderByKey(t *testing.T) {
	simulated(t, 0, client.TopicConfig{}, func(t *testing.T, c *client.Client) {
		const total, keys = 600, 12
		produceKeyed(t, c, total, func(i int) int { return i % keys })
		var done [keys]atomic.Int64
		var remaining sync.WaitGroup
		remaining.Add(total)
		for range 2 {
			_, stop := startConsumer(t, c, client.ConsumerOptions{Parallelism: 1}, func(_ context.Context, m *client.Received) error {
				defer remaining.Done()
				i, err := strconv.ParseInt(string(m.Body), 10, 64)
				if before := done[i%keys].Load(); before != i/keys || m.Attempt != 1 {
					t.Errorf("attempt %d of message %d started after %d messages of its key", m.Attempt, i, before)
				}
				if i%67 == 66 {
					time.Sleep(3 * time.Second)
				}
				done[i%keys].Add(1)
				return err
			})
			t.Cleanup(stop)
		}
		remaining.Wait()
	})
}

func TestSlowKeyDoesNotStarveOtherKeys(t *testing.T) {
	simulated(t, 0, client.TopicConfig{}, func(t *testing.T, c *client.Client) {
		produceKeyed(t, c, 50, func(int) int { return -1 })
		var fast atomic.Int64
		consumer, stop := startConsumer(t, c, client.ConsumerOptions{}, func(_ context.Context, m *client.Received) error {
			if string(m.Key) == "-1" {
				time.Sleep(20 * time.Second)
			} else {
				fast.Add(1)
			}
			return nil
		})
		defer stop()
		time.Sleep(time.Second)
		produceKeyed(t, c, 500, func(i int) int { return i })
		time.Sleep(10 * time.Second)
		if h := consumer.Health(); fast.Load() != 500 || h.Waiting != 7 {
			t.Errorf("%d other messages were handled and %d wait for the slow key, want 500 and 7", fast.Load(), h.Waiting)
		}
	})
}

func TestKeyThatTurnsSlowGivesBackItsFollowers(t *testing.T) {
	for name, row := range map[string]struct {
		options client.ConsumerOptions
		waiting int
	}{
		"the only slot":     {options: client.ConsumerOptions{Parallelism: 1}},
		"a slot is free":    {options: client.ConsumerOptions{Parallelism: 2}, waiting: 5},
		"explicit prefetch": {options: client.ConsumerOptions{Parallelism: 1, Prefetch: 10}, waiting: 5},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 0, client.TopicConfig{}, func(t *testing.T, c *client.Client) {
				const total, fast = 10, 3
				produceKeyed(t, c, total, func(int) int { return 0 })
				var started atomic.Int64
				consumer, stop := startConsumer(t, c, row.options, func(_ context.Context, m *client.Received) error {
					i := started.Add(1) - 1
					if string(m.Body) != strconv.FormatInt(i, 10) || m.Attempt != 1 {
						t.Errorf("handler %d got attempt %d of message %s", i, m.Attempt, m.Body)
					}
					if i >= fast {
						time.Sleep(4 * time.Second)
					}
					return nil
				})
				defer stop()
				time.Sleep(7 * time.Second)
				if h := consumer.Health(); h.Active != 1 || h.Waiting != row.waiting {
					t.Errorf("got %+v during the second slow handler, want %d waiting", h, row.waiting)
				}
				time.Sleep(30 * time.Second)
				if started.Load() != total {
					t.Errorf("%d handlers started, want %d", started.Load(), total)
				}
			})
		})
	}
}

func TestRunningHandlerHoldsItsKeyOnlyAgainstEarlierMessages(t *testing.T) {
	for name, row := range map[string]struct {
		seekTo        client.Position
		beside, after string
	}{
		"replayed": {client.Position{Word: client.Earliest}, "[a1 a2]", "[a1 a2 a1 a2 a3]"},
		"skipped":  {client.Position{Word: client.Latest}, "[a1 a2 a3]", "[a1 a2 a3]"},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 0, client.TopicConfig{}, func(t *testing.T, c *client.Client) {
				produceBodies(t, c, nil, "a1", "a2")
				var mu sync.Mutex
				var started []string
				var running client.Receipt
				calls := func() string {
					mu.Lock()
					defer mu.Unlock()
					return fmt.Sprint(started)
				}
				finish := make(chan struct{})
				o := client.ConsumerOptions{Parallelism: 2, OnError: func(error) {}}
				_, stop := startConsumer(t, c, o, func(_ context.Context, m *client.Received) error {
					mu.Lock()
					started = append(started, string(m.Body))
					running = m.Receipt
					mu.Unlock()
					if string(m.Body) == "a2" {
						<-finish
					}
					return nil
				})
				defer stop()
				time.Sleep(5 * time.Second)
				mu.Lock()
				receipts := []client.Receipt{running}
				mu.Unlock()
				_, err := c.Ack(t.Context(), "t", "s", receipts) // a seek would keep the claim
				noError(t, err)
				noError(t, c.SeekSkippingUnfinished(t.Context(), "t", "s", row.seekTo))
				produceBodies(t, c, nil, "a3")
				time.Sleep(time.Minute)
				if got := calls(); got != row.beside {
					t.Errorf("started %s before a2 returned, want %s", got, row.beside)
				}
				close(finish)
				time.Sleep(2 * time.Minute)
				if got := calls(); got != row.after {
					t.Errorf("started %s in all, want %s", got, row.after)
				}
			})
		})
	}
}

package client_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// inProcess is a transport to a server without a network, whose clock may differ from the client's.
type inProcess struct {
	handler http.Handler
	clock   func() time.Time
}

func (p inProcess) RoundTrip(r *http.Request) (*http.Response, error) {
	w, served := httptest.NewRecorder(), r.Clone(r.Context())
	if served.Body == nil {
		served.Body = http.NoBody
	}
	p.handler.ServeHTTP(w, served)
	response := w.Result()
	response.Header.Set("Date", p.clock().UTC().Format(http.TimeFormat))
	return response, nil
}

// simulated runs a test with the topic "t" and its ordered subscription "s", on a server whose clock is ahead by skew.
func simulated(t *testing.T, skew time.Duration, config client.TopicConfig, test func(t *testing.T, c *client.Client)) {
	faketime.Test(t, func(t *testing.T) {
		s := testsys.New(teststore.New(t, teststore.Options{Start: time.Now().Add(skew), Running: true}), system.Deps{})
		transport := inProcess{rest.New(s.Process.System, rest.Deps{}), s.Now}
		c, err := client.New("http://127.0.0.1:8080", client.Options{HTTPClient: &http.Client{Transport: transport}, Random: seed.Source(t)})
		noError(t, err)
		defer c.Close()
		_, err = c.CreateTopic(t.Context(), "t", config)
		noError(t, err)
		_, err = c.CreateSubscription(t.Context(), "t", "s", client.SubscriptionConfig{Ordering: client.Of(client.OrderingKey)})
		noError(t, err)
		test(t, c)
	})
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func produceBodies(t *testing.T, c *client.Client, ttls map[string]time.Duration, bodies ...string) {
	var messages []client.Message
	for _, body := range bodies {
		messages = append(messages, client.Message{Key: []byte("k"), Body: []byte(body), TTL: ttls[body]})
	}
	_, err := c.Produce(t.Context(), "t", messages, client.Guard{})
	noError(t, err)
}

func TestMessageThatExpiresWhileItWaitsIsNotHandled(t *testing.T) {
	runners := map[string]func(*testing.T, *client.Client, client.Handler) error{
		"consumer": func(t *testing.T, c *client.Client, handle client.Handler) error {
			var reported []error
			consumer, err := client.NewConsumer(c, "t", "s", client.ConsumerOptions{
				Prefetch: 100, Parallelism: 1, StopWhenEmpty: true, Wait: -1, OnError: func(err error) { reported = append(reported, err) },
			})
			noError(t, err)
			err = consumer.Run(t.Context(), handle)
			if len(reported) != 1 || !errors.Is(reported[0], client.ErrExpired) {
				t.Errorf("OnError got unexpected %v", reported)
			}
			return err
		},
		"reader": func(t *testing.T, c *client.Client, handle client.Handler) error {
			reader, err := client.NewReader(c, "t", client.ReaderOptions{StopAtEnd: true})
			noError(t, err)
			return reader.Run(t.Context(), handle)
		},
	}
	for name, run := range runners {
		for _, skew := range []time.Duration{0, time.Hour, -time.Hour} {
			t.Run(name+" "+skew.String(), func(t *testing.T) {
				simulated(t, skew, client.TopicConfig{}, func(t *testing.T, c *client.Client) {
					produceBodies(t, c, map[string]time.Duration{"expired": 5 * time.Second, "in time": time.Minute}, "first", "expired", "in time", "last")
					var handled []string
					noError(t, run(t, c, func(_ context.Context, m *client.Received) error {
						handled = append(handled, string(m.Body))
						time.Sleep(10 * time.Second)
						return nil
					}))
					if want := []string{"first", "in time", "last"}; !slices.Equal(handled, want) {
						t.Errorf("handled %q, want %q", handled, want)
					}
				})
			})
		}
	}
}

func TestConsumerDropsPurgedMessagesThatItHolds(t *testing.T) {
	simulated(t, 0, client.TopicConfig{}, func(t *testing.T, c *client.Client) {
		produceBodies(t, c, nil, "first", "purged")
		consumer, err := client.NewConsumer(c, "t", "s", client.ConsumerOptions{Prefetch: 100, Parallelism: 1, StopWhenEmpty: true, Wait: -1})
		noError(t, err)
		handled := 0
		noError(t, consumer.Run(t.Context(), func(ctx context.Context, _ *client.Received) error {
			handled++
			_, err := c.PurgeTopic(ctx, "t")
			time.Sleep(time.Minute)
			return err
		}))
		if handled != 1 {
			t.Errorf("%d messages were handled, want 1", handled)
		}
	})
}

// The messages are too old only by the clock, so the group's count depends on what the reader reports.
func TestReaderReportsDroppedMessages(t *testing.T) {
	for _, group := range []string{"", "g"} {
		simulated(t, 0, client.TopicConfig{Retention: &client.Retention{Age: client.Seconds(time.Minute)}}, func(t *testing.T, c *client.Client) {
			produceBodies(t, c, nil, "first", "second", "third")
			var reported []client.DroppedError
			reader, err := client.NewReader(c, "t", client.ReaderOptions{Group: group, StopAtEnd: true, MaxMessages: 1, OnError: func(err error) {
				if dropped, ok := errors.AsType[*client.DroppedError](err); ok {
					reported = append(reported, *dropped)
				}
			}})
			noError(t, err)
			noError(t, reader.Run(t.Context(), func(context.Context, *client.Received) error {
				time.Sleep(time.Minute + 300*time.Millisecond) // ends between two checkpoints
				return nil
			}))
			if len(reported) != 1 || reported[0].Offset != 1 || reported[0].Count != 2 {
				t.Errorf("group %q: OnError got %+v, want 2 dropped from offset 1", group, reported)
			}
			if group != "" { // the group also counts the first message, which was dropped before its checkpoint was stored
				if status, err := c.GetReaderGroup(t.Context(), "t", group); err != nil || status.DroppedUnread != 3 {
					t.Errorf("the group's status is %+v: %v", status, err)
				}
			}
		})
	}
}

// A slow handler delays the first read of the other segment until retention has dropped its messages.
func TestReaderReportsDropsBeforeALateFirstRead(t *testing.T) {
	config := client.TopicConfig{Scaling: &client.Scaling{MinSegments: client.Of(2)}, Retention: &client.Retention{Age: client.Seconds(time.Minute)}}
	simulated(t, 0, config, func(t *testing.T, c *client.Client) {
		const sent = 20
		for i := range sent {
			_, err := c.Produce(t.Context(), "t", []client.Message{{Key: []byte{byte(i)}, Body: []byte("body")}}, client.Guard{})
			noError(t, err)
		}
		var handled, dropped, reports uint64
		reader, err := client.NewReader(c, "t", client.ReaderOptions{StopAtEnd: true, Parallelism: 1, OnError: func(err error) {
			if e, ok := errors.AsType[*client.DroppedError](err); ok {
				dropped, reports = dropped+e.Count, reports+1
			}
		}})
		noError(t, err)
		noError(t, reader.Run(t.Context(), func(context.Context, *client.Received) error {
			handled++
			if handled == 1 {
				time.Sleep(2 * time.Minute)
			}
			return nil
		}))
		if reports == 0 || handled+dropped != sent {
			t.Errorf("of %d messages, %d were handled and %d reported as dropped", sent, handled, dropped)
		}
	})
}

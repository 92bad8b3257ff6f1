package client_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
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
	synctest.Test(t, func(t *testing.T) {
		clock := func() time.Time { return time.Now().Add(skew) }
		system := system.New(system.Deps{Meta: memmeta.New(t), Blob: memblob.New(t, clock, memblob.Options{}), Clock: clock})
		c, err := client.New("http://127.0.0.1:8080", client.Options{HTTPClient: &http.Client{Transport: inProcess{rest.New(system, rest.Deps{}), clock}}})
		succeeds(t, err)
		defer c.Close()
		_, err = c.CreateTopic(t.Context(), "t", config)
		succeeds(t, err)
		_, err = c.CreateSubscription(t.Context(), "t", "s", client.SubscriptionConfig{Ordering: client.Of(client.OrderingKey)})
		succeeds(t, err)
		test(t, c)
	})
}

func succeeds(t *testing.T, err error) {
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
	succeeds(t, err)
}

func TestMessageThatExpiresWhileItWaitsIsNotHandled(t *testing.T) {
	runners := map[string]func(*testing.T, *client.Client, client.Handler) error{
		"consumer": func(t *testing.T, c *client.Client, handle client.Handler) error {
			var reported []error
			consumer, err := client.NewConsumer(c, "t", "s", client.ConsumerOptions{
				Parallelism: 1, StopWhenEmpty: true, Wait: -1, OnError: func(err error) { reported = append(reported, err) },
			})
			succeeds(t, err)
			err = consumer.Run(t.Context(), handle)
			if len(reported) != 1 || !errors.Is(reported[0], client.ErrExpired) {
				t.Errorf("OnError heard %v", reported)
			}
			return err
		},
		"reader": func(t *testing.T, c *client.Client, handle client.Handler) error {
			reader, err := client.NewReader(c, "t", client.ReaderOptions{StopAtEnd: true})
			succeeds(t, err)
			return reader.Run(t.Context(), handle)
		},
	}
	for name, run := range runners {
		for _, skew := range []time.Duration{0, time.Hour, -time.Hour} {
			t.Run(name+" "+skew.String(), func(t *testing.T) {
				simulated(t, skew, client.TopicConfig{}, func(t *testing.T, c *client.Client) {
					produceBodies(t, c, map[string]time.Duration{"expired": 5 * time.Second, "in time": time.Minute}, "first", "expired", "in time", "last")
					var handled []string
					succeeds(t, run(t, c, func(_ context.Context, m *client.Received) error {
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
		consumer, err := client.NewConsumer(c, "t", "s", client.ConsumerOptions{Parallelism: 1, StopWhenEmpty: true, Wait: -1})
		succeeds(t, err)
		handled := 0
		succeeds(t, consumer.Run(t.Context(), func(ctx context.Context, _ *client.Received) error {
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

// The messages are too old by the clock only, so the group's count rests on what the reader reports.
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
			succeeds(t, err)
			succeeds(t, reader.Run(t.Context(), func(context.Context, *client.Received) error {
				time.Sleep(time.Minute + 300*time.Millisecond) // ends between two checkpoints
				return nil
			}))
			if len(reported) != 1 || reported[0].Offset != 1 || reported[0].Count != 2 {
				t.Errorf("group %q: OnError heard %+v, want 2 from offset 1", group, reported)
			}
			if group != "" { // which also counts the first message: it was dropped before its checkpoint was stored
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
			succeeds(t, err)
		}
		var handled, dropped, reports uint64
		reader, err := client.NewReader(c, "t", client.ReaderOptions{StopAtEnd: true, Parallelism: 1, OnError: func(err error) {
			if e, ok := errors.AsType[*client.DroppedError](err); ok {
				dropped, reports = dropped+e.Count, reports+1
			}
		}})
		succeeds(t, err)
		succeeds(t, reader.Run(t.Context(), func(context.Context, *client.Received) error {
			if handled++; handled == 1 {
				time.Sleep(2 * time.Minute)
			}
			return nil
		}))
		if reports == 0 || handled+dropped != sent {
			t.Errorf("of %d messages, %d were handled and %d reported as dropped", sent, handled, dropped)
		}
	})
}

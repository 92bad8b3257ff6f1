package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
)

// serve starts a server for an example. A real program connects to one that is already running.
func serve() (url string, stop func()) {
	dir, err := os.MkdirTemp("", "spillway-example")
	if err != nil {
		panic(err)
	}
	srv, err := local.Start(context.Background(), local.Options{Dir: dir, Listen: "127.0.0.1:0"})
	if err != nil {
		panic(err)
	}
	return srv.URL(), func() {
		_ = srv.Close(context.Background())
		_ = os.RemoveAll(dir)
	}
}

// This example creates a topic and a subscription, produces a message and claims it.
func Example() {
	url, stop := serve()
	defer stop()
	ctx := context.Background()

	c, err := client.New(url, client.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer c.Close()
	if _, err := c.CreateTopic(ctx, "shop.orders", client.TopicConfig{}); err != nil {
		fmt.Println(err)
		return
	}
	if _, err := c.CreateSubscription(ctx, "shop.orders", "billing", client.SubscriptionConfig{}); err != nil {
		fmt.Println(err)
		return
	}

	results, err := c.Produce(ctx, "shop.orders", []client.Message{{
		Key: []byte("customer-42"), Body: []byte("one umbrella"), Headers: map[string]string{"kind": "new"},
	}}, client.Guard{})
	if err != nil || results[0].Err != nil {
		fmt.Println(err, results)
		return
	}

	messages, err := c.Claim(ctx, "shop.orders", "billing", client.ClaimOptions{Wait: 5 * time.Second})
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, m := range messages {
		kind, _ := m.Header("kind")
		fmt.Printf("%s: %s (%s), attempt %d\n", m.Key, m.Body, kind, m.Attempt)
		if _, err := c.Ack(ctx, "shop.orders", "billing", []client.Receipt{m.Receipt}); err != nil {
			fmt.Println(err)
		}
	}
	// Output: customer-42: one umbrella (new), attempt 1
}

// A Producer batches messages. Close returns once all of them are durable.
func ExampleProducer() {
	url, stop := serve()
	defer stop()
	ctx := context.Background()
	c, err := client.New(url, client.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer c.Close()
	if _, err := c.CreateTopic(ctx, "readings", client.TopicConfig{}); err != nil {
		fmt.Println(err)
		return
	}

	p, err := client.NewProducer(c, "readings", client.ProducerOptions{})
	if err != nil {
		fmt.Println(err)
		return
	}
	for i := range 1000 {
		// Send returns a Future with the message's id. It can be ignored, because Close reports failures.
		if _, err := p.Send(ctx, client.Message{Key: []byte("sensor-7"), Body: fmt.Appendf(nil, "reading %d", i)}); err != nil {
			fmt.Println(err)
			return
		}
	}
	if err := p.Close(ctx); err != nil {
		fmt.Println("some readings were not stored:", err)
		return
	}

	topic, err := c.GetTopic(ctx, "readings")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(topic.Messages.Stored, "readings are stored")
	// Output: 1000 readings are stored
}

// A large body goes from a file to the object store and back to a file, in constant memory.
func ExampleProducer_SendFile() {
	url, stop := serve()
	defer stop()
	ctx := context.Background()
	check := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	c, err := client.New(url, client.Options{})
	check(err)
	defer c.Close()
	_, err = c.CreateTopic(ctx, "videos", client.TopicConfig{})
	check(err)
	_, err = c.CreateSubscription(ctx, "videos", "encoder", client.SubscriptionConfig{})
	check(err)
	video, err := os.CreateTemp("", "video")
	check(err)
	defer func() { _ = os.Remove(video.Name()) }()
	check(errors.Join(video.Truncate(20<<20), video.Close()))

	p, err := client.NewProducer(c, "videos", client.ProducerOptions{})
	check(err)
	_, err = p.SendFile(ctx, client.Message{Key: []byte("holiday")}, video.Name(), client.UploadOptions{ContentType: "video/mp4"})
	check(err)
	check(p.Close(ctx))

	consumer, err := client.NewConsumer(c, "videos", "encoder", client.ConsumerOptions{Limit: 1})
	check(err)
	check(consumer.Run(ctx, func(ctx context.Context, m *client.Received) error {
		path, err := m.File(ctx) // removed when the handler returns
		if err != nil {
			return err
		}
		info, err := os.Stat(path)
		if err != nil {
			return err
		}
		fmt.Println(m.ContentType(), info.Size())
		return nil
	}))
	// Output: video/mp4 20971520
}

// A Consumer passes messages to a handler until its context ends.
func ExampleConsumer() {
	url, stop := serve()
	defer stop()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	c, err := client.New(url, client.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer c.Close()
	_, err = c.CreateTopic(ctx, "jobs", client.TopicConfig{})
	if err != nil {
		fmt.Println(err)
		return
	}
	if _, err := c.CreateSubscription(ctx, "jobs", "workers", client.SubscriptionConfig{}); err != nil {
		fmt.Println(err)
		return
	}
	if _, err := c.Produce(ctx, "jobs", []client.Message{{Body: []byte("resize picture 1")}}, client.Guard{}); err != nil {
		fmt.Println(err)
		return
	}

	consumer, err := client.NewConsumer(c, "jobs", "workers", client.ConsumerOptions{
		Parallelism: 4,
		OnError:     func(err error) { slog.Debug("consumer", "error", err) },
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	err = consumer.Run(ctx, func(_ context.Context, m *client.Received) error {
		if m.Attempt == 1 {
			// Redeliver shortly. Any other error uses the subscription's backoff, or else waits 1 s, doubling.
			return client.RetryAfter(10*time.Millisecond, errors.New("picture is not there yet"))
		}
		fmt.Printf("%s, attempt %d\n", m.Body, m.Attempt)
		cancel() // a service would keep running; canceling shuts Run down gracefully
		return nil
	})
	if err != nil {
		fmt.Println(err)
	}
	// Output: resize picture 1, attempt 2
}

// A readiness probe fails until Run has reached the server, and again while requests fail or all handlers hang.
func ExampleConsumer_Health() {
	url, stop := serve()
	defer stop()
	c, err := client.New(url, client.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer c.Close()
	consumer, err := client.NewConsumer(c, "orders", "billing", client.ConsumerOptions{})
	if err != nil {
		fmt.Println(err)
		return
	}
	ready := func(w http.ResponseWriter, _ *http.Request) {
		if health := consumer.Health(); !health.Healthy {
			http.Error(w, string(health.State), http.StatusServiceUnavailable)
		}
	}

	response := httptest.NewRecorder()
	ready(response, nil) // a service would register it with http.HandleFunc
	fmt.Println(response.Code, response.Body)
	// Output: 503 not_started
}

// Errors are distinguished by their codes.
func ExampleAPIError() {
	url, stop := serve()
	defer stop()
	c, err := client.New(url, client.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer c.Close()

	_, err = c.GetTopic(context.Background(), "nowhere")
	var api *client.APIError
	if errors.Is(err, client.ErrTopicNotFound) && errors.As(err, &api) {
		fmt.Println(api.Status, api.Code, api.Retryable)
	}
	// Output: 404 topic_not_found false
}

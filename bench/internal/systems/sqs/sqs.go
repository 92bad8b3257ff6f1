// Package sqs runs SQS-compatible servers. It calls ElasticMQ through aws-sdk-go-v2, goaws through a small client for
// the older Query protocol, which is all that goaws supports, and Spillway through either.
//
// A request carries up to 10 messages and 256 KiB, so one Send may make several sequential requests. SQS has no
// consumer groups, so each group is a separate queue and the sender sends to all of them, or publishes to an SNS topic.
package sqs

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/process"
)

const (
	// maxEntries and maxBytes are the limits of one request.
	maxEntries = 10
	maxBytes   = 256 << 10
	// visibility, in seconds, is long so that a slow receiver causes no redeliveries.
	visibility = 60
	// waitSeconds is the long-poll timeout of a receive.
	waitSeconds = 1
)

func notes() map[string]string {
	return map[string]string{
		"":        "10 messages a call, the API's limit",
		"large":   "2 messages a call: 256 KiB, the API's limit",
		"fanout":  "no groups: the sender sends to 4 queues",
		"delayed": "10 messages a call; whole seconds",
	}
}

// message is a received message.
type message struct {
	Body    string `xml:"Body"`
	Receipt string `xml:"ReceiptHandle"`
}

// api is the subset of SQS that the benchmark uses. Each protocol has an implementation.
type api interface {
	ready(ctx context.Context) error
	create(ctx context.Context, name string) (url string, err error)
	// send sends a batch that fits in one request.
	send(ctx context.Context, url string, bodies [][]byte, seconds int) error
	receive(ctx context.Context, url string) ([]message, error)
	remove(ctx context.Context, url string, messages []message) error
}

type server struct {
	*process.Process
	version, endpoint string
	api               api
}

// serve waits until a started server responds.
func serve(ctx context.Context, p *process.Process, port int, version string, dial func(string, *http.Client) api) (peer.Server, error) {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.MaxIdleConns, transport.MaxIdleConnsPerHost, transport.Proxy = 0, 256, nil
	endpoint := fmt.Sprintf("http://127.0.0.1:%d", port)
	s := &server{Process: p, version: version, endpoint: endpoint, api: dial(endpoint, &http.Client{Transport: transport})}
	if err := p.Await(ctx, s.api.ready); err != nil {
		p.Stop()
		return nil, err
	}
	return s, nil
}

func (s *server) Version() string { return s.version }

func (s *server) Queue(ctx context.Context, spec peer.Spec) (peer.Queue, error) {
	if spec.Size > maxBytes {
		return nil, fmt.Errorf("a message has 256 KiB at most, and the extended client needs S3 besides: %w", peer.ErrNoFeature)
	}
	q := &queue{api: s.api}
	for i := range spec.Groups {
		url, err := s.api.create(ctx, spec.Name+strconv.Itoa(i))
		if err != nil {
			return nil, err
		}
		q.urls = append(q.urls, url)
	}
	return q, nil
}

type queue struct {
	api  api
	urls []string
}

// destinations returns where a sender must send each message.
func (q *queue) destinations() []string {
	if t, ok := q.api.(*topic); ok {
		return []string{t.arn}
	}
	return q.urls
}

func (q *queue) Receivers(n int) int { return n }

func (q *queue) Sender(context.Context, int) (peer.Sender, error) { return &sender{queue: q}, nil }

func (q *queue) Receiver(_ context.Context, group, _ int) (peer.Receiver, error) {
	return &receiver{api: q.api, url: q.urls[group]}, nil
}

type sender struct{ queue *queue }

func (s *sender) Close() {}

func (s *sender) Send(ctx context.Context, bodies [][]byte, delay time.Duration) error {
	// SQS delays are whole seconds. Round up so that no message is early.
	seconds := int((delay + time.Second - 1) / time.Second)
	for _, url := range s.queue.destinations() {
		for rest := bodies; len(rest) > 0; {
			n := fit(rest)
			if err := s.queue.api.send(ctx, url, rest[:n], seconds); err != nil {
				return err
			}
			rest = rest[n:]
		}
	}
	return nil
}

// fit returns how many leading messages fit in one request, at least one.
func fit(bodies [][]byte) int {
	n, size := 0, 0
	for _, body := range bodies {
		size += len(body)
		if n == maxEntries || n > 0 && size > maxBytes {
			break
		}
		n++
	}
	return n
}

type receiver struct {
	api api
	url string
}

func (r *receiver) Close() {}

func (r *receiver) Receive(ctx context.Context, take func([]byte)) (int, error) {
	messages, err := r.api.receive(ctx, r.url)
	if err != nil || len(messages) == 0 {
		return 0, err
	}
	for i := range messages {
		take([]byte(messages[i].Body))
	}
	return len(messages), r.api.remove(ctx, r.url, messages)
}

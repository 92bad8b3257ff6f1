//go:build unix

package kill

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	prioritySlots, priorityKeys = 2, 6
	// priorityRound is the number of messages per topic and kill. They keep the handlers busy until the kill.
	priorityRound = 10 * priorityKeys
	// maxPrioritySplits bounds the segments of a long run.
	maxPrioritySplits = 8
)

// priorityLoad is a priority consumer of topics that are ordered by key and get split. Message n of a topic has the key
// n%priorityKeys, and every seventh message fails its first attempt.
type priorityLoad struct {
	client  *client.Client
	sources []client.Source
	rounds  int
	stop    func() error

	mu              sync.Mutex // guards the fields below
	done            map[priorityMessage]bool
	active, retries int
	violation       error
}

type priorityMessage struct {
	topic  string
	number int
}

func startPriorityLoad(ctx context.Context, t *testing.T, s *process.Server, name string, weights ...int) *priorityLoad {
	t.Helper()
	c, err := client.New(s.URL(), client.Options{HTTPClient: &http.Client{Transport: s.Pool}})
	if err != nil {
		t.Fatal(err)
	}
	l := &priorityLoad{client: c, done: make(map[priorityMessage]bool)}
	for i, weight := range weights {
		topic := fmt.Sprint(name, i)
		_, topicErr := c.CreateTopic(ctx, topic, client.TopicConfig{})
		_, err := c.CreateSubscription(ctx, topic, "s", client.SubscriptionConfig{Ordering: new(client.OrderingKey), VisibilityTimeout: new(2.0)})
		if err := errors.Join(topicErr, err); err != nil {
			t.Fatal(err)
		}
		l.sources = append(l.sources, client.Source{Topic: topic, Subscription: "s", Weight: weight})
	}
	consumer, err := client.NewPriorityConsumer(c, l.sources, client.ConsumerOptions{Parallelism: prioritySlots, OnError: func(error) {}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(ctx)
	result := make(chan error, 1)
	go func() { result <- consumer.Run(ctx, l.handle) }()
	l.stop = sync.OnceValue(func() error { cancel(); return <-result })
	t.Cleanup(func() { _ = l.stop() })
	return l
}

// addRound sends messages to each topic, and splits a segment while they are being consumed.
func (l *priorityLoad) addRound(ctx context.Context, t *testing.T) {
	t.Helper()
	var messages []client.Message
	for n := l.rounds * priorityRound; len(messages) < priorityRound; n++ {
		messages = append(messages, client.Message{Key: []byte(strconv.Itoa(n % priorityKeys)), Body: []byte(strconv.Itoa(n))})
	}
	l.rounds++
	for _, source := range l.sources {
		wait.NoError(t, "a produce to "+source.Topic, func() error {
			results, err := l.client.Produce(ctx, source.Topic, messages, client.Guard{ProducerID: "priority", Sequence: uint64(l.rounds)})
			for _, r := range results {
				err = errors.Join(err, r.Err)
			}
			return err
		})
		if l.rounds <= maxPrioritySplits {
			wait.NoError(t, "a split of "+source.Topic, func() error { return l.split(ctx, source.Topic) })
		}
	}
}

func (l *priorityLoad) split(ctx context.Context, topic string) error {
	var open []*client.Segment
	for segment, err := range l.client.OpenSegments(ctx, topic) {
		if err != nil {
			return err
		}
		open = append(open, segment)
	}
	_, err := l.client.Split(ctx, topic, open[l.rounds/2%len(open)].ID, client.SplitOptions{})
	return err
}

func (l *priorityLoad) handle(_ context.Context, m *client.Received) error {
	n, err := strconv.Atoi(string(m.Body))
	if err != nil {
		return client.Stop(err)
	}
	l.mu.Lock()
	l.active++
	if l.active > prioritySlots {
		l.violation = fmt.Errorf("%d handlers run at once", l.active)
	}
	if previous := n - priorityKeys; previous >= 0 && !l.done[priorityMessage{m.Topic, previous}] {
		l.violation = fmt.Errorf("invariant 5: message %d of %s started before %d had succeeded", n, m.Topic, previous)
	}
	l.mu.Unlock()
	time.Sleep(pace)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.active--
	if n%7 == 0 && m.Attempt == 1 {
		l.retries++
		return client.RetryAfter(pace, errors.New("first attempt"))
	}
	l.done[priorityMessage{m.Topic, n}] = true
	return nil
}

func (l *priorityLoad) verify(t *testing.T) {
	t.Helper()
	want := l.rounds * priorityRound * len(l.sources)
	wait.Until(func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.done) == want
	})
	err := l.stop()
	if err = errors.Join(err, l.violation); err != nil || len(l.done) != want || l.retries == 0 {
		t.Errorf("the consumer of %s handled %d of %d messages with %d retries: %v", l.sources[0].Topic, len(l.done), want, l.retries, err)
	}
}

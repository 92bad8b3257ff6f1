package load

import (
	"context"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// replaceLanes is how many replacements are in flight at most.
const replaceLanes = 16

// Producer is a Sender that schedules a delayed message under the name that it had in its source topic, so that it can still be
// replaced and cancelled. It passes all other messages to the SDK's producer.
type Producer struct {
	producer *client.Producer
	client   *client.Client
	topic    string
	// A replacement holds the lane of its name, which keeps the messages of one name in order.
	lanes    [replaceLanes]sync.Mutex
	inFlight sync.WaitGroup
}

// NewProducer returns a Producer. p must send to the topic through c.
func NewProducer(p *client.Producer, c *client.Client, topic string) *Producer {
	return &Producer{producer: p, client: c, topic: topic}
}

func isNamed(headers map[string]string, dedupID string) bool {
	return dedupID != "" && headers[queue.HeaderName] == dedupID
}

// replaces reports whether a message is sent as a replacement. One that is due already must leave a waiting message alone.
// The result must not depend on the clock, because a resumed run must send the same messages to the producer.
func replaces(m *client.Message) bool {
	return isNamed(m.Headers, m.DedupID) && (m.Delay != nil && *m.Delay > 0 || !m.DeliverAt.IsZero())
}

// SendFunc implements Sender.
func (p *Producer) SendFunc(ctx context.Context, m client.Message, done func(client.Result)) error {
	if !replaces(&m) {
		return p.producer.SendFunc(ctx, m, done)
	}
	lane := &p.lanes[xxhash.Sum64String(m.DedupID)%replaceLanes]
	lane.Lock()
	p.inFlight.Go(func() {
		defer lane.Unlock()
		// Like the producer, finish an accepted message even if reading stops. The client limits the time.
		result, err := p.client.ReplaceNamed(context.WithoutCancel(ctx), p.topic, m.DedupID, m)
		result.Err = err
		done(result.Result)
	})
	return nil
}

// Flush returns once every message has a result.
func (p *Producer) Flush(ctx context.Context) error {
	defer p.inFlight.Wait()
	return p.producer.Flush(ctx)
}

// Close implements Sender.
func (p *Producer) Close(ctx context.Context) error {
	defer p.inFlight.Wait()
	return p.producer.Close(ctx)
}

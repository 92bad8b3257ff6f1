package selftest

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

// subscription is the name of every temporary topic's subscription.
const subscription = "selftest"

var errWrongBody = errors.New("the received body differs from the one that was sent")

func ordered() client.SubscriptionConfig {
	return client.SubscriptionConfig{Ordering: new(client.OrderingKey)}
}

// newMessages returns n messages with distinct bodies, which use the keys in turn.
func newMessages(n, keys int) []client.Message {
	messages := make([]client.Message, n)
	for i := range messages {
		messages[i] = client.Message{Key: fmt.Appendf(nil, "key-%d", i%keys), Body: []byte(rand.Text())}
	}
	return messages
}

func ignoreMissing(err error) error {
	if errors.Is(err, client.ErrTopicNotFound) {
		return nil
	}
	return err
}

// createTopic creates a temporary topic with its subscription.
func (p *probe) createTopic(ctx context.Context, name string, config client.SubscriptionConfig) error {
	err := p.create(ctx, name, func(ctx context.Context) error {
		_, err := p.Client.CreateTopic(ctx, name, client.TopicConfig{})
		return err
	}, func(ctx context.Context) error { return p.deleteTopic(ctx, name) })
	if err != nil {
		return err
	}
	// A claim that expired would hide a release that had no effect.
	config.VisibilityTimeout = client.Seconds(time.Hour)
	_, err = p.Client.CreateSubscription(ctx, name, subscription, config)
	return err
}

func (p *probe) produce(ctx context.Context, messages ...client.Message) ([]client.Result, error) {
	// The guard lets the client repeat a request for which a gateway has responded.
	results, err := p.Client.Produce(ctx, p.topic, messages, client.Guard{ProducerID: rand.Text(), Sequence: 1})
	if err != nil {
		return nil, err
	}
	return results, firstFailure(results)
}

func firstFailure(results []client.Result) error {
	for _, r := range results {
		if r.Err != nil {
			return r.Err
		}
	}
	return nil
}

// claim polls until it has at least one message.
func (p *probe) claim(ctx context.Context, topic string, o client.ClaimOptions) ([]*client.Received, error) {
	o.Wait = time.Second
	for {
		got, err := p.Client.Claim(ctx, topic, subscription, o)
		if err != nil {
			return nil, fmt.Errorf("waiting for a message in %s: %w", topic, err)
		}
		if len(got) > 0 {
			return got, nil
		}
	}
}

// claimOne claims the only available message, and verifies its body.
func (p *probe) claimOne(ctx context.Context, topic string, body []byte) (*client.Received, error) {
	got, err := p.claim(ctx, topic, client.ClaimOptions{MaxMessages: 2})
	if err != nil {
		return nil, err
	}
	if len(got) > 1 {
		return nil, errors.New("two messages arrived instead of one")
	}
	return got[0], verifyBody(ctx, got[0], body)
}

func verifyBody(ctx context.Context, m *client.Received, want []byte) error {
	body, err := m.Bytes(ctx)
	if err == nil && !bytes.Equal(body, want) {
		return errWrongBody
	}
	return err
}

func (p *probe) ack(ctx context.Context, messages ...*client.Received) error {
	receipts := make([]client.Receipt, len(messages))
	for i, m := range messages {
		receipts[i] = m.Receipt
	}
	failures, err := p.Client.Ack(ctx, messages[0].Topic, subscription, receipts)
	return errors.Join(append(failures, err)...)
}

// consumeInOrder consumes the sent messages, and verifies that each is the oldest outstanding one of its key.
func (p *probe) consumeInOrder(ctx context.Context, topic string, sent []client.Message) error {
	for pending := slices.Clone(sent); len(pending) > 0; {
		got, err := p.claim(ctx, topic, client.ClaimOptions{MaxMessages: len(sent)})
		if err != nil {
			return err
		}
		for _, m := range got {
			i := slices.IndexFunc(pending, func(s client.Message) bool { return bytes.Equal(s.Key, m.Key) })
			if i < 0 || !bytes.Equal(pending[i].Body, m.Body) {
				return fmt.Errorf("message %s arrived out of order, twice or changed", m.ID)
			}
			pending = slices.Delete(pending, i, i+1)
		}
		if err := p.ack(ctx, got...); err != nil {
			return err
		}
	}
	return nil
}

package nats

import (
	"context"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/spillway-mq/spillway/bench/internal/peer"
)

// FleetPeers returns NATS with its default sync interval, and with a sync before each acknowledgement.
func FleetPeers() []peer.FleetPeer {
	return []peer.FleetPeer{fleetPeer("nats", config{sync: "2m"}), fleetPeer("nats-sync", config{sync: "always"})}
}

func fleetPeer(name string, c config) peer.FleetPeer {
	return peer.FleetPeer{Name: name, Start: func(ctx context.Context, o peer.StartOptions) (*peer.FleetServer, error) {
		s, err := starter(c)(ctx, o)
		if err != nil {
			return nil, err
		}
		return &peer.FleetServer{Pids: s.Pids(), Stop: s.Stop, Connect: s.(*server).connectToFleet}, nil
	}}
}

func (s *server) connectToFleet(ctx context.Context) (peer.Conn, error) {
	conn, js, err := s.connect(natsgo.Timeout(requestTimeout)) // workers connect while the server is busy creating streams
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, conn.Close)
	return &fleetConn{js: js, consumers: make(map[string]jetstream.Consumer)}, nil
}

// fleetConn treats a stream with one durable pull consumer as a queue.
type fleetConn struct {
	js        jetstream.JetStream
	consumers map[string]jetstream.Consumer
}

func (c *fleetConn) Create(ctx context.Context, name string) (string, error) {
	if _, err := c.js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Storage: jetstream.FileStorage}); err != nil {
		return "", err
	}
	_, err := c.js.CreateConsumer(ctx, name, jetstream.ConsumerConfig{Durable: groupName(0), AckPolicy: jetstream.AckExplicitPolicy})
	return name, err
}

func (c *fleetConn) Send(ctx context.Context, stream, body string) error {
	_, err := c.js.Publish(ctx, stream, []byte(body))
	return err
}

// Poll pulls one message, because a larger pull would not end until it is full.
func (c *fleetConn) Poll(ctx context.Context, stream string, wait time.Duration, take func(string)) error {
	if c.consumers[stream] == nil {
		consumer, err := c.js.Consumer(ctx, stream, groupName(0))
		if err != nil {
			return err
		}
		c.consumers[stream] = consumer
	}
	batch, err := c.consumers[stream].Fetch(1, jetstream.FetchMaxWait(wait))
	if err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case m := <-batch.Messages():
		if m == nil {
			return batch.Error()
		}
		take(string(m.Data()))
		return m.DoubleAck(ctx)
	}
}

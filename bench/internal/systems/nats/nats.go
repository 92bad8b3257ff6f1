// Package nats runs NATS JetStream with a file store and calls it through nats.go.
//
// Each configuration publishes batches in the way that is fastest for it. A server that syncs gets an atomic batch,
// which needs only one sync; otherwise messages are pipelined. Receivers prefetch, and wait only for the last
// acknowledgement, because the earlier ones precede it on the same connection. Large bodies go through JetStream's
// object store, and delays use message schedules.
package nats

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"

	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/process"
)

const (
	// prefetch is the number of messages that a receiver prefetches, and the most that it acknowledges at once.
	prefetch = 1000
	// inFlight limits a group's unacknowledged messages. It matches the limit configured for a Spillway segment.
	inFlight = 100_000
	// ackWait is long so that a slow receiver causes no redeliveries.
	ackWait = time.Minute
	// requestTimeout limits the wait for the server to acknowledge a request.
	requestTimeout = 30 * time.Second
)

// Peers returns the NATS configurations.
func Peers() []peer.Peer {
	notes := func(batch string) map[string]string {
		return map[string]string{
			"":          "file store; " + batch,
			"reference": "bodies through JetStream's object store, a message names the object",
			"delayed":   "a message schedule (`@at`, whole seconds) for each message, each on a subject of its own",
		}
	}
	return []peer.Peer{
		{
			Name: "nats-sync", Title: "NATS JetStream, sync always", Durability: "fsync before each acknowledgement",
			Notes: notes("a send is an atomic batch, which is faster here than single messages without waiting"),
			Start: starter(config{sync: "always", atomic: true}),
		},
		{
			Name: "nats", Title: "NATS JetStream, default", Durability: "page cache; fsync every 2 minutes",
			Notes: notes("a send is single messages without waiting in between, which is faster here than an atomic batch"),
			Start: starter(config{sync: "2m"}),
		},
		{
			Name: "nats-shared", Title: "NATS JetStream, default, shared connection", Durability: "page cache; fsync every 2 minutes",
			Notes:     map[string]string{"": "file store; all senders share one connection, which coalesces their writes"},
			Workloads: []string{"single", "latency"},
			Start:     starter(config{sync: "2m", shared: true}),
		},
	}
}

type config struct {
	// sync is the server's sync_interval.
	sync string
	// atomic selects atomic batches instead of pipelined publishing.
	atomic bool
	// shared makes all senders use one connection.
	shared bool
}

type server struct {
	*process.Process
	config
	url     string
	control *natsgo.Conn
}

func starter(c config) func(context.Context, peer.StartOptions) (peer.Server, error) {
	return func(ctx context.Context, o peer.StartOptions) (peer.Server, error) {
		file := filepath.Join(o.Dir, "nats.conf")
		ports, err := process.Configure(ctx, file, 1, func(ports []int) string {
			return fmt.Sprintf("listen: \"127.0.0.1:%d\"\njetstream {\n  store_dir: %q\n  sync_interval: %s\n}\n", ports[0], filepath.Join(o.Dir, "nats"), c.sync)
		})
		if err != nil {
			return nil, err
		}
		p, err := process.Start(process.Options{Name: "nats-server", Dir: o.Dir, Path: filepath.Join(o.Tools, "nats-server"), Args: []string{"-c", file}})
		if err != nil {
			return nil, err
		}
		s := &server{Process: p, url: fmt.Sprintf("nats://127.0.0.1:%d", ports[0]), config: c}
		err = p.Await(ctx, func(context.Context) error {
			s.control, err = natsgo.Connect(s.url)
			return err
		})
		if err != nil {
			p.Stop()
			return nil, err
		}
		return s, nil
	}
}

func (s *server) Version() string { return s.control.ConnectedServerVersion() }

func (s *server) Stop() {
	s.control.Close()
	s.Process.Stop()
}

// connect opens a new connection, since each producer and consumer of a real system has its own.
func (s *server) connect(options ...natsgo.Option) (*natsgo.Conn, jetstream.JetStream, error) {
	conn, err := natsgo.Connect(s.url, options...)
	if err != nil {
		return nil, nil, err
	}
	js, err := jetstream.New(conn, jetstream.WithDefaultTimeout(requestTimeout))
	if err != nil {
		conn.Close()
		return nil, nil, err
	}
	return conn, js, nil
}

const objects = "objects"

func groupName(i int) string { return "group" + strconv.Itoa(i) }

func (s *server) Queue(ctx context.Context, spec peer.Spec) (peer.Queue, error) {
	conn, js, err := s.connect()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	stream := jetstream.StreamConfig{
		Name: spec.Name, Subjects: []string{spec.Name, spec.Name + ".later.*"}, Storage: jetstream.FileStorage,
		AllowAtomicPublish: s.atomic && !spec.Delayed, AllowMsgSchedules: spec.Delayed,
	}
	if _, err := js.CreateStream(ctx, stream); err != nil {
		return nil, fmt.Errorf("create stream: %w", err)
	}
	if spec.Reference {
		if _, err := js.CreateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: objects}); err != nil {
			return nil, fmt.Errorf("create object store: %w", err)
		}
	}
	for i := range spec.Groups {
		_, err := js.CreateConsumer(ctx, spec.Name, jetstream.ConsumerConfig{
			Durable: groupName(i), FilterSubject: spec.Name, AckPolicy: jetstream.AckExplicitPolicy, AckWait: ackWait,
			DeliverPolicy: jetstream.DeliverAllPolicy, MaxAckPending: inFlight,
		})
		if err != nil {
			return nil, fmt.Errorf("create consumer: %w", err)
		}
	}
	return &queue{server: s, spec: spec}, nil
}

type queue struct {
	server *server
	spec   peer.Spec
}

func (q *queue) Receivers(n int) int { return n }

// endpoint holds the state common to senders and receivers.
type endpoint struct {
	conn    *natsgo.Conn
	js      jetstream.JetStream
	objects jetstream.ObjectStore
}

func (q *queue) endpoint(ctx context.Context) (e endpoint, err error) {
	if e.conn, e.js, err = q.server.connect(); err != nil || !q.spec.Reference {
		return e, err
	}
	if e.objects, err = e.js.ObjectStore(ctx, objects); err != nil {
		e.conn.Close()
	}
	return e, err
}

func (q *queue) Sender(ctx context.Context, i int) (peer.Sender, error) {
	if q.server.shared {
		js, err := jetstream.New(q.server.control, jetstream.WithDefaultTimeout(requestTimeout))
		return &sender{endpoint: endpoint{js: js}, spec: q.spec, id: i}, err
	}
	e, err := q.endpoint(ctx)
	return &sender{endpoint: e, spec: q.spec, atomic: q.server.atomic, id: i}, err
}

func (q *queue) Receiver(ctx context.Context, group, _ int) (peer.Receiver, error) {
	e, err := q.endpoint(ctx)
	if err != nil {
		return nil, err
	}
	r := &receiver{endpoint: e, arrived: make(chan jetstream.Msg, prefetch), over: make(chan struct{})}
	consumer, err := e.js.Consumer(ctx, q.spec.Name, groupName(group))
	if err == nil {
		r.pull, err = consumer.Consume(func(m jetstream.Msg) {
			select {
			case r.arrived <- m:
			case <-r.over:
			}
		}, jetstream.PullMaxMessages(prefetch))
	}
	if err != nil {
		e.conn.Close()
		return nil, err
	}
	return r, nil
}

type sender struct {
	endpoint
	spec     peer.Spec
	atomic   bool
	id, sent int
}

func (s *sender) Close() {
	if s.conn != nil { // the server closes a shared connection
		s.conn.Close()
	}
}

func (s *sender) Send(ctx context.Context, bodies [][]byte, delay time.Duration) error {
	switch {
	case s.spec.Reference:
		return s.refer(ctx, bodies)
	case s.spec.Delayed:
		return s.publishScheduled(ctx, bodies, delay)
	case len(bodies) == 1:
		_, err := s.js.Publish(ctx, s.spec.Name, bodies[0])
		return err
	}
	if !s.atomic {
		return s.publish(ctx, bodies, func(body []byte) (jetstream.PubAckFuture, error) { return s.js.PublishAsync(s.spec.Name, body) })
	}
	batch := make([]*natsgo.Msg, len(bodies))
	for i, body := range bodies {
		batch[i] = &natsgo.Msg{Subject: s.spec.Name, Data: body, Header: natsgo.Header{}}
	}
	_, err := jetstreamext.PublishMsgBatch(ctx, s.js, batch)
	return err
}

// publish pipelines the messages and then waits for all acknowledgements.
func (s *sender) publish(ctx context.Context, bodies [][]byte, one func([]byte) (jetstream.PubAckFuture, error)) error {
	futures := make([]jetstream.PubAckFuture, 0, len(bodies))
	for _, body := range bodies {
		future, err := one(body)
		if err != nil {
			return err
		}
		futures = append(futures, future)
	}
	for _, future := range futures {
		select {
		case <-future.Ok():
		case err := <-future.Err():
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (s *sender) refer(ctx context.Context, bodies [][]byte) error {
	for _, body := range bodies {
		s.sent++
		name := fmt.Sprintf("%d-%d", s.id, s.sent)
		if _, err := s.objects.PutBytes(ctx, name, body); err != nil {
			return err
		}
		if _, err := s.js.Publish(ctx, s.spec.Name, []byte(name)); err != nil {
			return err
		}
	}
	return nil
}

// publishScheduled publishes scheduled messages, which an atomic batch cannot contain.
func (s *sender) publishScheduled(ctx context.Context, bodies [][]byte, delay time.Duration) error {
	// Schedules have a resolution of one second. Round up so that no message is early.
	at := time.Now().Add(delay + time.Second - time.Nanosecond).Truncate(time.Second)
	return s.publish(ctx, bodies, func(body []byte) (jetstream.PubAckFuture, error) {
		s.sent++
		return s.js.PublishAsync(fmt.Sprintf("%s.later.%d-%d", s.spec.Name, s.id, s.sent), body,
			jetstream.WithScheduleAt(at), jetstream.WithScheduleTarget(s.spec.Name))
	})
}

type receiver struct {
	endpoint
	pull    jetstream.ConsumeContext
	arrived chan jetstream.Msg
	over    chan struct{}
}

func (r *receiver) Close() {
	close(r.over)
	r.pull.Stop()
	r.conn.Close()
}

func (r *receiver) Receive(ctx context.Context, take func([]byte)) (int, error) {
	var first jetstream.Msg
	select {
	case first = <-r.arrived:
	case <-time.After(time.Second):
		return 0, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	n := 0
	for m := first; ; {
		n++
		if err := r.deliver(ctx, m, take); err != nil {
			return 0, err
		}
		var next jetstream.Msg
		if n < prefetch {
			select {
			case next = <-r.arrived:
			default:
			}
		}
		if next == nil {
			return n, m.DoubleAck(ctx)
		}
		if err := m.Ack(); err != nil {
			return 0, err
		}
		m = next
	}
}

func (r *receiver) deliver(ctx context.Context, m jetstream.Msg, take func([]byte)) error {
	if r.objects == nil {
		take(m.Data())
		return nil
	}
	object, err := r.objects.Get(ctx, string(m.Data()))
	if err != nil {
		return err
	}
	defer func() { _ = object.Close() }()
	var body bytes.Buffer
	if _, err := body.ReadFrom(object); err != nil {
		return err
	}
	take(body.Bytes())
	return nil
}

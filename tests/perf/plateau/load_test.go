//go:build postgres

package plateau

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob/pgblob"
	"github.com/spillway-mq/spillway/internal/store/meta/pgmeta"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	// roundTime is how far the clock advances after each round.
	roundTime = 6 * time.Hour
	// retention is how long the topics keep messages.
	retention = 24 * time.Hour

	// Each topic has senders senders. A sender's unit of load is singles requests with one message, which become payload records,
	// and one batch, which becomes an object.
	senders, singles, batchMessages = 4, 2, 12
	bodyBytes                       = 1000
	subscription                    = "workers"
)

// deployment is two servers on one database.
type deployment struct {
	t       *testing.T
	servers []*system.System
	records *pgmeta.Store
	topics  []string
	// shift is how far the servers' clock is ahead of real time.
	shift atomic.Int64
}

func (d *deployment) now() time.Time { return time.Now().Round(0).Add(time.Duration(d.shift.Load())) }

func newDeployment(t *testing.T, url string) *deployment {
	t.Helper()
	d := &deployment{t: t}
	for range 2 {
		db, err := postgres.Open(t.Context(), url, postgres.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(db.Close)
		d.records = pgmeta.New(db.Bind(), pgmeta.Options{Clock: d.now, SweepEvery: 100 * time.Millisecond})
		t.Cleanup(d.records.Close)
		objects := pgblob.New(db.Bind(), pgblob.Options{Clock: d.now})
		t.Cleanup(objects.Close)
		d.servers = append(d.servers, system.New(system.Deps{
			Meta: d.records, Blob: objects, Presigner: teststore.Presigner{}, Clock: d.now, Profile: system.PostgreSQL(), CacheBytes: 64 << 20,
		}))
	}
	d.createTopic("by-age", 3, topics.Retention{Age: retention})
	d.createTopic("by-consumption", 1, topics.Retention{Consumed: retention})
	return d
}

func (d *deployment) createTopic(name string, segments int, limits topics.Retention) {
	d.t.Helper()
	service := d.servers[0].Topics
	_, _, err := service.Create(d.t.Context(), name, topics.Config{MinSegments: segments, Retention: limits})
	if err == nil {
		_, _, err = service.CreateSubscription(d.t.Context(), name, subscription, topics.SubscriptionConfig{}, topics.Start{})
	}
	if err != nil {
		d.t.Fatal(err)
	}
	d.topics = append(d.topics, name)
}

// round produces and consumes the given units of load for each sender while the compactor runs, and then advances the clock. It
// returns the number of messages. No request spans the clock's jump, so any error fails the test.
func (d *deployment) round(units int) int {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), 5*time.Minute)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		_, runErr := d.servers[0].Compact.Run(ctx)
		_, sweepErr := d.servers[0].Compact.Sweep(ctx)
		return errors.Join(runErr, sweepErr)
	})
	perTopic := senders * units * (singles + batchMessages)
	for _, topic := range d.topics {
		for i := range senders {
			g.Go(func() error { return send(ctx, d.servers[i%len(d.servers)], topic, units) })
		}
		remaining := new(atomic.Int64)
		remaining.Store(int64(perTopic))
		for _, s := range d.servers {
			g.Go(func() error { return receive(ctx, s, topic, remaining) })
		}
	}
	if err := g.Wait(); err != nil {
		d.t.Fatalf("after %v on the servers' clock: %v", time.Duration(d.shift.Load()), err)
	}
	d.shift.Add(int64(roundTime))
	return perTopic * len(d.topics)
}

func send(ctx context.Context, s *system.System, topic string, units int) error {
	for i := range units * (singles + 1) {
		request := produce.Request{Topic: topic, Messages: make([]produce.Message, 1)}
		if i%(singles+1) == singles {
			request.Messages = make([]produce.Message, batchMessages)
			// The key leaves a record that must expire. No request is repeated, so the hash is never compared.
			request.Idempotency = produce.Idempotency{IdempotencyKey: rand.Text(), BodyHash: strings.Repeat("0", 64)}
		}
		for j := range request.Messages {
			body := make([]byte, bodyBytes)
			_, _ = rand.Read(body) // never fails; random bytes defeat PostgreSQL's compression
			request.Messages[j] = produce.Message{Key: fmt.Append(nil, body[0]), Body: body}
		}
		result, err := s.Produce.Produce(ctx, request)
		for _, run := range result.Runs {
			err = errors.Join(err, run.Err)
		}
		if err != nil {
			return fmt.Errorf("produce to %s: %w", topic, err)
		}
	}
	return nil
}

// receive claims and acknowledges messages until remaining is 0.
func receive(ctx context.Context, s *system.System, topic string, remaining *atomic.Int64) error {
	for remaining.Load() > 0 {
		claimed, err := s.Consume.Claim(ctx, consume.ClaimRequest{Topic: topic, Subscription: subscription, MaxMessages: 100})
		if err != nil {
			return fmt.Errorf("claim from %s with %d messages missing: %w", topic, remaining.Load(), err)
		}
		if len(claimed.Deliveries) == 0 {
			time.Sleep(5 * time.Millisecond)
			continue
		}
		errs, err := s.Consume.Ack(ctx, topic, subscription, testsys.Receipts(claimed))
		if err := errors.Join(append(errs, err)...); err != nil {
			return fmt.Errorf("ack on %s: %w", topic, err)
		}
		for i := range claimed.Deliveries {
			if remaining.Add(-int64(claimed.Deliveries[i].Count)) < 0 {
				return fmt.Errorf("%s delivered more messages than were produced", topic)
			}
		}
	}
	return nil
}

// fsck fails the test for each finding of the consistency check.
func (d *deployment) fsck() {
	d.t.Helper()
	if _, err := d.servers[0].Check(d.t.Context(), d.records, nil, fsck.Options{Data: true}, failOnFinding{d.t}); err != nil {
		d.t.Error(err)
	}
}

type failOnFinding struct{ t *testing.T }

// Found implements fsck.Sink.
func (s failOnFinding) Found(f *fsck.Finding) error {
	s.t.Errorf("fsck: %s", f.Text)
	return nil
}

// Progress implements fsck.Sink.
func (failOnFinding) Progress(*fsck.Summary) error { return nil }

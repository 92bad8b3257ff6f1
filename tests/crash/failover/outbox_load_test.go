//go:build postgres

package failover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	outboxWriters      = 4
	outboxKeys         = 12
	outboxSubscription = "ordered"
	outboxDelay        = 300 * time.Millisecond
	// applicationSchema has a counter for each key, whose row lock serializes the key's writers. The table events shows what has
	// committed, even if a crash has hidden the outcome from the writer.
	applicationSchema = `CREATE TABLE counters (topic text, key text, sequence int, PRIMARY KEY (topic, key));
		CREATE TABLE events (event jsonb)`
)

var (
	outboxTopics = []string{"orders", "invoices"}
	errRollBack  = errors.New("the writer rolls back")
)

// event is the body of a message.
type event struct {
	// ID is unique, also among the events that are rolled back or deduplicated.
	ID                  int64
	Topic, Key, DedupID string
	// Sequence counts the committed events of a key from 1. It is 0 for delayed events, which later events overtake.
	Sequence int
	// Due is the earliest delivery time of a delayed event, in Unix milliseconds.
	Due     int64
	Padding int
}

// application enqueues events in its transactions, and consumes them in order of key.
type application struct {
	t    *testing.T
	pool *pgxpool.Pool
	api  *client.Client

	writers     sync.WaitGroup
	stopWriting atomic.Bool
	lastID      atomic.Int64
	// handled has the IDs of the events that a consumer has handled.
	handled                             sync.Map
	rollbacks, repeats, delays, retries atomic.Int64
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startApplication creates the tables and topics, and starts the writers and consumers.
func startApplication(t *testing.T, seed uint64, databaseURL string, api *client.Client) *application {
	t.Helper()
	ctx := t.Context()
	pool, err := pgxpool.New(ctx, databaseURL+"&pool_max_conns=16")
	must(t, err)
	a := &application{t: t, pool: pool, api: api}
	var consumers sync.WaitGroup
	t.Cleanup(func() {
		a.writers.Wait()
		consumers.Wait()
		pool.Close()
	})
	_, err = pool.Exec(ctx, applicationSchema)
	must(t, err)
	for i, topic := range outboxTopics {
		_, err = api.CreateTopic(ctx, topic, client.TopicConfig{Delays: client.Of(client.DelaysAllowed), DedupWindow: client.Seconds(24 * time.Hour)})
		must(t, err)
		_, err = api.CreateSubscription(ctx, topic, outboxSubscription, client.SubscriptionConfig{
			Ordering: client.Of(client.OrderingKey), VisibilityTimeout: client.Seconds(2 * time.Second),
		})
		must(t, err)
		consumers.Go(func() { a.consume(ctx, topic, rand.New(rand.NewPCG(seed, uint64(100+i)))) })
	}
	for i := range outboxWriters {
		a.writers.Go(func() { a.write(ctx, rand.New(rand.NewPCG(seed, uint64(1+i)))) })
	}
	return a
}

// write runs transactions until stopWriting is set. Some fail because the database crashes.
func (a *application) write(ctx context.Context, rng *rand.Rand) {
	var previous []event // the events of the last commit
	for ; ctx.Err() == nil && !a.stopWriting.Load(); time.Sleep(2 * pace) {
		events := a.randomEvents(rng)
		hold, rollBack := time.Duration(rng.Int64N(int64(pace))), rng.IntN(5) == 0
		err := pgx.BeginFunc(ctx, a.pool, func(tx pgx.Tx) error {
			for _, e := range events {
				if err := recordEvent(ctx, tx, e); err != nil {
					return err
				}
			}
			if err := a.repeat(ctx, tx, slices.Concat(previous, events)); err != nil {
				return err
			}
			time.Sleep(hold) // so that rows commit out of the order of their IDs
			if rollBack {
				a.rollbacks.Add(1)
				return errRollBack
			}
			return nil
		})
		if err == nil {
			previous = events
		}
	}
}

// randomEvents returns the events of one transaction. They have one key and are in the order of the topics, which prevents deadlocks.
func (a *application) randomEvents(rng *rand.Rand) (events []event) {
	key := strconv.Itoa(rng.IntN(outboxKeys))
	for _, topic := range outboxTopics {
		for range rng.IntN(3) {
			e := event{ID: a.lastID.Add(1), Topic: topic, Key: key}
			if rng.IntN(10) == 0 {
				e.Due = time.Now().Add(outboxDelay).UnixMilli()
			}
			if rng.IntN(10) == 0 {
				e.DedupID = fmt.Sprint(e.ID)
			}
			if rng.IntN(50) == 0 {
				e.Padding = 10_000 // enough to store the batch as an object
			}
			events = append(events, e)
		}
	}
	return events
}

// repeat enqueues a second event for each deduplication ID. It is not recorded, because it must not reach the log.
func (a *application) repeat(ctx context.Context, tx pgx.Tx, events []event) error {
	for _, e := range events {
		if e.DedupID == "" {
			continue
		}
		e.ID = a.lastID.Add(1)
		if err := enqueueEvent(ctx, tx, e); err != nil {
			return err
		}
		a.repeats.Add(1)
	}
	return nil
}

// recordEvent gives an event its sequence, inserts it into the application's table and enqueues it.
func recordEvent(ctx context.Context, tx pgx.Tx, e event) error {
	if e.Due == 0 {
		const next = `INSERT INTO counters VALUES ($1, $2, 1)
			ON CONFLICT (topic, key) DO UPDATE SET sequence = counters.sequence + 1 RETURNING sequence`
		if err := tx.QueryRow(ctx, next, e.Topic, e.Key).Scan(&e.Sequence); err != nil {
			return err
		}
	}
	if _, err := tx.Exec(ctx, "INSERT INTO events VALUES ($1)", e); err != nil {
		return err
	}
	return enqueueEvent(ctx, tx, e)
}

func enqueueEvent(ctx context.Context, tx pgx.Tx, e event) error {
	body, err := json.Marshal(e)
	if err != nil {
		return err
	}
	var delay *time.Duration
	if e.Due != 0 {
		delay = client.Of(outboxDelay)
	}
	_, err = tx.Exec(ctx, "SELECT spillway.enqueue($1, $2::text, $3, delay => $4, dedup_id => nullif($5, ''))",
		e.Topic, strings.Repeat(" ", e.Padding)+string(body), e.Key, delay, e.DedupID)
	return err
}

// consume handles a topic's events, and fails some first attempts. It checks that no event comes early or before its predecessor.
func (a *application) consume(ctx context.Context, topic string, rng *rand.Rand) {
	last := map[string]int{}
	for ; ctx.Err() == nil; time.Sleep(pace) {
		// The messages of a request that fails here or below are delivered again when their claim expires.
		messages, _ := a.api.Claim(ctx, topic, outboxSubscription, client.ClaimOptions{MaxMessages: 500})
		var acks, releases []client.Receipt
		failed := map[string]bool{}
		for _, m := range messages {
			e := a.decode(topic, m)
			if failed[e.Key] || m.Attempt == 1 && rng.IntN(20) == 0 {
				failed[e.Key], releases = true, append(releases, m.Receipt)
				continue
			}
			if e.Sequence > last[e.Key]+1 {
				a.t.Errorf("%+v was delivered after sequence %d", e, last[e.Key])
			}
			if early := time.Until(time.UnixMilli(e.Due)); early > clockTolerance {
				a.t.Errorf("%+v was delivered %v early", e, early)
			}
			if e.Due != 0 {
				a.delays.Add(1)
			}
			last[e.Key], acks = max(last[e.Key], e.Sequence), append(acks, m.Receipt)
			a.handled.Store(e.ID, true)
		}
		if len(acks) > 0 {
			_, _ = a.api.Ack(ctx, topic, outboxSubscription, acks)
		}
		if len(releases) > 0 {
			_, _ = a.api.Release(ctx, topic, outboxSubscription, releases, client.ReleaseOptions{Delay: pace, HasDelay: true})
			a.retries.Add(1)
		}
	}
}

func (a *application) decode(topic string, m *client.Received) (e event) {
	if err := json.Unmarshal(m.Body, &e); err != nil || e.Topic != topic || e.Key != string(m.Key) {
		a.t.Errorf("message %v of %s with key %q is %+v: %v", m.ID, topic, m.Key, e, errors.Join(m.Err, err))
	}
	return e
}

// awaitHandled waits until the consumers have handled the events above an ID that have committed so far, and returns those events.
func (a *application) awaitHandled(above int64) (events []event) {
	a.t.Helper()
	wait.NoError(a.t, "the writers to commit", func() (err error) {
		rows, _ := a.pool.Query(a.t.Context(), "SELECT event FROM events WHERE (event->'ID')::bigint > $1", above) // rows has the error
		if events, err = pgx.CollectRows(rows, pgx.RowTo[event]); err == nil && len(events) < minCalls {
			return fmt.Errorf("only %d events", len(events))
		}
		return err
	})
	wait.NoError(a.t, "the consumers to handle the committed events", func() error {
		for _, e := range events {
			if _, ok := a.handled.Load(e.ID); !ok && !a.t.Failed() {
				return fmt.Errorf("%+v is missing", e)
			}
		}
		return nil
	})
	return events
}

// verify checks that the logs have exactly the committed events, in order for each key. The outbox must be empty.
func (a *application) verify() {
	expected := map[event]bool{}
	for _, e := range a.awaitHandled(0) {
		expected[e] = true
	}
	counts := []any{int64(len(expected)), a.delays.Load(), a.repeats.Load(), a.rollbacks.Load(), a.retries.Load()}
	a.t.Logf("%d events, %d delays, %d repeated deduplication IDs, %d rollbacks, %d retries", counts...)
	if slices.Contains(counts, any(int64(0))) {
		a.t.Error("the load did not cover every case")
	}
	for _, topic := range outboxTopics {
		last := map[string]int{}
		for _, m := range a.readLog(topic) {
			e := a.decode(topic, m)
			switch outstanding, committed := expected[e]; {
			case !committed:
				a.t.Errorf("%v: %+v was rolled back or repeats a deduplication ID", m.ID, e)
			case !outstanding:
				a.t.Errorf("%v: %+v is stored twice", m.ID, e)
			case e.Due == 0 && e.Sequence != last[e.Key]+1:
				a.t.Errorf("%v: %+v is stored after sequence %d", m.ID, e, last[e.Key])
			}
			expected[e], last[e.Key] = false, max(last[e.Key], e.Sequence)
		}
	}
	for e, outstanding := range expected {
		if outstanding {
			a.t.Errorf("%+v is not in the log", e)
		}
	}
}

// readLog waits until no message of a topic is delayed, and returns all messages, with each segment before its successors.
func (a *application) readLog(topic string) (log []*client.Received) {
	wait.For(a.t, "the delayed messages to be promoted", func() bool {
		for _, err := range a.api.ListDelayed(a.t.Context(), topic) {
			if err != nil {
				a.t.Logf("listing the delayed messages: %v", err)
			}
			return false
		}
		return true
	})
	for m, err := range a.api.PeekAll(a.t.Context(), topic, client.PeekOptions{}) {
		must(a.t, err)
		log = append(log, m)
	}
	rank := map[queue.SegmentID]int{}
	for segment, err := range a.api.Segments(a.t.Context(), topic) {
		must(a.t, err)
		rank[segment.ID] = len(rank)
	}
	slices.SortFunc(log, func(x, y *client.Received) int {
		return cmp.Or(cmp.Compare(rank[x.ID.Segment], rank[y.ID.Segment]), cmp.Compare(x.ID.Offset, y.ID.Offset))
	})
	return log
}

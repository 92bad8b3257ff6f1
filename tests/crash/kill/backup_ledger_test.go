//go:build unix

package kill

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	backupTopic, backupSubscription = "orders", "workers"
	// backupRate is in messages a second.
	backupRate = 500
	// maxPendingProduces keeps a machine that is too slow for backupRate from being overloaded, unless the targets are exact.
	maxPendingProduces = 64
	// awaitLoad waits for this many acknowledged messages and acks.
	minProduces, minAcks = 100, 50
	// statusRequests is how many requests a check makes at once.
	statusRequests = 32
	// uploadBytes is more than one file of the backup holds.
	uploadBytes = 9 << 20
)

// backupLedger runs the load, and records when each request began and when it was acknowledged.
type backupLedger struct {
	t      *testing.T
	client *client.Client
	// produces and acks count what the server has acknowledged in the latest run of the load.
	produces, acks atomic.Int64

	mu sync.Mutex // guards the fields below, and the messages
	// kept has the messages of the last restore, and sent those since, by their numbers.
	kept, sent map[uint64]*ledgerMessage
	next       uint64
	// began and ended bound the latest run of the load. ended is zero while requests must succeed.
	began, ended time.Time
}

type ledgerMessage struct {
	size int
	// id is zero until the produce is acknowledged or the message is restored.
	id           client.MessageID
	produce, ack ledgerRequest
	// finished is set if the last restore has the ack.
	finished bool
}

// ledgerRequest has zero times for what has not happened in the current round.
type ledgerRequest struct{ began, acknowledged time.Time }

func newBackupLedger(t *testing.T, c *client.Client) *backupLedger {
	_, topicErr := c.CreateTopic(t.Context(), backupTopic, client.TopicConfig{})
	_, err := c.CreateSubscription(t.Context(), backupTopic, backupSubscription, client.SubscriptionConfig{VisibilityTimeout: new(2.0)})
	if err := errors.Join(topicErr, err); err != nil {
		t.Fatal(err)
	}
	return &backupLedger{t: t, client: c, kept: make(map[uint64]*ledgerMessage), sent: make(map[uint64]*ledgerMessage)}
}

// backupBody returns the number of a message, followed by bytes that depend on it.
func backupBody(number uint64, size int) []byte {
	var key [32]byte
	binary.BigEndian.PutUint64(key[:], number)
	body := make([]byte, size)
	_, _ = rand.NewChaCha8(key).Read(body) // never fails
	copy(body, key[:8])
	return body
}

// startLoad produces in an open loop: each message is sent when it is due, even if earlier ones await their response.
func (l *backupLedger) startLoad() (stop func()) {
	l.began, l.ended = time.Now(), time.Time{}
	ctx, cancel := context.WithCancel(l.t.Context())
	l.produces.Store(0)
	l.acks.Store(0)
	var clients sync.WaitGroup
	var pending atomic.Int64
	clients.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			time.Sleep(time.Until(l.began.Add(time.Duration(n) * time.Second / backupRate)))
			size := 100 + n%10*100
			if n == backupRate/5 {
				size = uploadBytes
			} else if n%100 == 0 {
				size = 200_000
			}
			if pending.Load() >= maxPendingProduces && size != uploadBytes && !targets.Exact() {
				continue
			}
			pending.Add(1)
			clients.Go(func() {
				defer pending.Add(-1)
				l.report(l.produce(ctx, size))
			})
		}
	})
	clients.Go(func() {
		for ctx.Err() == nil {
			l.report(l.consume(ctx))
			time.Sleep(5 * pace)
		}
	})
	stop = func() { l.expectFailures(); cancel(); clients.Wait() }
	l.t.Cleanup(stop)
	return stop
}

func (l *backupLedger) awaitLoad() {
	wait.NoError(l.t, "a minimum of load", func() error {
		if produces, acks := l.produces.Load(), l.acks.Load(); produces < minProduces || acks < minAcks {
			return fmt.Errorf("only %d messages were produced and %d acked", produces, acks)
		}
		return nil
	})
}

// expectFailures is called just before the server ends.
func (l *backupLedger) expectFailures() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended.IsZero() {
		l.ended = time.Now()
	}
}

// report fails the test for an error of a running server, because faults of the bucket must not reach clients.
func (l *backupLedger) report(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil && l.ended.IsZero() && l.t.Context().Err() == nil {
		l.t.Errorf("a request failed while the server ran: %v", err)
	}
}

func (l *backupLedger) produce(ctx context.Context, size int) error {
	l.mu.Lock()
	number, m := l.next, &ledgerMessage{size: size, produce: ledgerRequest{began: time.Now()}}
	l.sent[number] = m
	l.next++
	l.mu.Unlock()
	results, err := l.send(ctx, backupBody(number, size))
	if err != nil {
		return err
	}
	if results[0].Err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		m.id, m.produce.acknowledged = results[0].ID, time.Now()
		l.produces.Add(1)
	}
	return results[0].Err
}

func (l *backupLedger) send(ctx context.Context, body []byte) ([]client.Result, error) {
	if len(body) < uploadBytes {
		return l.client.Produce(ctx, backupTopic, []client.Message{{Body: body}}, client.Guard{})
	}
	object, err := l.client.UploadBytes(ctx, backupTopic, body)
	if err != nil {
		return nil, err
	}
	results, err := l.client.Reference(ctx, backupTopic, []client.Reference{{Object: object}}, client.Guard{})
	if err != nil {
		return nil, err
	}
	return results[0].Results, nil
}

// find returns the message that has a body.
func (l *backupLedger) find(ctx context.Context, r *client.Received) (uint64, *ledgerMessage, error) {
	body, err := r.Bytes(ctx)
	if err != nil || len(body) < 8 {
		return 0, nil, fmt.Errorf("%v has %d bytes: %w", r.ID, len(body), err)
	}
	number := binary.BigEndian.Uint64(body)
	l.mu.Lock()
	m := l.kept[number]
	if m == nil {
		m = l.sent[number]
	}
	l.mu.Unlock()
	if m == nil || !bytes.Equal(body, backupBody(number, m.size)) {
		return 0, nil, fmt.Errorf("%v has a body that was never sent, or that an earlier restore had lost (number %d)", r.ID, number)
	}
	return number, m, nil
}

// consume claims once. It never acks every tenth message, so that a restore also has unfinished ones among the finished.
func (l *backupLedger) consume(ctx context.Context) error {
	claimed, err := l.client.Claim(ctx, backupTopic, backupSubscription, client.ClaimOptions{MaxMessages: 200, Wait: time.Second})
	if err != nil {
		return err
	}
	var receipts []client.Receipt
	var messages []*ledgerMessage
	for _, r := range claimed {
		number, m, err := l.find(ctx, r)
		switch {
		case err != nil:
			return err
		case m.finished:
			return fmt.Errorf("%v was delivered although its ack was restored", r.ID)
		case number%10 != 0:
			receipts, messages = append(receipts, r.Receipt), append(messages, m)
		}
	}
	if len(receipts) == 0 {
		return nil
	}
	began := time.Now()
	errs, err := l.client.Ack(ctx, backupTopic, backupSubscription, receipts)
	for i, m := range messages {
		if m.ack.began.IsZero() {
			m.ack.began = began
		}
		if err == nil && errs[i] == nil {
			m.ack.acknowledged = time.Now()
			l.acks.Add(1)
		}
	}
	return err
}

func (l *backupLedger) countAcked() (n int) {
	for _, m := range l.kept {
		if m.finished {
			n++
		}
	}
	return n
}

// restoredCut checks that a restore has the state of one moment: no request that it has may have begun after a lost one was
// acknowledged.
type restoredCut struct {
	lastKeptBegan, firstLostAcknowledged time.Time
	kept, lost                           int
}

func (c *restoredCut) add(r ledgerRequest, restored bool) {
	switch {
	case restored:
		c.kept++
		if r.began.After(c.lastKeptBegan) {
			c.lastKeptBegan = r.began
		}
	case !r.acknowledged.IsZero():
		c.lost++
		if c.lost == 1 || r.acknowledged.Before(c.firstLostAcknowledged) {
			c.firstLostAcknowledged = r.acknowledged
		}
	}
}

// roundResult is the load of a round, in messages a second, and how long before its end the first lost request was acknowledged.
type roundResult struct {
	sentRate, acknowledgedRate float64
	loss                       time.Duration
}

func (r roundResult) String() string {
	return fmt.Sprintf("the last %v, at %.0f messages a second sent and %.0f acknowledged", r.loss.Round(time.Millisecond), r.sentRate, r.acknowledgedRate)
}

// measureRates returns what the latest run of the load has achieved.
func (l *backupLedger) measureRates() (r roundResult) {
	perMessage := 1 / l.ended.Sub(l.began).Seconds()
	for _, m := range l.sent {
		if m.produce.began.Before(l.began) {
			continue
		}
		if m.produce.began.Before(l.ended) {
			r.sentRate += perMessage
		}
		if at := m.produce.acknowledged; !at.IsZero() && at.Before(l.ended) {
			r.acknowledgedRate += perMessage
		}
	}
	return r
}

// verify compares a server on the restored folder with the ledger, and makes its state the start of the next round. A maxLoss of
// 0 allows no loss, and a negative one any. A positive one is an exact target. Whatever was acknowledged before backedUp must be there.
func (l *backupLedger) verify(s *process.Server, maxLoss time.Duration, backedUp time.Time) roundResult {
	t, ctx := l.t, wait.Context(l.t)
	c, err := client.New(s.URL(), client.Options{HTTPClient: &http.Client{Transport: s.Pool}})
	if err != nil {
		t.Fatal(err)
	}
	restored := l.readMessages(ctx, c)
	for number := range l.kept {
		if restored[number] == nil {
			t.Fatalf("message %d of an earlier restore is lost", number)
		}
	}
	var cut restoredCut
	for number, m := range l.sent {
		cut.add(m.produce, restored[number] != nil)
	}
	for m, finished := range l.readAcks(ctx, c, restored) {
		if !m.ack.began.IsZero() {
			cut.add(m.ack, finished)
		} else if finished != m.finished {
			t.Fatalf("%v got no ack since the last restore, but finished changed to %v", m.id, finished)
		}
		m.finished, m.ack = finished, ledgerRequest{}
	}
	result := l.measureRates()
	timed := maxLoss > 0 && targets.Exact()
	if timed && result.sentRate < 0.9*backupRate {
		t.Errorf("only %.0f messages a second were sent, but the limit of the loss is for %d", result.sentRate, backupRate)
	}
	if cut.lost > 0 {
		result.loss = l.ended.Sub(cut.firstLostAcknowledged)
		if cut.lastKeptBegan.After(cut.firstLostAcknowledged) {
			t.Errorf("the server never had this state: a restored request began %v after a lost one was acknowledged",
				cut.lastKeptBegan.Sub(cut.firstLostAcknowledged))
		}
		if cut.firstLostAcknowledged.Before(backedUp) {
			t.Errorf("a request is lost that was acknowledged %v before the time that the server reported as backed up",
				backedUp.Sub(cut.firstLostAcknowledged))
		}
		if maxLoss == 0 || timed && result.loss > maxLoss {
			t.Errorf("a request that was acknowledged %v before the end is lost; the limit is %v", result.loss, maxLoss)
		}
	}
	t.Logf("%d produces and acks restored, and %d lost from %v", cut.kept, cut.lost, result)
	l.kept, l.sent = restored, make(map[uint64]*ledgerMessage)
	return result
}

// readMessages returns the messages of the topic by their numbers. Each must be there once, with its body and its ID.
func (l *backupLedger) readMessages(ctx context.Context, c *client.Client) map[uint64]*ledgerMessage {
	found := make(map[uint64]*ledgerMessage)
	for r, err := range c.PeekAll(ctx, backupTopic, client.PeekOptions{Limit: 1000}) {
		if err != nil {
			l.t.Fatal(err)
		}
		number, m, err := l.find(ctx, r)
		if err != nil {
			l.t.Fatal(err)
		}
		if found[number] != nil || m.id != (client.MessageID{}) && m.id != r.ID {
			l.t.Fatalf("message %d had the ID %v, and is restored as %v", number, m.id, r.ID)
		}
		m.id, found[number] = r.ID, m
	}
	return found
}

// readAcks reports for each message whether the subscription has finished it. It takes one request for each message, so it only
// samples those that an earlier restore had finished; consume notices if one of them is delivered again.
func (l *backupLedger) readAcks(ctx context.Context, c *client.Client, messages map[uint64]*ledgerMessage) map[*ledgerMessage]bool {
	finished := make(map[*ledgerMessage]bool)
	var requests errgroup.Group
	requests.SetLimit(statusRequests)
	for number, m := range messages {
		if m.finished && number%10 != 1 {
			continue
		}
		requests.Go(func() error {
			status, err := c.GetMessageStatus(ctx, backupTopic, backupSubscription, m.id.String())
			l.mu.Lock()
			defer l.mu.Unlock()
			finished[m] = err == nil && status.State == wire.MessageFinished
			return err
		})
	}
	if err := requests.Wait(); err != nil {
		l.t.Fatal(err)
	}
	return finished
}

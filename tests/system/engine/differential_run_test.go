package engine

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	pathTopic        = "jobs"
	deadLetterTopic  = "dead"
	pathSubscription = "workers"

	// Overlapping requests start clientStagger apart, which fixes their order, and a write is slow enough for all to arrive.
	clientStagger = 7 * time.Microsecond
	writeLatency  = time.Millisecond
	pollWait      = roundTime / 5
	never         = time.Duration(math.MaxInt64)
)

// pathRun runs a workload on one path, and records what its clients see.
type pathRun struct {
	*pathWorkload
	t        *testing.T
	path     requestPath
	sys      *testsys.System
	servers  []*testsys.Process
	evidence *pathEvidence
	began    time.Time
	// held has the deliveries that each consumer has yet to acknowledge or release.
	held [pathConsumers][]*seenDelivery

	mu        sync.Mutex // guards the fields below while clients run
	seen      []*seenMessage
	sends     []*seenSend
	responses []*seenResponse
}

// timeSpan is when a request began and ended, counted from the start of the run. It took effect at some time in between.
type timeSpan struct{ start, end time.Duration }

type seenSend struct {
	timeSpan
	plannedSend
	// ids and duplicate have the result of each message.
	ids       []queue.MessageID
	duplicate []bool
}

type seenMessage struct {
	*plannedMessage
	// id and sent come from the send that stored the message.
	id         queue.MessageID
	sent       *seenSend
	deliveries []*seenDelivery
}

type seenResponse struct {
	timeSpan
	round      int
	limits     claimLimits
	deliveries []*seenDelivery
	// more is set if the response says that another claim may find messages at once.
	more bool
}

type seenDelivery struct {
	consumetest.Received
	handling
	message  *seenMessage
	response *seenResponse
	// settled is the ack or release, or the moment of the expiry. After a release, the message is hidden for hiddenFor.
	settled   timeSpan
	hiddenFor time.Duration
}

func newPathRun(t *testing.T, w *pathWorkload, path requestPath) *pathRun {
	r := &pathRun{pathWorkload: w, t: t, path: path}
	r.sys = testsys.New(teststore.New(t, teststore.Options{RealTime: true}), system.Deps{
		Profile: path.profile(), MaxCursorBytes: w.cursorBytes, Repeatable: path.testMode, OnlyProcess: path.testMode,
	})
	r.sys.CreateTopic(deadLetterTopic, topics.Config{})
	r.sys.Subscribe(deadLetterTopic, pathSubscription, topics.SubscriptionConfig{})
	r.sys.CreateTopic(pathTopic, w.topic)
	r.sys.Subscribe(pathTopic, pathSubscription, w.subscription)
	r.evidence = newPathEvidence(r.sys.Topic(pathTopic).ID())

	switch {
	case path.forward:
		router := routerTo{r.startServer(nil)}
		r.servers = append(r.servers, r.startServer(router), r.startServer(router))
	case path.lambda:
		for range pathConsumers {
			r.servers = append(r.servers, r.startServer(nil))
		}
	default:
		r.servers = append(r.servers, r.startServer(nil))
	}
	for _, m := range w.messages {
		r.seen = append(r.seen, &seenMessage{plannedMessage: m})
	}
	r.began = time.Now()
	return r
}

// startServer starts a process with slow writes, which the evidence observes. router is nil unless it forwards its requests.
func (r *pathRun) startServer(router ownership.Router) *testsys.Process {
	store := meta.Observe(r.sys.Records, meta.Listener{
		BeforeWrite: func(context.Context, meta.Write) error { time.Sleep(writeLatency); return nil },
		AfterWrite:  func(_ context.Context, w meta.Write) { r.evidence.observe(&w, router != nil) },
	})
	return r.sys.NewProcess(func(d *system.Deps) { d.Meta, d.Router = store, router })
}

// routerTo assigns all topics to one other server.
type routerTo struct{ owner *testsys.Process }

func (routerTo) Owner(queue.TopicID) ownership.ServerID { return "owner" }
func (routerTo) Prefers(*record.Segment) bool           { return false }
func (routerTo) Observe(*record.Segment)                {}

func (r routerTo) Call(ctx context.Context, _ ownership.ServerID, method ownership.Method, request []byte, _ time.Duration) ([]byte, error) {
	return r.owner.ServeCall(ctx, method, request)
}

func (r *pathRun) serverOf(client int) *testsys.Process { return r.servers[client%len(r.servers)] }

func (r *pathRun) now() time.Duration { return time.Since(r.began) }

// timed runs a request. It first lets time pass, so that the times show the order of a client's requests.
func (r *pathRun) timed(request func()) timeSpan {
	time.Sleep(time.Nanosecond)
	start := r.now()
	request()
	return timeSpan{start, r.now()}
}

// run plays the rounds until every message has had its last delivery, and every claim would have expired.
func (r *pathRun) run() {
	lastProgress := 0
	for round := 0; round < len(r.rounds) || slices.ContainsFunc(r.seen, (*seenMessage).needsConsumer); round++ {
		if r.playRound(round) || round < len(r.rounds) {
			lastProgress = round
		}
		if r.t.Failed() {
			r.t.FailNow()
		}
		if time.Duration(round-lastProgress)*roundTime > 2*pathVisibility {
			r.t.Fatalf("%v is no longer delivered", r.seen[slices.IndexFunc(r.seen, (*seenMessage).needsConsumer)])
		}
	}
	time.Sleep(pathVisibility)
	r.playRound(int(r.now()/roundTime) + 1)
}

func (m *seenMessage) needsConsumer() bool {
	return len(m.deliveries) < len(m.handlings) || m.deliveries[len(m.deliveries)-1].settled.end == never
}

// playRound reports whether a message was delivered.
func (r *pathRun) playRound(round int) bool {
	time.Sleep(time.Duration(round)*roundTime - r.now())
	var acks [pathConsumers][]*seenDelivery
	r.eachClient(pathConsumers, r.path.concurrent, func(c int) { acks[c] = r.finishWork(c, round) })

	ackAll := func() {
		r.eachClient(pathConsumers, r.path.concurrent, func(c int) { r.ack(c, acks[c]) })
	}
	sendAll := func() {
		r.eachClient(pathProducers, r.path.concurrent, func(p int) { r.sendRound(p, round) })
	}
	var background sync.WaitGroup
	var piggybacked [pathConsumers][]*seenDelivery
	if r.path.longPoll {
		background.Go(func() { time.Sleep(pollWait / 2); sendAll() })
	} else {
		sendAll()
	}
	switch {
	case r.path.piggyback:
		piggybacked = acks
	case r.path.commitInterval > 0:
		background.Go(func() { time.Sleep(clientStagger / 2); ackAll() })
	default:
		ackAll()
	}
	first := len(r.responses)
	r.eachClient(pathConsumers, r.path.concurrent || r.path.longPoll, func(c int) { r.claim(c, round, piggybacked[c]) })
	background.Wait()
	return slices.ContainsFunc(r.responses[first:], func(resp *seenResponse) bool { return len(resp.deliveries) > 0 })
}

func (r *pathRun) eachClient(n int, overlap bool, act func(client int)) {
	var clients sync.WaitGroup
	for client := range n {
		if overlap {
			clients.Go(func() { time.Sleep(time.Duration(client) * clientStagger); act(client) })
		} else {
			act(client)
		}
	}
	clients.Wait()
}

func (r *pathRun) sendRound(producer, round int) {
	if round >= len(r.rounds) {
		return
	}
	for _, send := range r.rounds[round] {
		if send.producer == producer {
			r.send(send)
		}
	}
}

func (r *pathRun) send(planned plannedSend) {
	req := produce.Request{Topic: pathTopic}
	if planned.sequence != 0 {
		req.Idempotency = produce.Idempotency{ProducerID: fmt.Sprint("producer-", planned.producer), Sequence: planned.sequence}
	}
	for _, m := range planned.messages {
		req.Messages = append(req.Messages, produce.Message{Key: []byte(m.key), Body: []byte(m.body), DedupID: m.dedupID})
	}
	send := &seenSend{plannedSend: planned}
	var result produce.Result
	var err error
	send.timeSpan = r.timed(func() { result, err = r.serverOf(planned.producer).TrySend(req) })
	if err != nil {
		r.t.Errorf("send: %v", err)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sends = append(r.sends, send)
	send.ids, send.duplicate = make([]queue.MessageID, len(req.Messages)), make([]bool, len(req.Messages))
	for _, run := range result.Runs {
		for i := range run.Count {
			id := queue.MessageID{Segment: run.ID.Segment, Offset: run.ID.Offset + queue.Offset(i)}
			send.ids[run.First+i], send.duplicate[run.First+i] = id, run.Duplicate
			if m := r.seen[planned.messages[run.First+i].index]; m.sent == nil && !run.Duplicate {
				m.id, m.sent = id, send
			}
		}
	}
}

// finishWork releases the consumer's messages that fail in this round, and returns those that succeed.
func (r *pathRun) finishWork(consumer, round int) (acks []*seenDelivery) {
	var kept []*seenDelivery
	for _, d := range r.held[consumer] {
		switch {
		case round <= d.response.round+d.rounds:
			kept = append(kept, d)
		case d.outcome == outcomeAck:
			acks = append(acks, d)
		default:
			r.release(consumer, d)
		}
	}
	r.held[consumer] = kept
	return acks
}

func (r *pathRun) release(consumer int, d *seenDelivery) {
	d.hiddenFor = max(d.delay, time.Duration(d.notBefore)*roundTime-r.now()).Truncate(time.Millisecond)
	// Different reasons keep the retries apart, so that they enlarge the cursor.
	how := consume.ReleaseOptions{HasDelay: true, Delay: d.hiddenFor, Reason: fmt.Sprint("error ", d.message.index)}
	d.settled = r.timed(func() {
		errs, err := r.serverOf(consumer).Consume.Release(r.t.Context(), pathTopic, pathSubscription, []queue.Receipt{d.Receipt()}, how)
		r.wantAccepted("release", errs, err)
	})
}

func (r *pathRun) ack(consumer int, deliveries []*seenDelivery) {
	if len(deliveries) == 0 {
		return
	}
	span := r.timed(func() {
		errs, err := r.serverOf(consumer).Consume.Ack(r.t.Context(), pathTopic, pathSubscription, receiptsOf(deliveries))
		r.wantAccepted("ack", errs, err)
	})
	for _, d := range deliveries {
		d.settled = span
	}
}

func (r *pathRun) claim(consumer, round int, acks []*seenDelivery) {
	resp := &seenResponse{round: round, limits: r.limits[consumer]}
	req := consume.ClaimRequest{
		Topic: pathTopic, Subscription: pathSubscription, Consumer: fmt.Sprint("consumer-", consumer), FIFO: r.fifo,
		MaxMessages: resp.limits.messages, MaxBytes: int64(resp.limits.bytes), Ack: receiptsOf(acks),
	}
	if r.path.longPoll {
		req.Wait = pollWait
	}
	var claimed consume.Claimed
	var err error
	resp.timeSpan = r.timed(func() { claimed, err = r.serverOf(consumer).Consume.Claim(r.t.Context(), req) })
	if queue.CodeOf(err) == queue.CodeTooManyInFlight && r.limitsInFlight() {
		err = nil
	}
	r.wantAccepted("claim", claimed.Acked, err)
	if len(claimed.Acked) != len(acks) {
		r.t.Errorf("a claim with %d acks has %d results", len(acks), len(claimed.Acked))
	}
	for _, d := range acks {
		d.settled = resp.timeSpan
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	resp.more = claimed.More || claimed.Next != 0 && claimed.Next <= queue.MillisOf(time.Now().Add(writeLatency))
	r.responses = append(r.responses, resp)
	for i := range claimed.Deliveries {
		expires := claimed.Deliveries[i].ClaimExpires.Sub(queue.MillisOf(r.began))
		for _, received := range consumetest.Messages(r.t, claimed.Deliveries[i:i+1]) { // one at a time, which keeps their order
			r.receive(consumer, resp, received, expires)
		}
	}
}

func (r *pathRun) receive(consumer int, resp *seenResponse, received consumetest.Received, expires time.Duration) {
	index, err := strconv.Atoi(strings.TrimSpace(received.Body))
	if err != nil || index >= len(r.seen) || r.seen[index].body != received.Body {
		r.t.Errorf("%v has the body %q, which was never sent", resp, received.Body)
		return
	}
	m := r.seen[index]
	if len(m.deliveries) == len(m.handlings) {
		r.t.Errorf("%v has %v, which was stored twice, was acknowledged or has had its maximum of deliveries", resp, m)
		return
	}
	if expires < resp.start+pathVisibility-time.Millisecond || expires > resp.end+pathVisibility {
		r.t.Errorf("the claim of %v expires at %v, want after the visibility timeout", resp, expires)
	}
	d := &seenDelivery{Received: received, handling: m.handlings[len(m.deliveries)], message: m, response: resp, settled: timeSpan{never, never}}
	m.deliveries, resp.deliveries = append(m.deliveries, d), append(resp.deliveries, d)
	if d.outcome == outcomeExpire {
		d.settled = timeSpan{expires, expires}
	} else {
		r.held[consumer] = append(r.held[consumer], d)
	}
}

func (r *pathRun) wantAccepted(request string, receiptErrs []error, err error) {
	if err := errors.Join(err, errors.Join(receiptErrs...)); err != nil {
		r.t.Errorf("%s at %v: %v", request, r.now(), err)
	}
}

func receiptsOf(deliveries []*seenDelivery) (receipts []queue.Receipt) {
	for _, d := range deliveries {
		receipts = append(receipts, d.Receipt())
	}
	return receipts
}

func (m *seenMessage) String() string {
	return fmt.Sprintf("message %d (key %q, offset %d)", m.index, m.key, m.id.Offset)
}

func (resp *seenResponse) String() string {
	return fmt.Sprintf("the response at %v in round %d", resp.end, resp.round)
}

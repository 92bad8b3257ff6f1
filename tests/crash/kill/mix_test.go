package kill

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/restclient"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// The topics of TestKillMix.
const (
	fragile = "fragile" // its subscription gives up after two deliveries
	dead    = "dead"
	edited  = "edited" // delayed; its messages are edited and cancelled
	churned = "churned"
)

// minOperations is how many operations each server process completes before it is killed, however slow the machine is.
const minOperations = 20

// TestKillMix is like TestKillLoop, but covers the less common operations: dead-lettering, editing and canceling
// delayed messages, creating, seeking and deleting subscriptions, and creating and deleting topics. It also reads
// SPILLWAY_KILLS and SPILLWAY_SEED.
func TestKillMix(t *testing.T) {
	targets.ParallelUnlessExact(t)
	kills := process.Number(t, "SPILLWAY_KILLS", 4)
	runSeed := seed.Fresh(t)
	t.Logf("%d kills", kills)
	rng := rand.New(rand.NewPCG(runSeed, 1))
	s := process.New(t)
	s.Start()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	httpClient := &http.Client{Timeout: wait.Limit, Transport: &cancelTransport{next: s.Pool}}
	m := &mix{api: &restclient.Client{HTTP: httpClient, URL: s.URL}, stop: make(chan struct{})}
	m.setUp(ctx, t)

	var working, draining sync.WaitGroup
	for i, work := range []func(context.Context, *rand.Rand) error{m.deadLetters, m.edits, m.edits, m.subscriptions, m.topics} {
		working.Go(func() {
			if err := work(ctx, rand.New(rand.NewPCG(runSeed, uint64(10+i)))); err != nil {
				t.Error(err)
			}
		})
	}
	stopDraining := make(chan struct{})
	draining.Go(func() {
		if err := m.failing(ctx, stopDraining); err != nil {
			t.Error(err)
		}
	})
	for range kills {
		before := m.operations.Load()
		wait.For(t, "the load to resume", func() bool { return t.Failed() || m.operations.Load() >= before+minOperations })
		time.Sleep(time.Duration(50+rng.IntN(400)) * time.Millisecond)
		s.Kill()
		s.Start()
	}
	// On a slow machine the kills may end before every kind of operation has occurred. verify reports a missing kind.
	wait.Until(m.hasAllKinds)
	close(m.stop)
	working.Wait()
	close(stopDraining)
	draining.Wait()
	m.verify(ctx, t)
}

// kinds returns the kinds of operation that must have occurred for the run to be meaningful.
func kinds() []string {
	return []string{"dead letters", "left alone", "cancelled", "edited", "subscriptions", "topics"}
}

// hasAllKinds reports whether every kind of operation has occurred.
func (m *mix) hasAllKinds() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !slices.ContainsFunc(kinds(), func(what string) bool { return m.rounds[what] == 0 })
}

// mix generates the load and records the outcomes that are certain.
type mix struct {
	api  *restclient.Client
	stop chan struct{}
	// operations counts the calls of note.
	operations atomic.Int64

	mu sync.Mutex // guards all below
	// poison and sound are the bodies that the topic fragile accepted. acked holds those for which a consumer sent an
	// ack.
	poison, sound []string
	acked         map[string]bool
	// The topic edited must contain each body of must exactly once, and no body of mustNot.
	must, mustNot []string
	// If a kill hid the outcome of an edit, the topic must contain exactly one of the two bodies.
	oneOf  [][2]string
	rounds map[string]int
}

func (m *mix) note(what string, change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rounds[what]++
	m.operations.Add(1)
	change()
}

// callWithRetry retries a request until it gets a definite response. If the server rejects it, the error contains the
// status. maybeApplied reports whether an earlier attempt may have taken effect, which one without a connection cannot.
func (m *mix) callWithRetry(ctx context.Context, method, path string, in, out any) (maybeApplied bool, err error) {
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	for {
		err := m.api.Call(ctx, method, path, in, out)
		if err == nil || !restclient.Retryable(err) || ctx.Err() != nil {
			return maybeApplied, err
		}
		maybeApplied = connected.Load()
		time.Sleep(10 * time.Millisecond)
	}
}

// cancelTransport gives each cancellation an Idempotency-Key, so that a retry must report the outcome of the first attempt.
// Few kills fall between a commit and its response, so it also drops every third response to a cancellation.
type cancelTransport struct {
	next      http.RoundTripper
	responses atomic.Int64
}

// RoundTrip implements http.RoundTripper.
func (c *cancelTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	_, id, isDelayed := strings.Cut(r.URL.Path, "/delayed/")
	if !isDelayed || r.Method != http.MethodDelete {
		return c.next.RoundTrip(r)
	}
	r = r.Clone(r.Context())
	r.Header.Set("Idempotency-Key", id)
	response, err := c.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	if n := c.responses.Add(1); n%3 == 1 {
		_ = response.Body.Close()
		return nil, restclient.ErrDown
	}
	return response, nil
}

func (m *mix) stopped() bool {
	select {
	case <-m.stop:
		return true
	case <-time.After(pace):
		return false
	}
}

func is(err error, status int) bool {
	return err != nil && strings.Contains(err.Error(), fmt.Sprintf(": %d ", status))
}

func (m *mix) setUp(ctx context.Context, t *testing.T) {
	t.Helper()
	m.acked, m.rounds = make(map[string]bool), make(map[string]int)
	two := &wire.Scaling{MinSegments: wire.Of(2)}
	for topic, cfg := range map[string]wire.TopicConfig{
		fragile: {Scaling: two}, dead: {}, churned: {Scaling: two}, edited: {Scaling: two, DefaultDelay: wire.Of(0.6), MaxDelay: wire.Of(60.0)},
	} {
		if err := m.api.Call(ctx, http.MethodPut, "/v1/topics/"+topic, cfg, nil); err != nil {
			t.Fatal(err)
		}
	}
	sub := wire.SubscriptionConfig{VisibilityTimeout: wire.Of(1.0), MaxDeliveries: wire.Of(2), DeadLetterTopic: wire.Of(dead)}
	if err := m.api.Call(ctx, http.MethodPut, "/v1/topics/"+fragile+"/subscriptions/s", sub, nil); err != nil {
		t.Fatal(err)
	}
}

// produce sends one message without retrying. ok reports whether it was acknowledged.
func (m *mix) produce(ctx context.Context, topic, body string) (made wire.ProduceResult, ok bool) {
	var out wire.ProduceAnswer
	in := wire.ProduceRequest{Messages: []wire.MessageIn{{Key: body, Body: wire.Text(body)}}}
	err := m.api.Call(ctx, http.MethodPost, "/v1/topics/"+topic+"/messages", in, &out)
	if err != nil || len(out.Results) != 1 || out.Results[0].Error != nil {
		return made, false
	}
	return out.Results[0], true
}

// deadLetters produces the messages that failing consumes. Every third one is a poison message.
func (m *mix) deadLetters(ctx context.Context, _ *rand.Rand) error {
	for n := 0; !m.stopped(); n++ {
		body := fmt.Sprintf("sound/%d", n)
		if n%3 == 0 {
			body = fmt.Sprintf("poison/%d", n)
		}
		if _, ok := m.produce(ctx, fragile, body); ok {
			m.note("dead letters", func() {
				if n%3 == 0 {
					m.poison = append(m.poison, body)
				} else {
					m.sound = append(m.sound, body)
				}
			})
		}
	}
	return nil
}

// quiet is the number of consecutive empty claims after which the consumer stops. They take longer than any claim
// lasts.
const quiet = 4

// failing acks good messages and releases poison messages, until none has arrived for a while.
func (m *mix) failing(ctx context.Context, stop <-chan struct{}) error {
	path := "/v1/topics/" + fragile + "/subscriptions/s/"
	for empty := 0; empty < quiet; {
		var got wire.MessageList
		if _, err := m.callWithRetry(ctx, http.MethodPost, path+"claims", wire.ClaimRequest{MaxMessages: wire.Of(20), Wait: wire.Of(0.5)}, &got); err != nil {
			return err
		}
		var acks, releases []string
		m.mu.Lock()
		for _, msg := range got.Messages {
			if strings.HasPrefix(*msg.Body, "poison/") {
				releases = append(releases, msg.Receipt)
			} else {
				m.acked[*msg.Body] = true
				acks = append(acks, msg.Receipt)
			}
		}
		m.mu.Unlock()
		for verb, receipts := range map[string][]string{"ack": acks, "release": releases} {
			if len(receipts) > 0 {
				_ = m.api.Call(ctx, http.MethodPost, path+verb, wire.ReceiptsRequest{Receipts: receipts}, nil)
			}
		}
		empty++
		if len(got.Messages) > 0 {
			empty = 0
		}
		select {
		case <-stop:
		default:
			empty = 0
		}
	}
	return nil
}

// edits produces delayed messages and edits, cancels or leaves each, before or after its promotion.
func (m *mix) edits(ctx context.Context, rng *rand.Rand) error {
	for n := 0; !m.stopped(); n++ {
		body := fmt.Sprintf("first/%d/%d", rng.Uint64(), n)
		sent := time.Now().Truncate(time.Millisecond)
		made, ok := m.produce(ctx, edited, body)
		if !ok || made.DelayedID == "" {
			continue
		}
		id, err := queue.ParseDelayedID(made.DelayedID)
		if err != nil {
			return err
		}
		if rng.IntN(4) == 0 {
			time.Sleep(time.Duration(rng.IntN(700)) * time.Millisecond)
		}
		at := "/v1/topics/" + edited + "/delayed/" + made.DelayedID
		changed := "second" + strings.TrimPrefix(body, "first")
		switch rng.IntN(3) {
		case 0:
			m.note("left alone", func() { m.must = append(m.must, body) })
		case 1:
			_, err := m.callWithRetry(ctx, http.MethodDelete, at, nil, nil)
			switch {
			case err == nil:
				m.note("cancelled", func() { m.mustNot = append(m.mustNot, body) })
			case is(err, http.StatusConflict) && time.Now().UnixMilli() < int64(id.Visible):
				return fmt.Errorf("the message is not due yet: %w", err)
			case is(err, http.StatusConflict):
				m.note("promoted before", func() { m.must = append(m.must, body) })
			default:
				return err
			}
		default:
			patch := wire.DelayedPatch{Body: wire.Text(changed), Delay: wire.Of(0.3 + float64(rng.IntN(8))/10)}
			maybeApplied, err := m.callWithRetry(ctx, http.MethodPatch, at, patch, nil)
			switch {
			case err == nil:
				m.note("edited", func() { m.must, m.mustNot = append(m.must, changed), append(m.mustNot, body) })
			case is(err, http.StatusBadRequest) && time.Since(sent).Seconds() > *patch.Delay: // a delay that has passed is refused
				m.note("refused", func() { m.must, m.mustNot = append(m.must, body), append(m.mustNot, changed) })
			case is(err, http.StatusConflict) && !maybeApplied:
				m.note("promoted before", func() { m.must, m.mustNot = append(m.must, body), append(m.mustNot, changed) })
			case is(err, http.StatusConflict): // an earlier attempt may have preceded the promotion
				m.note("edited or promoted", func() { m.oneOf = append(m.oneOf, [2]string{body, changed}) })
			default:
				return err
			}
		}
	}
	return nil
}

// subscriptions creates, seeks and deletes a subscription. Acknowledged changes must last until it is deleted, and no
// longer.
func (m *mix) subscriptions(ctx context.Context, rng *rand.Rand) error {
	const path = "/v1/topics/" + churned + "/subscriptions/s"
	count := 0
	for n := 0; !m.stopped(); n++ {
		if _, ok := m.produce(ctx, churned, fmt.Sprintf("churned/%d", n)); ok {
			count++
		}
		if _, err := m.callWithRetry(ctx, http.MethodPut, path, wire.SubscriptionConfig{}, nil); err != nil {
			return err
		}
		if _, err := m.callWithRetry(ctx, http.MethodPost, path+"/claims", wire.ClaimRequest{MaxMessages: wire.Of(5)}, nil); err != nil {
			return err
		}
		to, least := "earliest", count
		if rng.IntN(2) == 0 {
			to, least = "latest", 0
		}
		if _, err := m.callWithRetry(ctx, http.MethodPost, path+"/seek", map[string]any{"to": to}, nil); err != nil {
			return err
		}
		var st struct {
			Status struct {
				Ready    int `json:"ready"`
				InFlight int `json:"in_flight"`
			} `json:"status"`
		}
		if _, err := m.callWithRetry(ctx, http.MethodGet, path, nil, &st); err != nil {
			return err
		}
		if st.Status.Ready+st.Status.InFlight < least || to == "latest" && st.Status.Ready > 0 {
			return fmt.Errorf("after a seek to %s of %d messages: %+v", to, count, st.Status)
		}
		if rng.IntN(2) == 0 {
			continue
		}
		if maybeApplied, err := m.callWithRetry(ctx, http.MethodDelete, path, nil, nil); err != nil && (!maybeApplied || !is(err, http.StatusNotFound)) {
			return err
		}
		if _, err := m.callWithRetry(ctx, http.MethodGet, path, nil, nil); !is(err, http.StatusNotFound) {
			return fmt.Errorf("GET of a deleted subscription: got %w, want 404", err)
		}
		m.note("subscriptions", func() {})
	}
	return nil
}

// topics creates and deletes a topic. A new topic with the same name must contain nothing of the old one.
func (m *mix) topics(ctx context.Context, rng *rand.Rand) error {
	const path = "/v1/topics/passing"
	for n := 0; !m.stopped(); n++ {
		cfg := wire.TopicConfig{Scaling: &wire.Scaling{MinSegments: wire.Of(1 + rng.IntN(4))}}
		if _, err := m.callWithRetry(ctx, http.MethodPut, path, cfg, nil); err != nil {
			return err
		}
		ok := 0
		for i := range 3 {
			if _, made := m.produce(ctx, "passing", fmt.Sprintf("passing/%d/%d", n, i)); made {
				ok++
			}
		}
		var st wire.Topic
		if _, err := m.callWithRetry(ctx, http.MethodGet, path, nil, &st); err != nil {
			return err
		}
		if ready := int(st.Messages.Stored); ready < ok || ready > 3 {
			return fmt.Errorf("a new topic with %d to 3 messages has %d", ok, ready)
		}
		if maybeApplied, err := m.callWithRetry(ctx, http.MethodDelete, path, nil, nil); err != nil && (!maybeApplied || !is(err, http.StatusNotFound)) {
			return err
		}
		if _, err := m.callWithRetry(ctx, http.MethodGet, path, nil, nil); !is(err, http.StatusNotFound) {
			return fmt.Errorf("GET of a deleted topic: got %w, want 404", err)
		}
		m.note("topics", func() {})
	}
	return nil
}

// bodies counts how often a topic holds each body.
func (m *mix) bodies(ctx context.Context, t *testing.T, topic string) map[string]int {
	t.Helper()
	out := make(map[string]int)
	var list wire.SegmentList
	if err := m.api.Call(ctx, http.MethodGet, "/v1/topics/"+topic+"/segments", nil, &list); err != nil {
		t.Fatal(err)
	}
	for _, seg := range list.Segments {
		for next := seg.FirstOffset; next < seg.NextOffset; {
			var page wire.RecordList
			path := fmt.Sprintf("/v1/topics/%s/segments/%s/records?offset=%d&limit=500", topic, seg.ID, next)
			if err := m.api.Call(ctx, http.MethodGet, path, nil, &page); err != nil {
				t.Fatal(err)
			}
			if len(page.Records) == 0 {
				t.Fatalf("invariant 1: segment %s ends at %d, its next offset is %d", seg.ID, next, seg.NextOffset)
			}
			for _, r := range page.Records {
				if want := fmt.Sprintf("%s-%d", seg.ID, next); r.ID != want || r.Body == nil {
					t.Fatalf("invariant 2: offset %d of segment %s reads as %+v", next, seg.ID, r)
				}
				out[*r.Body]++
				next++
			}
		}
	}
	return out
}

func (m *mix) verify(ctx context.Context, t *testing.T) {
	t.Helper()
	wait.For(t, "delayed messages to be promoted without a consumer (invariant 8)", func() bool {
		var list wire.DelayedList
		if err := m.api.Call(ctx, http.MethodGet, "/v1/topics/"+edited+"/delayed?limit=1", nil, &list); err != nil {
			t.Fatal(err)
		}
		return len(list.Messages) == 0
	})
	m.mu.Lock()
	defer m.mu.Unlock()
	t.Logf("%v; %d poison, %d sound", m.rounds, len(m.poison), len(m.sound))
	buried := m.bodies(ctx, t, dead)
	for body, n := range buried {
		if n != 1 {
			t.Errorf("invariant 7: %q occurs %d times in the dead-letter topic", body, n)
		}
	}
	for _, body := range m.poison {
		if buried[body] != 1 {
			t.Errorf("invariant 7: %q occurs %d times in the dead-letter topic", body, buried[body])
		}
	}
	for _, body := range m.sound {
		if !m.acked[body] && buried[body] == 0 {
			t.Errorf("invariant 7: %q was neither acked nor dead-lettered", body)
		}
	}
	there := m.bodies(ctx, t, edited)
	for _, body := range m.must {
		if there[body] != 1 {
			t.Errorf("invariant 8: %q occurs %d times", body, there[body])
		}
	}
	for _, body := range m.mustNot {
		if there[body] != 0 {
			t.Errorf("invariant 8: %q was cancelled or edited, but occurs %d times", body, there[body])
		}
	}
	for _, pair := range m.oneOf {
		if n := there[pair[0]] + there[pair[1]]; n != 1 {
			t.Errorf("invariant 8: %q and its edit %q occur %d times in total", pair[0], pair[1], n)
		}
	}
	for _, what := range kinds() {
		if m.rounds[what] == 0 {
			t.Errorf("%s: the load did nothing", what)
		}
	}
}

package scale_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a system on memory stores, with a clock that only Advance moves.
type fixture struct {
	*testsys.System
	// woken counts how often the leader was woken.
	woken int
}

func newFixture(t *testing.T) *fixture {
	return newFixtureOn(teststore.New(t, teststore.Options{}))
}

// newFixtureOn starts another process on existing stores.
func newFixtureOn(stores *teststore.Stores) *fixture {
	f := new(fixture)
	f.System = testsys.New(stores, system.Deps{Wake: func() { f.woken++ }})
	return f
}

// send produces one message per key in a single request, and returns their IDs.
func (f *fixture) send(topic string, idem produce.Idempotency, keys ...string) []queue.MessageID {
	f.T.Helper()
	ids, err := f.trySend(f.T.Context(), topic, idem, keys...)
	f.Must(err)
	return ids
}

func (f *fixture) trySend(ctx context.Context, topic string, idem produce.Idempotency, keys ...string) ([]queue.MessageID, error) {
	req := produce.Request{Topic: topic, Idempotency: idem}
	for _, k := range keys {
		req.Messages = append(req.Messages, produce.Message{Key: []byte(k), Body: []byte(k)})
	}
	result, err := f.Produce.Produce(ctx, req)
	if err != nil {
		return nil, err
	}
	ids := make([]queue.MessageID, len(keys))
	for _, run := range result.Runs {
		if run.Err != nil {
			return nil, run.Err
		}
		for i := range run.Count {
			ids[run.First+i] = queue.MessageID{Segment: run.ID.Segment, Offset: run.ID.Offset + queue.Offset(i)}
		}
	}
	return ids, nil
}

// runLeader runs the leader once, and stops the test if that fails.
func (f *fixture) runLeader() scale.Report {
	f.T.Helper()
	rep, err := f.Scale.Run(f.T.Context())
	f.Must(err)
	return rep
}

// countMessages counts the messages in all segments of a topic. It also checks that heads and descriptors agree on which
// segments are sealed.
func (f *fixture) countMessages(topic string) (n uint64) {
	f.T.Helper()
	m := f.Topic(topic)
	heads, err := f.Catalog.Heads(f.T.Context(), m, m.Segments)
	f.Must(err)
	for i, h := range heads {
		n += uint64(h.Next)
		if h.Sealed != (m.Segments[i].Sealed != 0) {
			f.T.Errorf("segment %s: head and descriptor differ on whether it is sealed", h.Segment)
		}
	}
	return n
}

// checkTiling checks that the open segments tile the ring, and that each sealed segment's successors cover its slots.
func (f *fixture) checkTiling(topic string) {
	f.T.Helper()
	m := f.Topic(topic)
	edge := uint32(0)
	for _, seg := range m.Open {
		if seg.Range.Lo != edge {
			f.T.Fatalf("the open segments have a gap or overlap at %d: %v", edge, seg.Range)
		}
		edge = seg.Range.Hi
	}
	if edge != queue.Slots {
		f.T.Fatalf("open segments end at %d", edge)
	}
	for _, seg := range m.Segments {
		if (seg.Sealed != 0) != (len(seg.Successors) > 0) {
			f.T.Errorf("segment %s: sealed %v, successors %v", seg.ID, seg.Sealed, seg.Successors)
		}
		edge := seg.Range.Lo
		for _, id := range seg.Successors {
			next := m.Segment(id)
			if next == nil || next.Range.Lo > edge {
				f.T.Fatalf("segment %s: its successors leave a gap at %d", seg.ID, edge)
			}
			edge = max(edge, next.Range.Hi)
		}
		if len(seg.Successors) > 0 && edge < seg.Range.Hi {
			f.T.Fatalf("segment %s: its successors end at %d", seg.ID, edge)
		}
	}
}

func keys(prefix string, n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprintf("%s%d", prefix, i)
	}
	return out
}

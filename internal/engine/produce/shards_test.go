package produce_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// crowded refuses entries of the delayed index that come to a partition which has taken so many already.
type crowded struct {
	meta.Store
	room  int
	taken map[string]int
}

func (c *crowded) full(op meta.Op) bool {
	put, ok := op.(meta.Put)
	if !ok || put.Record.Kind() != meta.KindDelayed {
		return false
	}
	c.taken[put.Target().PK]++
	return c.taken[put.Target().PK] > c.room
}

func (c *crowded) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if c.full(op) {
		return meta.Result{}, &queue.Error{Op: op.Name(), Kind: queue.KindThrottled}
	}
	return c.Store.Apply(ctx, op)
}

func (c *crowded) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	for _, op := range ops {
		if c.full(op) {
			return nil, &queue.Error{Op: "transact", Kind: queue.KindThrottled}
		}
	}
	return c.Store.Transact(ctx, ops)
}

// TestIndexSpreads: when the store refuses entries for being asked too much, there are more shards from then on, and
// what is there already stays where it is. When there are no more shards the caller is told.
func TestIndexSpreads(t *testing.T) {
	w := newWorld(t)
	w.topic("t", topics.Config{DefaultDelay: time.Minute})
	store := &crowded{Store: w.meta, room: 20, taken: make(map[string]int)}
	w.Service = w.process(store, w.blob)
	taken, refused, first := 0, 0, 0
	for i := range 400 {
		req := produce.Request{Topic: "t", Messages: messages(1, fmt.Sprintf("m%d-", i), 1)}
		if i%2 == 0 {
			req.Idempotency = produce.Idempotency{ProducerID: fmt.Sprint("p", i), Sequence: 1}
		}
		_, err := w.Produce(t.Context(), req)
		switch {
		case err == nil:
			taken++
		case queue.Is(err, queue.KindThrottled):
			if refused++; first == 0 {
				first = i
			}
		default:
			t.Fatal(err)
		}
	}
	m, err := w.topics.Reload(t.Context(), "t")
	if err != nil || m.Topic.DelayShards != queue.DelayShards {
		t.Errorf("%d shards, %v", m.Topic.DelayShards, err)
	}
	entries := w.entries("t")
	if len(entries) != taken || taken < 200 || refused == 0 || first <= store.room {
		t.Errorf("%d entries of %d calls; %d were refused, the first after %d", len(entries), taken, refused, first)
	}
	for _, d := range entries {
		if got, _, err := record.FetchDelayed(t.Context(), w.meta, m.ID(), d.Visible, d.ID); err != nil || got.Shard != d.Shard {
			t.Errorf("entry %s of shard %d: %v", d.ID, d.Shard, err)
		}
	}
}

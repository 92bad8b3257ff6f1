package api

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// countingStore counts the records that GetAll and Query read.
type countingStore struct {
	meta.Store
	read atomic.Int64
}

func (c *countingStore) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	c.read.Add(int64(len(keys)))
	return c.Store.GetAll(ctx, keys)
}

func (c *countingStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := c.Store.Query(ctx, q)
	c.read.Add(int64(len(page.Items)))
	return page, err
}

// A status finds the oldest and newest message of a topic and of its forks without reading all archived segments.
func TestStatusReadsFewArchivedSegments(t *testing.T) {
	fx := newArchiveFixture(t)
	// status posts a request that returns a topic's status, and checks that the topic has the messages sent[from:to].
	status := func(path, body string, from, to int) (st wire.Topic) {
		t.Helper()
		fx.do("POST", ordersPath+path, body, &st)
		if !st.OldestAt.Millis().Time().Equal(fx.times[from]) || !st.NewestAt.Millis().Time().Equal(fx.times[to-1]) ||
			int(st.Messages.Stored) != to-from {
			t.Errorf("%s %s: %d messages from %v to %v, want %d from %v to %v",
				path, body, st.Messages.Stored, st.OldestAt, st.NewestAt, to-from, fx.times[from], fx.times[to-1])
		}
		return st
	}
	var reads []int64
	for i := range 2 {
		fx.addHistory(60)
		store, api := &countingStore{Store: fx.Records}, fx.api
		fx.api = rest.New(fx.NewProcess(testsys.WithMeta(store)).System, rest.Deps{})
		status("/fork", fmt.Sprintf(`{"to":"all%d"}`, i), 0, len(fx.sent))
		fx.api, reads = api, append(reads, store.read.Load())
	}
	if reads[1] > reads[0]+reads[0]/10 {
		t.Errorf("a fork with its status read %d records, and %d after twice the history", reads[0], reads[1])
	}
	text := func(cut wire.Offsets) string {
		b, _ := json.Marshal(cut)
		return string(b)
	}
	for _, n := range []int{8, 12, 300, 304} {
		st := status("/fork", fmt.Sprintf(`{"to":"time%d","at":%q}`, n, fx.times[n].Format(time.RFC3339)), 0, n)
		status("/fork", fmt.Sprintf(`{"to":"cut%d","at":%s}`, n, text(st.Fork.Cut)), 0, n)
	}
	for _, n := range []int{8, 12, 300} {
		st := status("/truncate", fmt.Sprintf(`{"before":%q}`, fx.times[n].Format(time.RFC3339)), n, len(fx.sent))
		var sub wire.Subscription
		fx.do("PUT", fmt.Sprintf("/v1/topics/all1/subscriptions/s%d", n), `{"start":`+text(st.Start)+`}`, &sub)
		if int(sub.Status.Ready) != len(fx.sent)-n || !slices.Contains(st.Forks, "all1") {
			t.Errorf("the fork has %d messages after the start %v of message %d; forks: %v", sub.Status.Ready, st.Start, n, st.Forks)
		}
	}
}

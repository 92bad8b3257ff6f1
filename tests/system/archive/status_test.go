package archive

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
)

// counting counts the records that are read several at a time.
type counting struct {
	meta.Store
	read atomic.Int64
}

func (c *counting) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	c.read.Add(int64(len(keys)))
	return c.Store.GetAll(ctx, keys)
}

func (c *counting) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := c.Store.Query(ctx, q)
	c.read.Add(int64(len(page.Items)))
	return page, err
}

// A status finds both ends of a topic and its forks among more archived segments than it reads.
func TestStatusOfALongHistory(t *testing.T) {
	r := newRig(t)
	// status holds that a topic has the messages sent[from:to].
	status := func(path, body string, from, to int) (st wire.Topic) {
		t.Helper()
		r.do("POST", orders+path, body, &st)
		if !st.OldestAt.Millis().Time().Equal(r.times[from]) || !st.NewestAt.Millis().Time().Equal(r.times[to-1]) || int(st.Messages.Ready) != to-from {
			t.Errorf("%s %s: %d messages from %v to %v, want %d from %v to %v", path, body, st.Messages.Ready, st.OldestAt, st.NewestAt, to-from, r.times[from], r.times[to-1])
		}
		return st
	}
	var reads []int64
	for i := range 2 {
		r.history(60)
		store, api := &counting{Store: r.store}, r.api
		r.api = rest.New(r.system(store), rest.Deps{})
		status("/fork", fmt.Sprintf(`{"to":"all%d"}`, i), 0, len(r.sent))
		r.api, reads = api, append(reads, store.read.Load())
	}
	if reads[1] > reads[0]+reads[0]/10 {
		t.Errorf("a fork with its status read %d records, and %d after twice the history", reads[0], reads[1])
	}
	text := func(cut wire.Offsets) string {
		b, _ := json.Marshal(cut)
		return string(b)
	}
	for _, n := range []int{8, 12, 300, 304} {
		st := status("/fork", fmt.Sprintf(`{"to":"time%d","at":%q}`, n, r.times[n].Format(time.RFC3339)), 0, n)
		status("/fork", fmt.Sprintf(`{"to":"cut%d","at":%s}`, n, text(st.Fork.Cut)), 0, n)
	}
	for _, n := range []int{8, 12, 300} {
		st := status("/truncate", fmt.Sprintf(`{"before":%q}`, r.times[n].Format(time.RFC3339)), n, len(r.sent))
		var sub wire.Subscription
		r.do("PUT", fmt.Sprintf("/v1/topics/all1/subscriptions/s%d", n), `{"start":`+text(st.Start)+`}`, &sub)
		if int(sub.Status.Ready) != len(r.sent)-n || !slices.Contains(st.Forks, "all1") {
			t.Errorf("the fork has %d messages after the start %v of message %d; forks: %v", sub.Status.Ready, st.Start, n, st.Forks)
		}
	}
}

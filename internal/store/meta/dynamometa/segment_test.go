package dynamometa_test

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// flakyTransport randomly loses responses, fails requests and throttles them.
type flakyTransport struct {
	mu   sync.Mutex // guards rand
	rand *rand.Rand
}

func (w *flakyTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w.mu.Lock()
	n := w.rand.IntN(100)
	w.mu.Unlock()
	switch {
	case n < 8:
		return lose(http.DefaultTransport, r)
	case n < 12:
		return lose500(http.DefaultTransport, r)
	case n < 18:
		return throttle(http.DefaultTransport, r)
	case n < 22:
		return respond(500, "InternalServerError", "no")(http.DefaultTransport, r)
	}
	return http.DefaultTransport.RoundTrip(r)
}

// TestCommitsSurviveRandomFaults commits to one segment from several writers, including rolls, while a fifth of all
// requests fail. Every commit must be in the segment exactly once.
func TestCommitsSurviveRandomFaults(t *testing.T) {
	url := endpoint(t)
	plain := client(url, nil)
	table := newTable(t, plain)
	c := client(url, &flakyTransport{rand: rand.New(rand.NewPCG(1, 2))}, fastRetries(2))
	store := dynamometa.New(c, table, dynamometa.Options{})
	direct := dynamometa.New(plain, table, dynamometa.Options{})
	desc := &record.Segment{ID: segID, Range: queue.Ring(), Epoch: 1}
	if _, err := direct.Apply(t.Context(), meta.Put{Record: &record.Head{Segment: segID, Epoch: 1, Range: queue.Ring()}, Version: 1}); err != nil {
		t.Fatal(err)
	}
	const writers, each = 6, 30
	var wg sync.WaitGroup
	for i := range writers {
		log := newLog(t, store)
		wg.Go(func() {
			for n := range each {
				commitUntilDone(t, log, desc, uint64(i*each+n))
			}
		})
	}
	wg.Wait()
	log := newLog(t, direct)
	head, err := log.Head(t.Context(), segID)
	if err != nil {
		t.Fatal(err)
	}
	seen := make(map[record.RefID]bool)
	next := queue.Offset(0)
	for loc, err := range log.Refs(t.Context(), head, 0) {
		if err != nil {
			t.Fatal(err)
		}
		if loc.Offset != next || seen[loc.Ref.ID] {
			t.Errorf("ref %x is at %d, after [.., %d); seen before: %v", loc.Ref.ID, loc.Offset, next, seen[loc.Ref.ID])
		}
		seen[loc.Ref.ID], next = true, loc.End()
	}
	if len(seen) != writers*each || head.Next != next {
		t.Errorf("the segment holds %d commits of %d, up to %d of %d", len(seen), writers*each, next, head.Next)
	}
}

func newLog(t *testing.T, store meta.Store) *segment.Log {
	t.Helper()
	return segment.New(segment.Deps{Meta: store, Blob: memblob.New(t, time.Now, memblob.Options{}), IDs: queue.NewIDs(nil), Clock: time.Now})
}

func commitUntilDone(t *testing.T, log *segment.Log, desc *record.Segment, n uint64) {
	t.Helper()
	at := queue.MillisOf(time.Now())
	c := segment.Commit{Segment: desc, At: at, Deadline: at.Add(queue.CommitTimeout), Refs: []record.Ref{{
		Kind: record.RefBatch, Object: fmt.Sprintf("batches/%d", n), Len: 1, Count: uint32(n%3 + 1), Created: at, Bytes: 5,
	}}}
	binary.BigEndian.PutUint64(c.Refs[0].ID[:], n+1)
	for range 100 {
		_, err := log.Append(t.Context(), c)
		if err == nil {
			return
		}
		if !queue.Retryable(err) {
			t.Errorf("commit %d: %v", n, err)
			return
		}
		c.Retry = true
	}
	t.Errorf("commit %d never succeeded", n)
}

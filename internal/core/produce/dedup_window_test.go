package produce_test

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// prepareLate prepares one copy of a word of requestOf for each of the times, which count from start and are the bodies.
func (f *fixture) prepareLate(word string, start queue.Millis, times ...string) *produce.Prepared {
	var req produce.Request
	for _, text := range times {
		offset, err := time.ParseDuration(text)
		f.Must(err)
		m := requestOf(word).Messages[0]
		m.Body, m.Published = []byte(text), start.Add(offset)
		req.Messages = append(req.Messages, m)
	}
	prepared, err := f.Produce.PrepareRequest(f.t.Context(), f.Topic("t"), req)
	f.Must(err)
	return prepared
}

func (f *fixture) commit(prepared *produce.Prepared) error {
	guard := f.newGuard()
	guard.If = meta.Any()
	_, err := prepared.Commit(f.t.Context(), guard)
	return err
}

func TestDedupByPublishTime(t *testing.T) {
	// A step is the time at which it happens, followed by "direct" or by the publish times of one forwarded batch.
	for name, c := range map[string]struct{ steps, stored string }{
		"repeats in one batch":             {"9h 0s 1m 10m 10m 20m", "0s 10m 20m"},
		"repeats in separate batches":      {"9h 0s, 9h10m 1m, 9h10m 10m, 9h20m 11m", "0s 10m"},
		"edges of the window":              {"9h 0s, 9h 299999ms -299999ms, 9h 5m -5m", "-5m 0s 5m"},
		"edges within a batch":             {"9h 0s 299999ms -299999ms 5m -5m", "-5m 0s 5m"},
		"a duplicate begins no window":     {"9h 0s, 9h 4m 6m 9m 12m", "0s 12m 6m"},
		"two sources with the same IDs":    {"9h 0s 20m, 9h 40m, 9h -299s 1s 299s 10m 21m 39m, 9h 11m", "0s 10m 20m 40m"},
		"earlier window spans two buckets": {"9h 4m 20m, 9h 5m 539999ms, 9h 9m", "20m 4m 9m"},
		"direct send after a late forward": {"9h 0s, 9h direct, 9h 1m", "0s direct"},
		"late forward after a direct send": {"9h direct, 9h 0s, 9h 1m 8h56m, 9h1m direct", "0s direct"},
		"direct send within the window":    {"4m 0s, 299s direct", "0s"},
		"direct send after the window":     {"4m 0s, 5m direct", "0s direct"},
		"the publisher's clock is ahead":   {"0s 9h 9h1m 9h5m, 1s 1s, 2s 2s, 6m direct, 7m direct", "1s 9h 9h5m direct"},
	} {
		for kind, word := range map[string]string{"immediate": "a", "delayed": "a+"} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				f := newDedupFixture(t, window)
				start, accepted := f.Millis(), 0
				for step := range strings.SplitSeq(c.steps, ",") {
					fields := strings.Fields(step)
					at, err := time.ParseDuration(fields[0])
					f.Must(err)
					f.Advance(start.Add(at).Sub(f.Millis()))
					f.Records.Sweep(f.Millis())
					if fields[1] == "direct" {
						req := requestOf(word)
						req.Messages[0].Body = []byte("direct")
						accepted += strings.Count(duplicates(f.mustProduce(req)), ".")
						continue
					}
					prepared := f.prepareLate(word, start, fields[1:]...)
					f.Must(f.commit(prepared))
					accepted += len(fields[1:]) - prepared.Duplicates()
				}
				f.Advance(time.Hour)
				f.Subscribe("t", "s", topics.SubscriptionConfig{})
				f.Claim("t", "s", 100) // promotes the delayed messages
				stored := slices.Sorted(maps.Values(f.bodies("t")))
				if strings.Join(stored, " ") != c.stored || accepted != len(stored) {
					t.Errorf("stored %v and reported %d as stored, want %s", stored, accepted, c.stored)
				}
			})
		}
	}
}

func TestConcurrentLateDuplicatesConflict(t *testing.T) {
	f := newDedupFixture(t, window)
	f.mustProduce(requestOf("a"))
	first, second := f.prepareLate("a", f.Millis(), "-1h"), f.prepareLate("a", f.Millis(), "-1h4m59s")
	f.Must(f.commit(first))
	err := f.commit(second)
	if _, conflict := meta.AsConditionFailed(err); !conflict {
		t.Errorf("got %v, want a failed condition", err)
	}
}

func TestLateDedupCost(t *testing.T) {
	f := newDedupFixture(t, window)
	const rest = ", put dedup outcome 1, put occurrence 1, put payload 1, query topic 1, transact 1"
	for _, c := range []struct{ what, published, want string }{
		{"new ID", "-2h", "append 1, get all 1, get name 1, put dedup 1"},
		{"later window", "-1h", "append 1, get all dedup 1, get name 1, put dedup 2"},
		{"earlier window", "-3h", "append 1, get all 1, get all dedup 1, get name 1, put dedup 2"},
	} {
		f.WantOps(c.what, c.want+rest, func() { f.Must(f.commit(f.prepareLate("a", f.Millis(), c.published))) })
	}
}

// Older servers read one outcome for each distinct DedupCommit, and the stores reject a read with a repeated key.
func TestDirectDuplicatesOfOneForwardedBatch(t *testing.T) {
	f := newDedupFixture(t, window)
	req := requestOf("a1 a2 a3+ a4+")
	for i := range req.Messages {
		req.Messages[i].Published = f.Millis().Add(-time.Duration(i+1) * time.Second)
	}
	prepared, err := f.Produce.PrepareRequest(t.Context(), f.Topic("t"), req)
	f.Must(err)
	f.Must(f.commit(prepared))
	result := f.mustProduce(requestOf("a1 a2 a3+ a4+"))
	if got := duplicates(result); got != "DDDD" || result.Runs[0].Visible != result.Runs[0].Created {
		t.Errorf("got %s, want four duplicates with the times of the copies: %+v", got, result)
	}
}

package consume_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

func TestJitterShortensBackoffsButNotExplicitDelays(t *testing.T) {
	for name, c := range map[string]struct {
		jitter  float64
		opts    consume.ReleaseOptions
		longest time.Duration
		spread  bool
	}{
		"no jitter":              {longest: time.Hour},
		"subscription's backoff": {jitter: 0.25, longest: time.Hour, spread: true},
		"trigger's backoff":      {jitter: 0.25, opts: consume.ReleaseOptions{HasDelay: true, Delay: time.Hour, Jitter: true}, longest: time.Hour, spread: true},
		"handler's delay":        {jitter: 0.25, opts: consumetest.FailFor(time.Hour, ""), longest: time.Hour},
		"no delay":               {jitter: 0.25, opts: consume.ReleaseOptions{HasDelay: true, Jitter: true}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCursorFixture(t)
			f.sub.Backoff, f.sub.BackoffJitter = []time.Duration{time.Hour}, c.jitter
			f.Add(f.seg, false, consumetest.Numbered(33)...)
			held := f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 33, Visibility: 2 * time.Hour})
			splitRecord(f.Fixture, f.sub, f.first(), 1000)
			f.Release("a", slices.Delete(held, 3, 4), c.opts)
			f.Must(f.CheckCursor(f.m, f.seg)) // the leaf is due with its earliest retry

			leaf, err := f.Service.Cursors.QueryLeaf(t.Context(), record.AllLeaves(f.sub.ID, f.seg.ID))
			f.Must(err)
			delays := make(map[time.Duration]bool)
			for _, r := range leaf.Retries {
				delay := r.NotBefore.Sub(f.Millis())
				if delay > c.longest || delay < c.longest*3/4 || !c.spread && delay != c.longest {
					t.Errorf("%v waits for %v", r.OffsetRange, delay)
				}
				delays[delay] = true
			}
			if leaf.InFlight() != 1 || c.spread && (len(delays) < 13 || len(delays) > 16) || !c.spread && len(leaf.Retries) != 2 {
				t.Errorf("%d messages are in flight, and the retries are %+v", leaf.InFlight(), leaf.Retries)
			}
		})
	}
}

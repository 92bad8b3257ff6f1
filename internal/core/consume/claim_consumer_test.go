package consume_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestCoalescedClaimsNameOnlyTheirOwnConsumer(t *testing.T) {
	for name, c := range map[string]struct {
		size            int
		consumers, want []string
		entries         int
	}{
		"batches":                              {2, []string{"a", "b", "c"}, []string{"a", "b", "c"}, 4},
		"single messages of one consumer":      {1, []string{"a", "a", "a"}, []string{"a", "a", "a"}, 2},
		"single messages of several consumers": {1, []string{"a", "a", "b", "a"}, []string{"", "", "", ""}, 2},
	} {
		for route, forward := range map[string]bool{"local": false, "forwarded": true} {
			t.Run(name+"/"+route, func(t *testing.T) {
				inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
					m := f.CreateTopic("a", 1, nil)
					f.Add(m.Open[0], false, consumetest.Numbered(10)...)
					if forward {
						useSender(f)
					}
					var requests []consume.ClaimRequest
					for _, consumer := range c.consumers {
						requests = append(requests, consume.ClaimRequest{Consumer: consumer, MaxMessages: c.size})
					}
					var got []claimResult
					calls := f.Count(func() { got = claimConcurrently(f, requests...) })
					if n := len(f.Cursor(m, m.Open[0]).Claims); n != c.entries || calls.Ops("take") != 2 {
						t.Errorf("got %d claims after %s, want %d after 2 writes", n, teststore.Ops(calls), c.entries)
					}
					for i, result := range got[1:] {
						if id := result.ms[0].Claim; record.ConsumerOf(id) != record.HashConsumer(c.want[i]) {
							t.Errorf("claim %d has the ID %s, want the hash of %q", i, id, c.want[i])
						}
						f.Ack("a", result.ms)
					}
					if n := f.Cursor(m, m.Open[0]).InFlight(); n != 1 {
						t.Errorf("got %d messages in flight, want only the first", n)
					}
				})
			})
		}
	}
}

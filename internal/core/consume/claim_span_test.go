package consume_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

func claimWithin(f *consumetest.Fixture, m *catalog.Map, lo, hi queue.Offset, n int) []consumetest.Received {
	within := &consume.Span{Segment: m.Open[0].ID, OffsetRange: record.OffsetRange{Lo: lo, Hi: hi}}
	return f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: n, Selector: &consume.Selector{Within: within}})
}

// wantCandidates checks the probe candidates, each written as lo-hi*weight, with ! if it has failed.
func wantCandidates(f *consumetest.Fixture, m *catalog.Map, want string) {
	f.T.Helper()
	candidates, err := consume.NewTriggerService(f.Service, f.Service.Catalog, false).ProbeCandidates(f.T.Context(), m, m.Subscriptions["sub"])
	var got []string
	for _, c := range candidates {
		got = append(got, fmt.Sprintf("%d-%d*%d%s", c.Lo, c.Hi, c.Weight, map[bool]string{true: "!"}[c.Failed]))
	}
	if have := strings.Join(got, " "); err != nil || have != want {
		f.T.Errorf("the candidates are %q (%v), want %q", have, err, want)
	}
}

func TestClaimWithinASpan(t *testing.T) {
	f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{})
	f.Add(m.Open[0], false, consumetest.Numbered(10)...)
	f.Release("a", claimWithin(f, m, 2, 3, 5), consumetest.FailFor(0, "counted"))
	f.Release("a", claimWithin(f, m, 5, 10, 1), consume.ReleaseOptions{HasDelay: true, Uncounted: true, Reason: "a probe"})
	wantCandidates(f, m, "0-2*2 3-5*2 5-6*1! 6-10*4")
	consumetest.WantOffsets(t, "the lowest offset, although others failed less often", claimWithin(f, m, 2, 10, 1), 2)
	consumetest.WantOffsets(t, "retries and new messages", claimWithin(f, m, 4, 8, 10), 4, 5, 6, 7)
	wantCandidates(f, m, "0-2*2 3-4*1 8-10*2")
}

func TestClaimWithinASpanKeepsTheOrderOfEachKey(t *testing.T) {
	f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Ordering: record.OrderingKey})
	for _, body := range []string{"a1", "b1", "a2", "c1", "a3", "c2"} { // one batch would be sorted by key
		f.Send(m, body)
	}
	wantCandidates(f, m, "0-1*3 1-2*1 3-4*2")
	consumetest.WantOffsets(t, "only the key that begins in the span", claimWithin(f, m, 2, 5, 10), 3)
	wantCandidates(f, m, "0-1*3 1-2*1")
	consumetest.WantOffsets(t, "behind a message in flight", claimWithin(f, m, 5, 6, 10))
}

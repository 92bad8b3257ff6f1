package consume_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// giveBack claims a message for each reason, and releases each at another time, without counting the delivery. held is how much
// longer each is in flight than the one before.
func giveBack(f *consumetest.Fixture, held time.Duration, reasons ...string) {
	got := f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: len(reasons), Visibility: time.Hour})
	for i, reason := range reasons {
		f.Advance(held)
		f.Release("a", got[i:i+1], consume.ReleaseOptions{HasDelay: true, Uncounted: true, Reason: reason})
	}
}

// claimNumbers numbers the claims of messages in the order of their first appearance.
func claimNumbers(ms []consumetest.Received) (numbers []int) {
	var ids []queue.ClaimID
	for _, m := range ms {
		if !slices.Contains(ids, m.Claim) {
			ids = append(ids, m.Claim)
		}
		numbers = append(numbers, slices.Index(ids, m.Claim))
	}
	return numbers
}

func TestMessagesWithoutACountedDeliveryShareAClaim(t *testing.T) {
	for name, c := range map[string]struct {
		held      time.Duration
		reasons   []string
		keepFirst bool
		// want has the claim of each message that was given back, and of a new one.
		want []int
	}{
		"different times":         {held: time.Second, reasons: []string{"", "", ""}, want: []int{0, 0, 0, 0}},
		"one claim for a reason":  {held: time.Second, reasons: []string{"x", "y", "x"}, want: []int{0, 1, 0, 2}},
		"long times in flight":    {held: time.Minute, reasons: []string{"", "", ""}, want: []int{0, 1, 2, 3}},
		"times of first delivery": {held: time.Second, reasons: []string{"", "", ""}, keepFirst: true, want: []int{0, 0, 0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.KeepFirstDelivery = c.keepFirst })
			f.Add(m.Open[0], false, consumetest.Numbered(4)...)
			giveBack(f, c.held, c.reasons...)
			if got := claimNumbers(f.Claim("a", 10)); !slices.Equal(got, c.want) {
				t.Errorf("got the claims %v, want %v", got, c.want)
			}
			for i, p := range f.ListPending(backlog.PendingInFlight, 10)[:3] {
				if p.Reason != c.reasons[i] {
					t.Errorf("message %d has the reason %q, want %q", i, p.Reason, c.reasons[i])
				}
			}
		})
	}
}

func TestRevertOfAMergedClaimRestoresEachRetry(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	f.Add(seg, true, consumetest.Numbered(4)...)
	giveBack(f, time.Second, "x", "x", "x", "x")
	want := f.Cursor(m, seg).Retries
	f.Service = consume.New(f.DepsOn(f.Faulty(fault.NewPlan(fault.Options{}, fault.Rule{Op: "get object", Fault: fault.FailBefore}))))
	f.Advance(time.Second)
	if _, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 10}); err == nil {
		t.Fatal("the claim has succeeded without its bodies")
	}
	cur := f.Cursor(m, seg)
	if cur.LastClaim != f.Millis() || len(want) != 4 || !slices.Equal(cur.Retries, want) {
		t.Errorf("got the retries %+v after a claim at %d, want %+v", cur.Retries, cur.LastClaim, want)
	}
}

package consume_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

func TestFairProbeSkipsOnlySkippableKeys(t *testing.T) {
	f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Fair: true})
	probe := func() []consumetest.Received {
		selector := &consume.Selector{ExceptFailed: true, Probe: true, SkippableKeys: []uint64{consume.KeyHash([]byte("a"))}}
		return f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 1, Selector: selector})
	}
	f.Send(m, "a1 a2 a3")
	consumetest.WantOffsets(t, "the most recent message", probe(), 2)
	for _, body := range []string{"a4", "b1", "a5", "b2"} { // one batch would be sorted by key
		f.Send(m, body)
	}
	consumetest.WantOffsets(t, "the first message of another key", probe(), 4)
}

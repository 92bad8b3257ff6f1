package consume_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestFairProbeSkipsOnlySkippableKeys(t *testing.T) {
	f, m := newFixtureWithConfig(t, record.SubscriptionConfig{Fair: true})
	probe := func() []received {
		selector := &consume.Selector{ExceptFailed: true, Probe: true, SkippableKeys: []uint64{consume.KeyHash([]byte("a"))}}
		return f.claimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 1, Selector: selector})
	}
	f.send(m, "a1 a2 a3")
	wantOffsets(t, "the most recent message", probe(), 2)
	for _, body := range []string{"a4", "b1", "a5", "b2"} { // one batch would be sorted by key
		f.send(m, body)
	}
	wantOffsets(t, "the first message of another key", probe(), 4)
}

package local_test

import (
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The smallest budget accepts and delivers the largest messages, but fewer of them in one response.
func TestMemoryBudgetLimitsOnlyTheSizeOfClaims(t *testing.T) {
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for budget, wantPerClaim := range map[int64]int{queue.MaxClaimBytes: 1, 256 << 20: 2} {
		c, err := client.New(start(t, local.Options{MemoryBudget: budget}).URL(), client.Options{})
		must(c, err)
		t.Cleanup(c.Close)
		must(c.CreateTopic(t.Context(), "large", client.TopicConfig{MaxMessageBytes: new(int64(queue.MaxInlineMessageBytes))}))
		must(c.CreateSubscription(t.Context(), "large", "work", client.SubscriptionConfig{}))
		for range 2 {
			results, err := c.Produce(t.Context(), "large", []client.Message{{Body: make([]byte, queue.MaxInlineMessageBytes)}}, client.Guard{})
			must(results, err)
			must(nil, results[0].Err)
		}
		messages, err := c.Claim(t.Context(), "large", "work", client.ClaimOptions{MaxMessages: 2, MaxBytes: queue.MaxClaimBytes})
		if err != nil || len(messages) != wantPerClaim || len(messages[0].Body) != queue.MaxInlineMessageBytes {
			t.Errorf("with a budget of %d bytes: %d messages and %v, want %d whole ones", budget, len(messages), err, wantPerClaim)
		}
	}
}

func TestMemoryBudgetMustFitTheLargestClaim(t *testing.T) {
	_, err := local.Start(t.Context(), local.Options{Dir: t.TempDir(), Listen: "127.0.0.1:0", MemoryBudget: queue.MaxClaimBytes - 1})
	if !queue.Is(err, queue.KindInvalid) {
		t.Errorf("got %v, want an invalid memory budget", err)
	}
}

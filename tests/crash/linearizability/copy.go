package linearizability

import (
	"context"
	"maps"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// Ledger is what the clients knew at one time.
type Ledger struct {
	*history.History
	accepted map[string]string
}

// Ledger is what the clients know now.
func (c *Clients) Ledger() Ledger {
	c.mu.Lock()
	accepted := maps.Clone(c.accepted)
	c.mu.Unlock()
	return Ledger{c.rec.History(), accepted}
}

// acks has the bodies that a consumer of a subscription tried to acknowledge, and whether it is known to have done so.
func (l Ledger) acks(topic, sub string) map[string]bool {
	bodies := make(map[queue.MessageID]string)
	for _, claim := range l.Claims {
		for _, d := range claim.Got {
			bodies[d.ID] = d.Body
		}
	}
	acks := make(map[string]bool)
	for _, s := range l.Settles {
		for _, r := range s.Receipts {
			if s.Kind == history.Ack && s.Topic == topic && s.Subscription == sub {
				acks[bodies[r.ID]] = acks[bodies[r.ID]] || r.Outcome == history.OK
			}
		}
	}
	return acks
}

// JudgeCopy consumes from a server whose data was copied from the clients' own between two ledgers. It has every message
// that was accepted before. Each subscription gets those that it had not acknowledged after, and none that it had before.
func JudgeCopy(ctx context.Context, t *testing.T, c *client.Client, before, after Ledger) {
	t.Helper()
	for topic, subs := range Subscriptions() {
		if _, err := c.CreateSubscription(ctx, topic, "everything", client.SubscriptionConfig{}); err != nil {
			t.Fatal(err)
		}
		for _, sub := range append(subs, "everything") {
			done, tried, owed := before.acks(topic, sub), after.acks(topic, sub), maps.Clone(before.accepted)
			maps.DeleteFunc(owed, func(body, of string) bool {
				_, acked := tried[body]
				return acked || of != topic
			})
			t.Logf("%s/%s: %d messages were acknowledged, %d are owed", topic, sub, len(done), len(owed))
			for more := true; more; {
				o := client.ClaimOptions{MaxMessages: 200, VisibilityTimeout: time.Hour}
				if len(owed) > 0 {
					o.Wait = queue.MaxWait
				}
				got, err := c.Claim(ctx, topic, sub, o)
				if err != nil {
					t.Fatalf("%s/%s still lacks %v: %v", topic, sub, owed, err)
				}
				for _, m := range got {
					if done[bodyOf(m)] {
						t.Errorf("%s/%s gets %s, which it had acknowledged", topic, sub, bodyOf(m))
					}
					delete(owed, bodyOf(m))
				}
				more = len(got) > 0 || len(owed) > 0
			}
		}
	}
}

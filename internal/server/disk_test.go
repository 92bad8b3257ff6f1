package server_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestFullDiskRefusesOnlySendsAndIsReported(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var free atomic.Int64
		free.Store(100e6)
		memory := newNetwork(t)
		o := server.Options{Listener: memory.listen(), Disk: diskspace.New(t.TempDir(), diskspace.Options{
			Measure: func(string) (int64, int64, error) { return 100e6, free.Load(), nil },
		})}
		o.Token = "operator"
		o.Tokens = []rest.Token{{Name: "shop", Secret: "shop", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"shop."}}}
		s := start(t, o)
		connectAs := func(token string) *client.Client {
			c, err := client.New(s.URL(), client.Options{HTTPClient: memory.client, Token: token})
			succeeds(t)(c, err)
			return c
		}
		operator, shop, ctx := connectAs("operator"), connectAs("shop"), t.Context()
		send := func(topic string, size int) error {
			_, err := operator.Produce(ctx, topic, []client.Message{{Body: make([]byte, size)}}, client.Guard{})
			return err
		}
		wantProblem := func(c *client.Client, code, end string) {
			t.Helper()
			time.Sleep(5 * time.Second)
			overview, err := c.Overview(ctx, client.OverviewOptions{})
			succeeds(t)(nil, err)
			if p := append(overview.Problems, wire.Problem{})[0]; p.Code != code || !strings.HasSuffix(p.Cause, end) {
				t.Errorf("got %+v, want the code %q and a cause that ends with %q", p, code, end)
			}
		}
		for topic, size := range map[string]int{"logs": 1000, "shop.orders": 2000} {
			succeeds(t)(operator.CreateTopic(ctx, topic, client.TopicConfig{}))
			succeeds(t)(operator.CreateSubscription(ctx, topic, "s", client.SubscriptionConfig{Ordering: new(wire.OrderingKey)}))
			succeeds(t)(nil, send(topic, size))
		}
		wantProblem(operator, "", "")

		free.Store(30e6)
		wantProblem(operator, wire.ProblemDiskNearlyFull, "The largest topics: shop.orders (2.00 kB), logs (1.00 kB).")
		sendOnce := func() queue.MessageID {
			results, err := operator.Produce(ctx, "logs", []client.Message{{Body: []byte("x")}}, client.Guard{ProducerID: "p", Sequence: 1})
			succeeds(t)(nil, err)
			return results[0].ID
		}
		stored := sendOnce()

		free.Store(20e6)
		wantProblem(shop, wire.ProblemDiskFull, "sends are refused. Your largest topics: shop.orders (2.00 kB).")
		if err := send("logs", 1); queue.CodeOf(err) != queue.CodeStorageFull {
			t.Errorf("got %v, want storage_full", err)
		}
		if got := sendOnce(); got != stored {
			t.Errorf("the retry of a stored request got the ID %v, want %v", got, stored)
		}
		succeeds(t)(operator.SetTrigger(ctx, "logs", "s", client.TriggerConfig{Forward: &client.Forward{Topic: "shop.orders"}}))
		wantProblem(shop, wire.ProblemDiskFull, "shop.orders (3.00 kB).")
		succeeds(t)(nil, operator.DeleteTopic(ctx, "logs"))

		free.Store(90e6)
		wantProblem(operator, "", "")
		succeeds(t)(nil, send("shop.orders", 1))
	})
}

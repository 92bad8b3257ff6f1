package server_test

import (
	"fmt"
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

// problems returns the causes and actions of all problems in a fresh overview.
func (s *shortServer) problems() string {
	time.Sleep(5 * time.Second)
	overview, err := s.connect().Overview(s.T.Context(), client.OverviewOptions{})
	s.Must(err)
	problems := overview.Problems
	for i := range overview.Rows {
		problems = append(problems, overview.Rows[i].Problems...)
	}
	var text strings.Builder
	for i := range problems {
		fmt.Fprintln(&text, problems[i].Cause, problems[i].Action)
	}
	return text.String()
}

func (s *shortServer) connect() *client.Client {
	c, err := client.New(s.url, client.Options{HTTPClient: s.client})
	s.Must(err)
	return c
}

func (s *shortServer) wantProblem(text string) {
	s.T.Helper()
	if got := s.problems(); !strings.Contains(got, text) {
		s.T.Errorf("got the problems %q, want %q", got, text)
	}
}

func (s *shortServer) send(topic string, count, size, delaySeconds int) {
	message := fmt.Sprintf(`,{"body":%q,"delay":%d}`, strings.Repeat("x", size), delaySeconds)
	s.do("", "POST /v1/topics/"+topic+"/messages", `{"messages":[`+strings.Repeat(message, count)[1:]+`]}`)
}

func (s *shortServer) finishOne(topic, subscription string) {
	c, ctx := s.connect(), s.T.Context()
	claimed, err := c.Claim(ctx, topic, subscription, client.ClaimOptions{})
	s.Must(err)
	results, err := c.Ack(ctx, topic, subscription, []client.Receipt{claimed[0].Receipt})
	s.Must(err)
	s.Must(results[0])
}

func TestLargestTopicsIncludeDelayedMessages(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startShort(t, server.Options{})
		s.do("", "PUT /v1/topics/small", `{}`)
		s.do("", "PUT /v1/topics/timers", `{"delays":"allowed"}`)
		s.send("small", 1, 5000, 0)
		s.send("timers", 1000, 10, 600)
		s.wantProblem("topics: timers (10.0 kB, all delayed), small (5.00 kB).")
		for range 10 {
			s.send("timers", 1000, 10, 600)
		}
		s.send("timers", 1, 5000, 0)
		s.wantProblem("timers (at least 105 kB, including 100 kB delayed)")
	})
}

func TestShortDiskExplainsFinishedMessages(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startShort(t, server.Options{})
		s.do("", "PUT /v1/topics/q", `{"retention":{"consumed":3600}}`)
		s.do("", "PUT /v1/topics/q/subscriptions/a", `{}`)
		s.do("", "PUT /v1/topics/q/subscriptions/b", `{}`)
		s.send("q", 1, 5000, 0)
		s.finishOne("q", "a")
		s.wantProblem("q (5.00 kB). Purge")
		s.finishOne("q", "b")
		s.wantProblem("q (5.00 kB, all finished, kept by retention.consumed for 60 minutes). Finished messages stay")
	})
}

func TestShortDiskNamesAHolderOnceItIsOlderThanTheRetention(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startShort(t, server.Options{})
		s.do("", "PUT /v1/topics/q", `{"retention":{"consumed":60}}`)
		s.do("", "PUT /v1/topics/q/subscriptions/s", `{"visibility_timeout":3600}`)
		s.send("q", 1, 200_000, 0)
		s.do("", "POST /v1/topics/q/subscriptions/s/claims", `{}`)
		for range 6 {
			s.send("q", 1, 200_000, 0)
			s.finishOne("q", "s")
		}
		if got := s.problems(); strings.Contains(got, "retention keeps") {
			t.Errorf("got %q for a message that is younger than the retention", got)
		}
		time.Sleep(time.Minute)
		s.wantProblem("retention keeps about 1.20 MB")
	})
}

func TestReserveLargerThanTheFolderNamesItsFlag(t *testing.T) {
	faketime.Test(t, func(t *testing.T) { startShort(t, server.Options{}).wantProblem("--disk-reserve") })
}

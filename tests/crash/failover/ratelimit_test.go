//go:build postgres

package failover

import (
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// testRateLimits shows that two servers share the tokens of both limits, and that killing them refills nothing. One token
// arrives each day, so the counts are exact.
func testRateLimits(t *testing.T, binary string) {
	ctx := t.Context()
	c := startCluster(t, binary, servers.Postgres(t).URL(), 2, nil)
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	api, err := client.New(balancerURL, client.Options{HTTPClient: &http.Client{Transport: c}})
	must(api, err)
	defer api.Close()
	daily := func(burst int) *wire.RateLimit { return &wire.RateLimit{Deliveries: 1, Period: 86400, Burst: burst} }
	must(api.CreateTopic(ctx, "calls", client.TopicConfig{}))
	must(api.CreateSubscription(ctx, "calls", "s", client.SubscriptionConfig{RateLimit: daily(25), RateLimitPerKey: daily(10)}))

	for _, round := range []struct {
		key  string
		want int
	}{{"a", 10}, {"b", 10}, {"c", 5}, {"d", 0}} {
		for range 20 {
			must(api.Produce(ctx, "calls", []client.Message{{Key: []byte(round.key), Body: []byte("x")}}, client.Guard{}))
		}
		keys := make(chan string, 80)
		var consumers sync.WaitGroup
		for _, s := range c.processes {
			consumers.Go(func() {
				for {
					got, err := api.Claim(withTarget(ctx, s), "calls", "s",
						client.ClaimOptions{MaxMessages: 1, Wait: 500 * time.Millisecond, VisibilityTimeout: time.Hour})
					if err != nil {
						t.Error(err)
					}
					if len(got) == 0 {
						return
					}
					keys <- string(got[0].Key)
				}
			})
		}
		consumers.Wait()
		close(keys)
		if len(keys) != round.want {
			t.Errorf("key %s: got %d deliveries, want %d", round.key, len(keys), round.want)
		}
		for key := range keys {
			if key != round.key {
				t.Errorf("key %s has exceeded its limit after a restart", key)
			}
		}
		for _, s := range c.processes {
			s.Kill()
			s.Start()
		}
	}
	c.fsck()
}

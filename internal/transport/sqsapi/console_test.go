package sqsapi_test

import (
	"net/http"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

// The requests are those of CreateQueue in console/src/actions/create.tsx, which must change with this test.
func TestConsoleCreatesTheSameQueue(t *testing.T) {
	const topic = `{"attributes":{"created-by":"sqs"},"retention":{"age":345600,"consumed":3600},`
	for _, tc := range []struct {
		suffix, topic, subscription string
		attributes                  []string
	}{
		{"", topic + `"delays":"allowed"}`, `{"max_in_flight":120000,"fair":true}`, nil},
		{".fifo", topic + `"dedup_window":300}`, `{"max_in_flight":120000,"fair":true,"ordering":"key"}`, []string{"FifoQueue", "true"}},
	} {
		simulate(t, func(f *fixture) {
			viaSQS, viaConsole := "a"+tc.suffix, "b"+tc.suffix
			f.create(viaSQS, tc.attributes...)
			for range 2 { // the console repeats both requests after a failure
				f.native(http.MethodPut, viaConsole, tc.topic)
				f.native(http.MethodPut, viaConsole+"/subscriptions/sqs", tc.subscription)
			}

			want, got := must(f.system.Catalog.Reload(f.Context(), viaSQS)), must(f.system.Catalog.Reload(f.Context(), viaConsole))
			f.wantEqual(got.Topic.Config, want.Topic.Config)
			config := want.Subscriptions[sqsapi.Subscription].SubscriptionConfig
			config.SQS = nil // holds no attributes or tags yet
			f.wantEqual(got.Subscriptions[sqsapi.Subscription].SubscriptionConfig, config)
		})
	}
}

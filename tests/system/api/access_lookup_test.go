package api

import (
	"net/http"
	"reflect"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A lookup names a topic on which its caller needs no right, so it must not reveal what exists there.
func TestLookupShowsOnlyTheSubscriptionsOfItsResultTopic(t *testing.T) {
	runAccessCase(t, "a hidden job topic", func(fx *accessFixture) {
		const jobs = "/v1/topics/payroll-a"
		must := fx.operator.must
		must("PUT /v1/topics/payroll-results {}")
		must(`PUT %s/subscriptions/shared {"result_topic":"shop-b","result_lookup":60}`, jobs)
		must(`PUT %s/subscriptions/private {"result_topic":"payroll-results","result_lookup":60}`, jobs)
		must(`PUT %s/subscriptions/no-lookup {"result_topic":"shop-b"}`, jobs)
		id := decode[wire.ProduceAnswer](fx.T, must(`POST %s/messages {"messages":[{}]}`, jobs)).Results[0].ID
		for _, subscription := range []string{"shared", "private", "no-lookup"} {
			receipt := decode[wire.MessageList](fx.T, must("POST %s/subscriptions/%s/claims {}", jobs, subscription)).Messages[0].Receipt
			must(`POST %s/subscriptions/%s/ack {"receipts":[%q],"results":[{"receipt":%[3]q,"body":"for %[2]s"}]}`, jobs, subscription, receipt)
		}
		const lookUp = "GET /v1/topics/%s/results/%s?topic=%s&subscription=%s"
		const waitFor = "GET /v1/topics/shop-b/results/wait?ids=%s&topic=payroll-a&subscription=%s"

		got := decode[wire.JobResult](fx.T, fx.reader.must(lookUp, "shop-b", id, "payroll-a", "shared"))
		if got.State != wire.JobSucceeded || *got.Result.Body != "for shared" {
			fx.T.Errorf("the reader of the result topic got %+v", got)
		}
		if ended := decode[wire.JobWait](fx.T, fx.reader.must(waitFor, id, "shared")).Jobs; len(ended) != 1 || !reflect.DeepEqual(*ended[0].Job, got) {
			fx.T.Errorf("the reader's wait got %+v, and its lookup %+v", ended, got)
		}
		if got := fx.reader.do(lookUp, "payroll-results", id, "payroll-a", "private"); got.status != http.StatusForbidden {
			fx.T.Errorf("a hidden result topic: %v", got)
		}
		if got := fx.monitor.do(lookUp, "shop-b", id, "payroll-a", "shared"); got.status != http.StatusForbidden {
			fx.T.Errorf("without the right to read messages: %v", got)
		}

		missing := fx.reader.do(lookUp, "shop-b", id, "payroll-missing", "shared")
		if code := decode[struct{ Error wire.Error }](fx.T, missing.body).Error.Code; code != queue.CodeResultLookupDisabled {
			fx.T.Errorf("a missing topic: %v", missing)
		}
		for _, subscription := range []string{"private", "no-lookup", "sqs", "missing"} {
			for _, id := range []string{id, string(fx.firstSegment("payroll-a")) + "-99", "1700000000000-0123456789abcdef-0"} {
				if got := fx.reader.do(lookUp, "shop-b", id, "payroll-a", subscription); got.status != missing.status || got.body != missing.body {
					fx.T.Errorf("subscription %s, job %s: got %v, want %v as for a missing topic", subscription, id, got, missing)
				}
				if got := fx.reader.do(waitFor, id, subscription); got.status != missing.status || got.body != missing.body {
					fx.T.Errorf("a wait in subscription %s for job %s: got %v, want %v as for a missing topic", subscription, id, got, missing)
				}
			}
		}
	})
}

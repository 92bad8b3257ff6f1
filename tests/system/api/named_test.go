package api

import (
	"fmt"
	"strings"
	"testing"
)

func TestNamedMessagesOfAnSQSQueue(t *testing.T) {
	runAccessCase(t, "a tenant's own queue", func(fx *accessFixture) {
		fx.createQueue("shop-jobs")
		fx.tenant.must(`PUT /v1/topics/shop-jobs/named?name=n {"body":"stale","delay":600}`)
		fx.tenant.must(`PUT /v1/topics/shop-jobs/named?name=n {"body":"newest","delay":0}`)
		got := fmt.Sprint(fx.tenant.must(`SQS ReceiveMessage {"QueueUrl":"/shop-jobs","MaxNumberOfMessages":10}`))
		if !strings.Contains(got, "newest") || strings.Contains(got, "stale") {
			fx.T.Errorf("received %s, want only the newest message", got)
		}
		fx.operator.must(`PUT /v1/topics/payroll-a/named?name=n {"delay":600}`)
		for _, method := range []string{"GET", "PUT", "DELETE"} {
			fx.tenant.mustNot("%s /v1/topics/payroll-a/named?name=n {}", method)
		}
	})
}

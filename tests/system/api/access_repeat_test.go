package api

import (
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
)

// wantWithoutWrite makes a request, and checks its status and that it writes to no store.
func (c caller) wantWithoutWrite(status int, line string) {
	c.fx.T.Helper()
	synctest.Wait() // so that the writes of triggers are not counted
	var got response
	cost := c.fx.Count(func() { got = c.do("%s", line) }).Total()
	if got.status != status || cost.WriteUnits > 0 || cost.Puts > 0 {
		c.fx.T.Errorf("%s as %s: %v with the cost %+v, want status %d and no write", line, c.secret, got, cost, status)
	}
}

func TestRepeatedSetupNeedsNoAdmin(t *testing.T) {
	runAccessCase(t, "SQS and SNS", func(fx *accessFixture) {
		topic, subscriptionARN := topicARN("ads-news"), regexp.MustCompile(`<SubscriptionArn>(.*)</SubscriptionArn>`)
		fx.operator.must("SNS CreateTopic Name=ads-news")
		subscribe := "SNS Subscribe TopicArn=" + topic + "&Protocol=sqs&Endpoint=" + arn("shop-a") +
			"&Attributes.entry.1.key=RawMessageDelivery&Attributes.entry.1.value=true"
		subscription := subscriptionARN.FindStringSubmatch(fx.operator.must("%s", subscribe))[1]
		setSubscription := "SNS SetSubscriptionAttributes SubscriptionArn=" + subscription
		setQueue := `SQS SetQueueAttributes {"QueueUrl":"/shop-a","Attributes":`
		// Replacing from with to in a call makes it a change.
		calls := []struct{ line, from, to string }{
			{subscribe, "=true", "=false"},
			{subscribe, "shop-a", "shop-b"},
			{"SNS Subscribe TopicArn=" + topic + "&Protocol=https&Endpoint=https://user:old@hook.invalid/", ":old", ":new"},
			{setSubscription + "&AttributeName=FilterPolicy&AttributeValue=" + url.QueryEscape(`{"kind":["old"]}`), "old", "new"},
			{"SNS SetTopicAttributes TopicArn=" + topic + "&AttributeName=DisplayName&AttributeValue=old", "=old", "=new"},
			{"SNS TagResource ResourceArn=" + topic + "&Tags.member.1.Key=team&Tags.member.1.Value=old", "=old", "=new"},
			{"SNS UntagResource ResourceArn=" + topic + "&TagKeys.member.1=gone", "gone", "team"},
			{setQueue + `{"VisibilityTimeout":"45","MessageRetentionPeriod":"600"}}`, "600", "60"},
			{setQueue + fmt.Sprintf(`{"RedrivePolicy":%q}}`, redrivePolicy("shop-b")), ":5", ":1"},
			{`SQS TagQueue {"QueueUrl":"/shop-a","Tags":{"team":"old"}}`, "old", "new"},
			{`SQS UntagQueue {"QueueUrl":"/shop-a","TagKeys":["gone"]}`, "gone", "team"},
		}
		for _, call := range calls {
			fx.operator.must("%s", call.line)
		}
		fx.deliveries()

		worker, monitor := fx.grant("consume=shop-*", "send=ads-news.sns"), fx.grant("monitor=shop-*,ads-*")
		for _, call := range calls {
			worker.wantWithoutWrite(http.StatusOK, call.line)
			worker.wantWithoutWrite(http.StatusForbidden, strings.Replace(call.line, call.from, call.to, 1))
			monitor.wantWithoutWrite(http.StatusForbidden, call.line)
		}
		worker.wantIn(subscription, "%s", subscribe)
		worker.wantWithoutWrite(http.StatusOK, "SNS SetTopicAttributes TopicArn="+topic+"&AttributeName=SignatureVersion&AttributeValue=1")

		// These admins lack the right to send to the queue or to the dead-letter queue.
		fx.grant("admin=ads-*", "consume=shop-a").wantWithoutWrite(http.StatusOK, subscribe)
		fx.grant("admin=shop-a", "monitor=shop-b").wantWithoutWrite(http.StatusOK, calls[8].line)
		// A success would confirm the guess of a hidden name.
		fx.grant("send=ads-*").wantWithoutWrite(http.StatusForbidden, subscribe)
		fx.grant("consume=shop-a").wantWithoutWrite(http.StatusForbidden, calls[8].line)

		// The errors name the missing right, so that nobody grants admin instead.
		for _, c := range []struct{ grant, line, want string }{
			{"send=ads-*", subscribe, "needs some right on the queue"},
			{"consume=shop-*", subscribe, "the right send or consume on the topic is enough"},
			{"consume=shop-a", calls[8].line, "has no right on the queue"},
		} {
			if got := fx.grant(c.grant).do("%s", c.line); !strings.Contains(got.body, c.want) {
				t.Errorf("with %s, the response lacks %q: %v", c.grant, c.want, got)
			}
		}
	})
}

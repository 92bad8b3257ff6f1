package api

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// The actions that name a queue or a topic. ConfirmSubscription needs no key.
const sqsActions = `SendMessage SendMessageBatch ReceiveMessage DeleteMessage DeleteMessageBatch ChangeMessageVisibility
	ChangeMessageVisibilityBatch CreateQueue GetQueueUrl ListDeadLetterSourceQueues GetQueueAttributes SetQueueAttributes TagQueue
	UntagQueue ListQueueTags AddPermission RemovePermission StartMessageMoveTask CancelMessageMoveTask ListMessageMoveTasks
	PurgeQueue DeleteQueue`

const snsActions = `Publish PublishBatch CreateTopic GetTopicAttributes SetTopicAttributes AddPermission RemovePermission TagResource
	UntagResource ListTagsForResource Subscribe ListSubscriptionsByTopic GetSubscriptionAttributes SetSubscriptionAttributes
	Unsubscribe DeleteTopic`

// grant returns a caller with grants such as "consume=orders,shop-*".
func (fx *accessFixture) grant(grants ...string) caller {
	name := strings.Join(grants, "+")
	token := rest.Token{Name: name, Secret: name}
	for _, text := range grants {
		right, patterns, _ := strings.Cut(text, "=")
		g, err := rest.ParseGrant(rest.Right(right), strings.Split(patterns, ","))
		fx.Must(err)
		token.Grants = append(token.Grants, g)
	}
	return fx.addToken(token)
}

func (c caller) mustNot(format string, args ...any) {
	c.fx.T.Helper()
	if got := c.do(format, args...); got.status != http.StatusForbidden {
		c.fx.T.Errorf("%s as %s: %v, want status 403", fmt.Sprintf(format, args...), c.secret, got)
	}
}

func (c caller) wantIn(text, format string, args ...any) {
	c.fx.T.Helper()
	if got := c.must(format, args...); !strings.Contains(got, text) {
		c.fx.T.Errorf("%s as %s: got %s, want %s in it", fmt.Sprintf(format, args...), c.secret, got, text)
	}
}

func topicARN(name string) string { return "arn:aws:sns:us-east-1:000000000000:" + name }

// everyRequest returns a request for each route and action that names a topic. Native bodies are malformed.
func everyRequest(topic string) (lines []string) {
	for _, route := range httpapi.Routes() {
		route.Pattern = strings.Replace(route.Pattern, "delayed/{id}", "delayed/1700000000000-0123456789abcdef-0", 1)
		if line := requestLine(route, topic, "0123456789abcdef"); strings.Contains(line, topic) {
			lines = append(lines, line+" [")
		}
	}
	handle := base64.StdEncoding.EncodeToString(fmt.Appendf(nil, `{"taskId":"x","sourceArn":%q}`, arn(topic)))
	for action := range strings.FieldsSeq(sqsActions) {
		lines = append(lines, fmt.Sprintf(`SQS %s {"QueueName":%q,"QueueUrl":"/%[2]s","SourceArn":%q,"TaskHandle":%q,`+
			`"Attributes":{"DelaySeconds":"7"},"Tags":{"a":"b"}}`, action, topic, arn(topic), handle))
	}
	for action := range strings.FieldsSeq(snsActions) {
		lines = append(lines, fmt.Sprintf("SNS %s Name=%s&TopicArn=%s&ResourceArn=%[3]s&SubscriptionArn=%[3]s:s&Protocol=sqs&Endpoint=%s"+
			"&AttributeName=DisplayName&AttributeValue=x&Tags.member.1.Key=a&Tags.member.1.Value=b", action, topic, topicARN(topic), arn(topic)))
	}
	return lines
}

// A token that is an admin elsewhere may do with a topic exactly what a token with only the right on that topic may.
func TestRightsDoNotLeakBetweenGrants(t *testing.T) {
	runAccessCase(t, "every route and action", func(fx *accessFixture) {
		fx.createQueue("ads-secret")
		fx.createQueue("ads")
		fx.operator.must("SNS CreateTopic Name=ads")
		for _, right := range rest.TopicRights() {
			mixed := fx.grant("admin=shop-*", string(right)+"=ads,ads.sns", "metrics=*")
			plain := fx.addToken(rest.Token{Name: "plain", Secret: "only-" + string(right), Rights: []rest.Right{right}})
			for _, line := range everyRequest("ads") {
				if got, want := mixed.do("%s", line), plain.do("%s", line); got.status != want.status {
					fx.T.Errorf("%s as %s: %v, want %v", line, mixed.secret, got, want)
				}
			}
			for _, line := range everyRequest("ads-secret") {
				mixed.mustNot("%s", line)
			}
			for _, line := range []string{"POST /fsck", "POST /backup", "GET /v1/events", "GET /debug/pprof/"} {
				mixed.mustNot("%s", line)
			}
		}
	})
	runAccessCase(t, "content", func(fx *accessFixture) {
		fx.operator.must("SNS CreateTopic Name=shop-news")
		fx.operator.must("SNS Subscribe TopicArn=%s&Protocol=https&Endpoint=https://hook.invalid/%s", topicARN("shop-news"), markWebhook)
		fx.plantContent("shop-a", "shop-b")
		fx.deliveries()
		c := fx.grant("admin=ads-*", "monitor=shop-*")
		responses, _ := c.survey("shop-a", "shop-b")
		responses["SNS"] = c.must("SNS ListSubscriptions")
		fx.wantAbsent(c, responses, append(contentMarkers(), markWebhook)...)
		fx.grant("admin=shop-news.sns", "monitor=shop-*").wantIn(markWebhook, "GET /v1/overview")

		const status = "GET /v1/topics/shop-a/subscriptions/sqs"
		fx.grant("read=shop-a,shop-b").wantIn(markDeadReason, status)
		for _, c := range []caller{fx.grant("read=shop-a", "monitor=shop-b"), fx.grant("operate=shop-*")} {
			fx.wantAbsent(c, map[string]string{status: c.must(status)}, markDeadReason)
		}
	})
}

func TestListingsFollowGrants(t *testing.T) {
	runAccessCase(t, "names and prefixes", func(fx *accessFixture) {
		for _, name := range []string{"ads", "ads-secret", "mail", "mail-secret"} {
			fx.createQueue(name)
		}
		c := fx.grant("consume=ads,gone,shop-*,shop-a", "send=mail", "metrics=*")
		for prefix, want := range map[string]string{"": "ads mail shop-a shop-b", "a": "ads", "ads-": "", "shop-b": "shop-b"} {
			for _, limit := range []int{1, 2, 100} {
				var names []string
				for cursor, more := "", true; more; more = cursor != "" {
					page := decode[wire.TopicList](fx.T, c.must("GET /v1/topics?prefix=%s&limit=%d&cursor=%s", prefix, limit, cursor))
					for _, topic := range page.Topics {
						names = append(names, topic.Name)
					}
					cursor = page.NextCursor
				}
				if got := strings.Join(names, " "); got != want {
					fx.T.Errorf("prefix %q, limit %d: got %q, want %q", prefix, limit, got, want)
				}
			}
		}
		var rows []string
		for _, row := range decode[wire.Overview](fx.T, c.must("GET /v1/overview")).Rows {
			rows = append(rows, row.Topic)
		}
		slices.Sort(rows)
		if !slices.Equal(rows, []string{"ads", "shop-a", "shop-b"}) {
			fx.T.Errorf("the overview has %v, but a sender may not see the progress of consumers", rows)
		}
		if got := c.must("SQS ListQueues {}"); strings.Contains(got, "secret") || !strings.Contains(got, "/mail") {
			fx.T.Errorf("ListQueues: %s", got)
		}
		c.mustNot(`PUT /v1/topics/ads/subscriptions/s {"filter":{"headers":{"spillway-dead-letter-source-topic":[{"prefix":"ads"}]}}}`)

		id := decode[wire.Identity](fx.T, c.must("GET /v1/identity"))
		if got := fmt.Sprint(id.Rights, id.Prefixes, len(id.Grants), id.Grants[1].Names); got != "[consume] [shop-] 3 [mail]" ||
			slices.Contains(id.Grants[1].Operations, "claim") || !slices.Contains(id.Operations, "produce") {
			fx.T.Errorf("identity: %+v", id)
		}
		fx.grant("admin=mail").wantIn(`"rights":[],"operations"`, "GET /v1/identity") // without prefixes, it would mean all topics
	})
	runAccessCase(t, "max_topics counts the managed topics", func(fx *accessFixture) {
		fx.createQueue("ads-secret")
		c := fx.addToken(rest.Token{Name: "two", Secret: "two", MaxTopics: 2, Grants: []rest.Grant{
			{Rights: []rest.Right{rest.RightAdmin}, Names: []string{"ads"}, Prefixes: []string{"mail-"}},
			{Rights: []rest.Right{rest.RightSend}, Prefixes: []string{"shop-"}},
		}})
		c.must(`SQS CreateQueue {"QueueName":"ads"}`)
		c.must("SNS CreateTopic Name=mail-a")
		c.mustNot("PUT /v1/topics/mail-b {}")
	})
}

func TestSecondNamesNeedTheirOwnRights(t *testing.T) {
	sending := []string{
		`PATCH /v1/topics/shop-a/subscriptions/sqs {"max_deliveries":5,"dead_letter_topic":"TO"}`,
		`PUT /v1/topics/shop-a/subscriptions/s {"max_deliveries":5,"dead_letter_topic":"TO"}`,
		`PUT /v1/topics/shop-a/subscriptions/ordered/trigger {"forward":{"topic":"TO"}}`,
		`POST /v1/topics/shop-a/redrive {"subscription":"sqs","to":"TO"}`,
		fmt.Sprintf(`SQS SetQueueAttributes {"QueueUrl":"/shop-a","Attributes":{"RedrivePolicy":%q}}`, redrivePolicy("TO")),
		fmt.Sprintf(`SQS CreateQueue {"QueueName":"shop-new","Attributes":{"RedrivePolicy":%q}}`, redrivePolicy("TO")),
		"SNS Subscribe TopicArn=" + topicARN("shop-news") + "&Protocol=sqs&Endpoint=" + arn("TO"),
	}
	managing := []string{
		`PUT /v1/links/shop-link {"target":"TO"}`, `PUT /v1/links/TO-link {"target":"shop-b"}`,
		`POST /v1/topics/shop-b/fork {"to":"TO-fork"}`, `POST /v1/topics/shop-b/rename {"to":"TO-new"}`,
	}
	setUp := func(fx *accessFixture) caller {
		fx.createQueue("mail")
		fx.createQueue("ads")
		fx.operator.must("SNS CreateTopic Name=shop-news")
		fx.operator.must(`PUT /v1/topics/shop-a/subscriptions/ordered {"ordering":"key"}`)
		return fx.grant("admin=shop-*", "send=mail*", "consume=ads*", "operate=ads*")
	}
	runAccessCase(t, "requests", func(fx *accessFixture) {
		c := setUp(fx)
		fx.link("mail-view", "ads")
		fx.link("shop-view", "mail")
		for _, line := range sending {
			c.mustNot("%s", strings.ReplaceAll(line, "TO", "ads"))
			c.mustNot("%s", strings.ReplaceAll(line, "TO", "mail-view"))
			c.must("%s", strings.ReplaceAll(line, "TO", "mail"))
		}
		for _, line := range managing {
			c.mustNot("%s", strings.ReplaceAll(line, "TO", "ads"))
			c.mustNot("%s", strings.ReplaceAll(line, "TO", "mail"))
		}
		c.mustNot("POST /v1/topics/shop-view/purge")
		c.mustNot(`SQS PurgeQueue {"QueueUrl":"/shop-view"}`)
		c.mustNot(`PUT /v1/links/shop-link {"target":"shop-view"}`)
		c.wantIn(`"dead_letter_topic":"mail"`, "GET /v1/topics/shop-a/subscriptions/sqs")
		fx.produce("shop-a")
		fx.deliveries()
		if !fx.operator.sees("mail") {
			fx.T.Error("the forward does not deliver")
		}
	})
	for name, c := range map[string]struct {
		from, to string
		works    bool
	}{
		"the destination stays where the token sends":  {"mail", "mail-2", true},
		"the destination moves to where it consumes":   {"mail", "ads-2", false},
		"the source moves to where the token can send": {"shop-a", "mail-2", false},
	} {
		runAccessCase(t, name, func(fx *accessFixture) {
			setUp(fx).must("%s", strings.ReplaceAll(sending[0], "TO", "mail"))
			fx.rename(c.from, c.to)
			current := strings.NewReplacer(c.from, c.to).Replace
			fx.deadLetter(current("shop-a"), "sqs")
			if got := fx.operator.sees(current("mail")); got != c.works {
				fx.T.Errorf("the dead letter arrived: %t, want %t", got, c.works)
			}
		})
	}
}

func TestOperate(t *testing.T) {
	const pending, redrive = "POST /v1/topics/shop-a/subscriptions/sqs/pending", "POST /v1/topics/shop-b/redrive"
	startTask := fmt.Sprintf(`SQS StartMessageMoveTask {"SourceArn":%q`, arn("shop-b"))
	setUp := func(fx *accessFixture) {
		fx.createQueue("mail")
		fx.operator.must(`PATCH /v1/topics/shop-a/subscriptions/sqs {"max_deliveries":5,"dead_letter_topic":"shop-b"}`)
		fx.deadLetter("shop-a", "sqs")
	}
	runAccessCase(t, "options", func(fx *accessFixture) {
		setUp(fx)
		c := fx.grant("operate=shop-*", "admin=mail,ads-*")
		for _, line := range []string{
			pending + ` {"action":"skip","all":true}`, pending + ` {"action":"dead_letter","all":true}`,
			redrive + ` {"discard":true}`, redrive + ` {"to":"mail"}`, redrive + ` {"to":"shop-a"}`,
			redrive + ` {"filter":{"search":"m"}}`, redrive + ` {"filter":{"headers":{"kind":"a"}}}`,
			`POST /v1/topics/shop-b/dead-letters/dry-run {"filter":{"key":"k"}}`,
			fmt.Sprintf(`%s,"DestinationArn":%q}`, startTask, arn("mail")),
		} {
			c.mustNot("%s", line)
		}
		fx.link("ads-view", "shop-a") // the right operate on the topic must not make it manageable through this link
		c.mustNot(`POST /v1/topics/ads-view/subscriptions/sqs/pending {"action":"skip","all":true}`)
		c.mustNot(`POST /v1/topics/ads-view/redrive {"discard":true}`)

		c.wantIn(`"messages":1`, `POST /v1/topics/shop-b/dead-letters/dry-run {"filter":{"headers":{"spillway-dead-letter-source-topic":"shop-a"}}}`)
		fx.produce("shop-a")
		fx.operator.must("POST /v1/topics/shop-a/subscriptions/sqs/claims {}")
		c.wantIn(`"changed":1`, pending+` {"action":"release","all":true}`)
		c.must(pending + ` {"action":"retry","all":true}`)
		c.wantIn(`"paused":true`, "POST /v1/topics/shop-a/pause")
	})
	for name, c := range map[string]struct {
		grants  []string
		request string
		moved   string
	}{
		"redrive":                     {[]string{"operate=shop-*"}, redrive + " {}", `"moved":1`},
		"move task":                   {[]string{"operate=shop-*"}, startTask + "}", `"moved":1`},
		"the origin is only readable": {[]string{"operate=shop-b", "read=shop-a"}, redrive + " {}", `"moved":0`},
		"with a destination":          {[]string{"operate=shop-b", "consume=shop-b", "send=mail"}, redrive + ` {"to":"mail"}`, `"moved":1`},
		"move task with a destination": {
			[]string{"operate=shop-b", "consume=shop-*", "send=mail"}, fmt.Sprintf(`%s,"DestinationArn":%q}`, startTask, arn("mail")), `"moved":1`,
		},
	} {
		runAccessCase(t, name, func(fx *accessFixture) {
			setUp(fx)
			operator := fx.grant(c.grants...)
			operator.must("%s", c.request)
			fx.runRedrives()
			operator.wantIn(c.moved, "GET /v1/topics/shop-b/redrive")
		})
	}
}

package api

import (
	"encoding/base32"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// randomText returns at least n bytes of text that compresses poorly, so that its batch is stored as an object.
func randomText(t seed.TB, n int) string {
	return base32.StdEncoding.EncodeToString(seed.Bytes(t, n*5/8+5))
}

// The operator passes one message to the tenant. It is stored in the same batch as messages that the tenant must not
// see.
func TestSharedBatchesStayHidden(t *testing.T) {
	deadLetterFirst := func(fx *accessFixture, dead string) {
		setDeadLetterTopic("PATCH", "sqs")(fx.operator, ends{"payroll-a", dead})
		first := decode[wire.MessageList](fx.T, fx.operator.must(`POST /v1/topics/payroll-a/subscriptions/sqs/claims {"max_messages":1}`)).Messages[0]
		fx.operator.must(`POST /v1/topics/payroll-a/subscriptions/sqs/release {"receipts":[%q],"dead_letter":true}`, first.Receipt)
	}
	for name, passOn := range map[string]func(*accessFixture) (topic string){
		"dead letter": func(fx *accessFixture) string { deadLetterFirst(fx, "shop-b"); return "shop-b" },
		"redriven": func(fx *accessFixture) string {
			fx.createQueue("payroll-dead")
			deadLetterFirst(fx, "payroll-dead")
			fx.operator.must(`POST /v1/topics/payroll-dead/redrive {"to":"shop-b"}`)
			fx.runRedrives()
			return "shop-b"
		},
		"fork": func(fx *accessFixture) string {
			fx.operator.must(`POST /v1/topics/payroll-a/fork {"to":"shop-fork","at":1}`)
			return "shop-fork"
		},
	} {
		runAccessCase(t, name, func(fx *accessFixture) {
			body := randomText(fx.T, 32<<10)
			fx.operator.must(`POST /v1/topics/payroll-a/messages {"messages":[{"key":"k","body":%q},{"key":"k","headers":{"from":%q},"body":"not passed on"}]}`, body, hiddenWord)
			path := "/v1/topics/" + passOn(fx) + "/subscriptions/"
			claim := func(c caller, subscription string) wire.Message {
				c.must("PUT %s%s {}", path, subscription)
				return decode[wire.MessageList](fx.T, c.must(`POST %s%s/claims {"deliver":"reference"}`, path, subscription)).Messages[0]
			}
			if got := claim(fx.operator, "operator"); got.Reference == nil {
				fx.T.Error("the operator got no reference, want one")
			}
			if got := claim(fx.tenant, "tenant"); got.Reference != nil || got.Body == nil || *got.Body != body {
				fx.T.Errorf("the tenant must get the body inline, and no reference: %+v", got.Reference)
			}
			if got := claim(fx.grant("monitor=*", "consume=shop-*"), "monitor"); got.Reference != nil {
				fx.T.Error("a token got a reference to messages that it may only count")
			}
			fx.tenant.must("PUT %sframes {}", path)
			req := httptest.NewRequest(http.MethodPost, path+"frames/claims", strings.NewReader("{}"))
			req.Header.Set("Accept", wire.MediaTypeBatch)
			if got := fx.tenant.send(req, "a claim of frames"); got.status != http.StatusOK {
				fx.T.Errorf("claim of frames: got status %d, want 200", got.status)
			}
		})
	}
}

func TestInlineBodiesOfAClaimByReferenceAreBounded(t *testing.T) {
	runAccessCase(t, "a fork", func(fx *accessFixture) {
		const messages = 6
		body := randomText(fx.T, 900<<10)
		for range messages {
			fx.tenant.must(`POST /v1/topics/shop-a/messages {"messages":[{"key":"k","body":%q}]}`, body)
		}
		fx.tenant.must(`POST /v1/topics/shop-a/fork {"to":"shop-fork"}`)
		fx.tenant.must(`PUT /v1/topics/shop-fork/subscriptions/sqs {}`)
		claim := func(topic string) []wire.Message {
			return decode[wire.MessageList](fx.T, fx.tenant.must(`POST /v1/topics/%s/subscriptions/sqs/claims {"deliver":"reference"}`,
				topic)).Messages
		}
		if own := claim("shop-a"); len(own) != messages || own[0].Reference == nil {
			fx.T.Errorf("%d messages of the tenant's own topic; want all, by reference", len(own))
		}
		first, rest := claim("shop-fork"), claim("shop-fork")
		if len(first) != 4 || len(rest) != 2 || rest[0].Attempt != 1 {
			fx.T.Errorf("%d and %d messages; want the 4 that fit, and then the others at their first attempt", len(first), len(rest))
		}
	})
}

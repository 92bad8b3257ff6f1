package access

import (
	"crypto/rand"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// randomText does not compress, so its batch is stored as an object.
func randomText(n int) string {
	var b strings.Builder
	for b.Len() < n {
		b.WriteString(rand.Text())
	}
	return b.String()
}

// TestSharedBatchesStayHidden: a message that the operator passes to the tenant is stored in one batch with others that are not passed on.
func TestSharedBatchesStayHidden(t *testing.T) {
	deadLetterFirst := func(r *rig, dead string) {
		setDeadLetterTopic("PATCH", "sqs")(r.operator, ends{"payroll-a", dead})
		first := decode[wire.MessageList](r.t, r.operator.must(`POST /v1/topics/payroll-a/subscriptions/sqs/claims {"max_messages":1}`)).Messages[0]
		r.operator.must(`POST /v1/topics/payroll-a/subscriptions/sqs/release {"receipts":[%q],"dead_letter":true}`, first.Receipt)
	}
	for name, passOn := range map[string]func(*rig) (topic string){
		"dead letter": func(r *rig) string { deadLetterFirst(r, "shop-b"); return "shop-b" },
		"redriven": func(r *rig) string {
			r.createQueue("payroll-dead")
			deadLetterFirst(r, "payroll-dead")
			r.operator.must(`POST /v1/topics/payroll-dead/redrive {"to":"shop-b"}`)
			r.runRedrives()
			return "shop-b"
		},
		"fork": func(r *rig) string {
			r.operator.must(`POST /v1/topics/payroll-a/fork {"to":"shop-fork","at":1}`)
			return "shop-fork"
		},
	} {
		run(t, name, func(r *rig) {
			body := randomText(32 << 10)
			r.operator.must(`POST /v1/topics/payroll-a/messages {"messages":[{"key":"k","body":%q},{"key":"k","headers":{"from":%q},"body":"not passed on"}]}`, body, secretWord)
			path := "/v1/topics/" + passOn(r) + "/subscriptions/"
			claim := func(c caller, subscription string) wire.Message {
				c.must("PUT %s%s {}", path, subscription)
				return decode[wire.MessageList](r.t, c.must(`POST %s%s/claims {"deliver":"reference"}`, path, subscription)).Messages[0]
			}
			if got := claim(r.operator, "operator"); got.Reference == nil {
				r.t.Error("the operator gets no reference")
			}
			if got := claim(r.tenant, "tenant"); got.Reference != nil || got.Body == nil || *got.Body != body {
				r.t.Errorf("the tenant must get the body inline, and no reference: %+v", got.Reference)
			}
			r.tenant.must("PUT %sframes {}", path)
			req := httptest.NewRequest(http.MethodPost, path+"frames/claims", strings.NewReader("{}"))
			req.Header.Set("Accept", wire.MediaTypeBatch)
			if got := r.tenant.send(req, "a claim of frames"); got.status != http.StatusOK {
				r.t.Errorf("a claim of frames: %d", got.status)
			}
		})
	}
}

func TestInlineBodiesOfAClaimByReferenceAreBounded(t *testing.T) {
	run(t, "a fork", func(r *rig) {
		const messages = 6
		body := randomText(900 << 10)
		for range messages {
			r.tenant.must(`POST /v1/topics/shop-a/messages {"messages":[{"key":"k","body":%q}]}`, body)
		}
		r.tenant.must(`POST /v1/topics/shop-a/fork {"to":"shop-fork"}`)
		r.tenant.must(`PUT /v1/topics/shop-fork/subscriptions/sqs {}`)
		claim := func(topic string) []wire.Message {
			return decode[wire.MessageList](r.t, r.tenant.must(`POST /v1/topics/%s/subscriptions/sqs/claims {"deliver":"reference"}`, topic)).Messages
		}
		if own := claim("shop-a"); len(own) != messages || own[0].Reference == nil {
			r.t.Errorf("%d messages of the tenant's own topic; want all, by reference", len(own))
		}
		first, rest := claim("shop-fork"), claim("shop-fork")
		if len(first) != 4 || len(rest) != 2 || rest[0].Attempt != 1 {
			r.t.Errorf("%d and %d messages; want the 4 that fit, and then the others at their first attempt", len(first), len(rest))
		}
	})
}

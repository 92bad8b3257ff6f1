package api

import (
	"net/http"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestForwardsRespectPrefixes(t *testing.T) {
	runAccessCase(t, "a link that is switched out of the prefixes and back", func(fx *accessFixture) {
		fx.link("shop-alias", "shop-b")
		fx.tenant.forward("shop-a", "shop-alias")
		fx.link("shop-alias", "payroll-a")
		fx.sendBodies("shop-a", "a")
		fx.wantBodies("payroll-a", "")
		fx.tenant.wantForwardError("shop-a", "outside the prefixes")
		fx.link("shop-alias", "shop-b")
		fx.wantBodies("shop-b", "a")
	})
	for name, c := range map[string]struct{ request, want string }{
		"sealed":  {"POST /v1/topics/payroll-a/seal {}", "sealed"},
		"fenced":  {`PUT /v1/topics/payroll-a/fence {"token":"writer"}`, "exclusive writer"},
		"deleted": {"DELETE /v1/topics/payroll-a", "does not exist"},
		"limited": {`PATCH /v1/topics/payroll-a {"max_message_bytes":1024}`, "rejects the message"},
	} {
		for _, destination := range []string{"payroll-a", "shop-view"} {
			runAccessCase(t, "errors hide a "+name+" destination named "+destination, func(fx *accessFixture) {
				fx.link("shop-view", "payroll-a")
				fx.operator.forward("shop-a", destination)
				fx.operator.must("%s", c.request)
				fx.sendBodies("shop-a", strings.Repeat("x", 2000))
				fx.deliveries()
				fx.tenant.wantForwardError("shop-a", c.want)
				for _, path := range []string{"triggers", "subscriptions/out", "subscriptions/out/pending"} {
					fx.tenant.must("GET /v1/topics/shop-a/%s", path)
				}
				fx.inspect("shop-a")
			})
		}
	}
	runAccessCase(t, "a right below admin", func(fx *accessFixture) {
		fx.subscribeInOrder("shop-a")
		if got := setForward(fx.reader, ends{"shop-a", "shop-b"}); got.status != http.StatusForbidden {
			fx.T.Errorf("got %v, want status 403", got)
		}
	})
	runAccessCase(t, "a guess does not reveal the destination", func(fx *accessFixture) {
		fx.operator.forward("shop-a", "payroll-a")
		for _, guess := range []string{"payroll-a", "payroll-none"} {
			if got := setForward(fx.tenant, ends{"shop-a", guess}); got.status != http.StatusForbidden {
				fx.T.Errorf("%s: got %v, want status 403", guess, got)
			}
		}
	})
	runAccessCase(t, "the source of a forwarded dead letter stays hidden", func(fx *accessFixture) {
		setDeadLetterTopic("PATCH", "sqs")(fx.operator, ends{"payroll-a", "shop-a"})
		fx.deadLetter("payroll-a", "sqs")
		fx.tenant.forward("shop-a", "shop-b")
		fx.wantBodies("shop-b", fx.marker())
		if got := fx.tenant.must("GET /v1/topics/shop-b/messages"); !strings.Contains(got, queue.HeaderDeadSourceTopic+`":"`+record.HiddenName) {
			fx.T.Errorf("got %s, want a hidden source topic", got)
		}
	})
}

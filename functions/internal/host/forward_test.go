package host_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestDeclaredForwardWakesTriggerOfDestination(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.tick(declarations(`topics:
  orders: {subscriptions: {archive: {trigger: {forward: missing}}, billing: {trigger: {forward: invoices}}}}
  invoices: {subscriptions: {s: {trigger: {function: bill}}}}
  missing: {}`))
		a.want(a.produce, "POST /messages", oneBody, `"id"`)
		a.running.Wait()
		if n := a.handled.Load(); n != 1 {
			t.Errorf("the destination's trigger handled %d messages before the next tick, want 1", n)
		}
		if got := call(t, a.consume, event("GET", "/v1/topics/missing/messages", "", nil)); strings.Count(got.Body, `"body":"x"`) != 1 {
			t.Errorf("the destination without a trigger: %s", got.Body)
		}
	})
}

func TestForwardNeedsRightOnDestination(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newURLFunction(t, "consume", map[string]string{"SPILLWAY_FORWARD_ADMINS": roles + "Operator"}, grant.Record{
			Principal: roles + "Shop", Wide: []string{"* /v1/topics/orders/*"},
			Narrow: []string{"POST /v1/topics/shop.*/messages", "GET /v1/topics/payroll/messages"},
		})
		for _, topic := range []string{"orders", "shop.audit", "payroll"} {
			f.expect(http.StatusCreated, "Admin", "PUT /v1/topics/"+topic, "{}")
		}
		const path = "/v1/topics/orders/subscriptions/s"
		f.expect(http.StatusCreated, "Admin", "PUT "+path, `{"ordering":"key"}`)
		const url, gateway = "$default", "PUT /v1/topics/{topic}/subscriptions/{subscription}/trigger"
		expect := func(status int, route, role, destination string) {
			t.Helper()
			e := atURL(role, "PUT", path+"/trigger", `{"forward":{"topic":"`+destination+`"}}`)
			e.RouteKey, e.PathParameters = route, map[string]string{"topic": "orders", "subscription": "s"}
			got := call(t, f.API, e)
			if got.StatusCode != status || status == http.StatusForbidden && !strings.Contains(got.Body, "forwardAdmins") {
				t.Errorf("%q to %s by route %s: %d %s, want %d", role, destination, route, got.StatusCode, got.Body, status)
			}
		}
		expect(http.StatusCreated, url, "Admin", "payroll")
		for _, route := range []string{url, gateway} {
			expect(http.StatusOK, route, "Shop", "shop.audit")
			expect(http.StatusForbidden, route, "Shop", "payroll")
			expect(http.StatusForbidden, route, "Shop", "missing")
		}
		expect(http.StatusForbidden, gateway, "WithOwnPolicy", "payroll")
		expect(http.StatusOK, gateway, "Operator", "payroll")
		expect(http.StatusOK, gateway, "", "payroll") // authorized by a JWT

		f.failure = func() string { return "AccessDeniedException" }
		time.Sleep(time.Hour)
		expect(http.StatusServiceUnavailable, gateway, "Shop", "shop.audit")
	})
}

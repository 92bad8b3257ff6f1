package server_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestRequestsForAnEmulatorGetAHint(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		api := &testAPI{t: t}
		start(t, server.Options{Listener: newNetwork(t).listen(), Intercept: func(h http.Handler) http.Handler { api.Handler = h; return h }})
		contains := func(body string, parts ...string) {
			t.Helper()
			for _, part := range parts {
				if !strings.Contains(body, part) {
					t.Errorf("the response %s lacks %q", body, part)
				}
			}
		}
		for _, path := range resetPaths() {
			contains(api.expect(http.StatusNotFound, "POST", path, ""), "route_not_found", "--test-mode")
		}
		signed := func(service string) string {
			return "AWS4-HMAC-SHA256 Credential=test/20260101/eu-west-1/" + service + "/aws4_request, SignedHeaders=host, Signature=0"
		}
		const served = "serves only SQS, SNS and STS"
		contains(api.expect(http.StatusNotFound, "PUT", "/bucket", "", "Authorization", signed("s3")), "<Message>", served)
		contains(api.expect(http.StatusBadRequest, "POST", "/", "{}",
			"Authorization", signed("dynamodb"), "X-Amz-Target", "DynamoDB_20120810.ListTables"), served)
	})
}

package host_test

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// TestGrantsAreChecked: a producer with a wildcard grant cannot read messages, also while Parameter Store is down, and can always produce.
func TestGrantsAreChecked(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var down atomic.Bool
		var requests atomic.Int64
		record, _ := json.Marshal(grant.Record{
			Principal: "arn:aws:iam::123456789012:role/Shop", Narrow: []string{"GET /v1/topics/shop.*", "POST /v1/topics/shop.*/messages"},
		})
		parameters := memnet.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			requests.Add(1)
			var in struct{ Path, NextToken string }
			_ = json.NewDecoder(r.Body).Decode(&in)
			switch signed := strings.Contains(r.Header.Get("Authorization"), "/us-east-1/ssm/"); {
			case down.Load() || !signed || in.Path != "/spillway/abc/grants" || r.Header.Get("X-Amz-Target") != "AmazonSSM.GetParametersByPath":
				http.Error(w, `{"__type":"AccessDeniedException"}`, http.StatusBadRequest)
			case in.NextToken == "":
				_, _ = io.WriteString(w, `{"Parameters":[],"NextToken":"2"}`)
			default:
				_ = json.NewEncoder(w).Encode(map[string]any{"Parameters": []any{map[string]string{"Value": string(record)}}})
			}
		}))
		env := map[string]string{
			"SPILLWAY_TABLE": "t", "SPILLWAY_BUCKET": "b", "SPILLWAY_GRANTS": "/spillway/abc/grants", "AWS_ENDPOINT_URL": parameters.URL,
			"AWS_REGION": "us-east-1", "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test",
		}
		config, err := host.FromEnvironment("consume", func(name string) string { return env[name] })
		if err != nil {
			t.Fatal(err)
		}
		config.AWS.HTTPClient = parameters.Client()
		deps := system.Deps{Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{}), IDs: seed.IDs(t)}
		h := host.New(config.WithGrants(), deps, io.Discard).API()
		expect := func(status int, role, method, below, body string) {
			t.Helper()
			e := routed(method, "/v1/topics/{topic}"+below, "/stage", map[string]string{"topic": "shop.a"}, body)
			e.RequestContext.Authorizer = &events.APIGatewayV2HTTPRequestContextAuthorizerDescription{
				IAM: &events.APIGatewayV2HTTPRequestContextAuthorizerIAMDescription{UserARN: "arn:aws:sts::123456789012:assumed-role/" + role + "/s"},
			}
			if a := call(t, h, e); a.StatusCode != status || status >= 400 && errorOf(a).Retryable != (status >= 500) {
				t.Errorf("%s: %s %s: %d %s, want %d", role, method, below, a.StatusCode, a.Body, status)
			}
		}

		down.Store(true)
		expect(http.StatusCreated, "Admin", "PUT", "", `{}`)
		expect(http.StatusOK, "Shop", "GET", "", "")
		expect(http.StatusOK, "Shop", "POST", "/messages", `{"messages":[{"body":"x"}]}`)
		expect(http.StatusServiceUnavailable, "Shop", "GET", "/messages", "")
		down.Store(false)
		expect(http.StatusForbidden, "Shop", "GET", "/messages", "")
		expect(http.StatusOK, "Admin", "GET", "/messages", "")
		if n := requests.Load(); n != 3 {
			t.Errorf("%d requests to Parameter Store, want one that failed and two pages", n)
		}

		down.Store(true)
		time.Sleep(time.Minute)
		expect(http.StatusForbidden, "Shop", "GET", "/messages", "")
		expect(http.StatusOK, "Admin", "GET", "/messages", "")
		if n := requests.Load(); n != 4 {
			t.Errorf("%d requests to Parameter Store, want one more after a minute", n)
		}
	})
}

// TestAbbreviatedGrantsAreCheckedAtOnce: IAM allows a large grant every GET below its topics, even before the function's
// cache has the record.
func TestAbbreviatedGrantsAreCheckedAtOnce(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newURLFunction(t, "consume", nil)
		expect := func(status int, role, method, below, body string) {
			t.Helper()
			e := routed(method, "/v1/topics/{topic}"+below, "", map[string]string{"topic": "orders"}, body)
			e.RequestContext.Authorizer = &events.APIGatewayV2HTTPRequestContextAuthorizerDescription{
				IAM: &events.APIGatewayV2HTTPRequestContextAuthorizerIAMDescription{UserARN: roles + role},
			}
			if a := call(t, f.API, e); a.StatusCode != status {
				t.Errorf("%s: %s %s: %d %s, want %d", role, method, below, a.StatusCode, a.Body, status)
			}
		}
		// Without records, IAM alone decides.
		expect(http.StatusCreated, "Admin", "PUT", "", `{}`)
		expect(http.StatusBadRequest, "Admin", "PUT", "/named", `{}`) // from the handler, because it has no name
		f.expectReads(0)
		expect(http.StatusOK, "Admin", "GET", "/triggers", "")
		expect(http.StatusOK, "Admin", "GET", "/messages", "")
		f.expectReads(1)

		plan := &grant.Plan{Principal: roles + "Viewer"}
		plan.Add(grant.ReadOnly(), "orders")
		f.records = plan.Records
		time.Sleep(time.Second)
		expect(http.StatusOK, "Viewer", "GET", "/messages", "")
		f.expectReads(1)
		expect(http.StatusForbidden, "Viewer", "GET", "/triggers", "")
		f.expectReads(2)

		// Old records cannot show that a caller has no such grant, but they still allow what they list.
		f.failure = func() string { return "AccessDeniedException" }
		time.Sleep(time.Second)
		expect(http.StatusServiceUnavailable, "Admin", "GET", "/triggers", "")
		expect(http.StatusOK, "Admin", "GET", "/messages", "")
		expect(http.StatusOK, "Viewer", "GET", "/redrive", "")
	})
}

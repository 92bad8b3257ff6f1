package host_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/cloudtest"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A store stops responding partway through a request. Regardless of retries and cleanup, every request must end soon
// after queue.StoreTimeout with a retryable error.
func TestProduceTimesOutWhenStoreHangs(t *testing.T) {
	hangAtEachStoreCall(t, "POST", "/v1/topics/t/messages", sequenced)
}

func TestRequestsTimeOutWhenStoreHangs_Slow(t *testing.T) {
	const subscription = "/v1/topics/t/subscriptions/s"
	for _, c := range []struct{ method, path, body string }{
		{"POST", subscription + "/claims", `{}`},
		{"POST", subscription + "/claims", `{"wait":20}`},
		{"POST", subscription + "/claims", `{"wait":20,"ack":["RECEIPT"]}`},
		{"POST", subscription + "/ack", `{"receipts":["RECEIPT"]}`},
		{"POST", subscription + "/release", `{"receipts":["RECEIPT"]}`},
		{"POST", subscription + "/extend", `{"receipts":["RECEIPT"],"visibility_timeout":60}`},
		{"POST", "/v1/topics/t/messages", sequenced},
		{"GET", "/v1/topics/t/messages", ""},
		{"GET", "/v1/topics", ""},
		{"PATCH", "/v1/topics/t", `{"default_ttl":60}`},
		{"PUT", subscription + "2", `{}`},
		{"DELETE", "/v1/topics/t", ""},
	} {
		hangAtEachStoreCall(t, c.method, c.path, c.body)
	}
}

// hangAtEachStoreCall repeats a request, and lets the table or the bucket hang one call later each time.
func hangAtEachStoreCall(t *testing.T, method, path, body string) {
	for _, store := range []string{"table", "bucket"} {
		for passed, silent := 0, true; silent; passed++ {
			t.Run(fmt.Sprint(method, path, body[:min(len(body), 10)], store, passed), func(t *testing.T) {
				simulated(t, func(r *fixture) {
					silent = r.callWithHangingStore(method, path, body, store, passed)
				})
			})
		}
	}
}

// callWithHangingStore sends a request while the store hangs after its first calls. It reports whether there were more calls.
func (r *fixture) callWithHangingStore(method, path, body, store string, passed int) (more bool) {
	r.t.Helper()
	for range 2 {
		r.call("POST", "/v1/topics/t/messages", `{"messages":[{"body":"`+secretBody+`"}]}`)
	}
	var claimed struct{ Messages []struct{ Receipt string } }
	a := r.call("POST", "/v1/topics/t/subscriptions/s/claims", `{"max_messages":1}`)
	if err := json.Unmarshal([]byte(a.Body), &claimed); err != nil || len(claimed.Messages) != 1 {
		r.t.Fatalf("%v: %s", err, a.Body)
	}
	r.API = r.another(cloudtest.Table, cloudtest.Bucket) // nothing is in its caches
	proxy := r.Dynamo
	if store == "bucket" {
		proxy = r.S3
	}
	proxy.Set(func(n int, _ *http.Request) cloudtest.Outcome {
		if n <= passed {
			return cloudtest.Pass
		}
		more = true
		return cloudtest.Hang
	})
	began := time.Now()
	a = r.call(method, path, strings.ReplaceAll(body, "RECEIPT", claimed.Messages[0].Receipt))
	if took := time.Since(began); took > queue.StoreTimeout+time.Second {
		r.t.Errorf("responded after %v: %d %.300s", took, a.StatusCode, a.Body)
	}
	if code := errorOf(a).Code; code != "" && !code.Retryable() || strings.Contains(a.Body, string(queue.CodeCanceled)) {
		r.t.Errorf("%d %.300s", a.StatusCode, a.Body)
	}
	return more
}

// A roll continues after the response. It must end well before Lambda's deadline even if the table hangs, or Lambda
// would count a timeout and reset the process.
func TestRollTimesOutWhenStoreHangs(t *testing.T) {
	simulated(t, func(r *fixture) {
		var after tasks.Group
		r.API = r.another(cloudtest.Table, cloudtest.Bucket, func(c *host.Config) { c.Background = after.Go })
		r.Dynamo.Set(func(_ int, req *http.Request) cloudtest.Outcome {
			if strings.HasSuffix(req.Header.Get("X-Amz-Target"), ".TransactWriteItems") {
				return cloudtest.Hang
			}
			return cloudtest.Pass
		})
		began := time.Now()
		for range queue.RollRefs {
			if a := r.call("POST", "/v1/topics/t/messages", `{"messages":[{"body":"x"}]}`); a.StatusCode != http.StatusOK {
				r.t.Fatalf("%d %s", a.StatusCode, a.Body)
			}
		}
		responded := time.Since(began)
		if err := after.Wait(r.t.Context()); err != nil {
			r.t.Fatal(err)
		}
		if took := time.Since(began); responded > time.Second || took < queue.StoreTimeout || took > queue.StoreTimeout+time.Second {
			r.t.Errorf("responded after %v, the roll ended after %v", responded, took)
		}
	})
}

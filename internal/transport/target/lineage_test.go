package target

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

func TestInvocationContinuesTheLineageOfItsMessages(t *testing.T) {
	for name, c := range map[string]struct{ headers, calls, failed string }{
		"no lineage":            {"Root=1 Root=2;Sampled=1", "2()", "[]"},
		"not a valid header":    {"Lineage=a:1\x01", "1()", "[]"},
		"the longest chain":     {"Root=1 Lineage=9:a:0 Lineage=4:a:3 Lineage=5:a:3 Root=2", "5(Lineage=5:a:3)", "[]"},
		"long chains are apart": {"Root=1 Lineage=a:4 Lineage=a:4 Lineage=a:5", "1() 2(Lineage=a:4) 1(Lineage=a:5)", "[]"},
		"only the loop fails":   {"Root=1 Lineage=a:16", "1() 1(Lineage=a:16)", "[1]"},
	} {
		t.Run(name, func(t *testing.T) {
			calls := make(chan string, 10)
			lambda := memnet.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				var e struct{ Records []any }
				_ = json.NewDecoder(r.Body).Decode(&e)
				trace := r.Header.Get("X-Amzn-Trace-Id")
				calls <- fmt.Sprintf("%d(%s)", len(e.Records), trace)
				if strings.HasSuffix(trace, ":16") {
					w.Header().Set("X-Amzn-ErrorType", "RecursiveInvocationException")
					w.WriteHeader(http.StatusBadRequest)
				}
			}))
			config := aws.Config{Region: "us-east-1", Credentials: credentials.NewStaticCredentialsProvider("a", "b", ""), HTTPClient: lambda.Client()}
			targets := New(Options{Lambda: func() (*invoke.Client, error) { return invoke.New(config, lambda.URL), nil }})
			b := batchOf(strings.Fields(c.headers)...)
			for i := range b.Messages {
				b.Messages[i].Headers, _ = batch.MakeHeaders(map[string]string{sqsmsg.HeaderTrace: string(b.Messages[i].Body)})
			}
			result := deliverTo(t, targets, trigger.Config{Function: "f"}, b)
			var got []string
			for len(calls) > 0 {
				got = append(got, <-calls)
			}
			if strings.Join(got, " ") != c.calls || outcome(result) != c.failed || result.Unsent != 0 {
				t.Errorf("got the calls %v and %+v, want %s and the failures %s", got, result, c.calls, c.failed)
			}
		})
	}
}

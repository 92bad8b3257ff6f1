package host_test

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
)

// until keeps the end of the last URL that it was asked for.
type until struct {
	presigner
	end *time.Time
}

func (u until) PresignGet(_ context.Context, key string, end time.Time) (blob.Request, error) {
	*u.end = end
	return blob.Request{Method: "GET", URL: "https://bucket.example/" + key}, nil
}

// TestClockOfAFrozenProcess: Go compares times by the monotonic clock where both have its reading, and that clock stands
// still with the process. A function's times must not have one, or its caches would outlive what they hold by hours.
func TestClockOfAFrozenProcess(t *testing.T) {
	var end time.Time
	h := host.New(host.Config{Function: "consume"}, system.Deps{
		Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{}), Presigner: until{end: &end},
	}, new(bytes.Buffer)).API()
	for _, e := range []events.APIGatewayV2HTTPRequest{
		event("PUT", "/v1/topics/t", `{}`, nil),
		event("PUT", "/v1/topics/t/subscriptions/s", `{}`, nil),
		event("POST", "/v1/topics/t/messages", `{"messages":[{"body":"`+secretBody+`"}]}`, nil),
		event("POST", "/v1/topics/t/subscriptions/s/claims", `{"deliver":"reference"}`, nil),
	} {
		call(t, h, e)
	}
	if end.IsZero() || strings.Contains(end.String(), " m=") {
		t.Errorf("the clock tells %v", end)
	}
}

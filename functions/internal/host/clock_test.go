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

// expiryRecorder records the expiry of the last URL that it presigned.
type expiryRecorder struct {
	presigner
	end *time.Time
}

func (u expiryRecorder) PresignGet(_ context.Context, key, _ string, end time.Time) (blob.Request, error) {
	*u.end = end
	return blob.Request{Method: "GET", URL: "https://bucket.example/" + key}, nil
}

// Go compares times by the monotonic clock if both have a reading, and that clock stops while Lambda freezes the
// process. With such a reading, cache entries could be used hours after they expired.
func TestClockHasNoMonotonicReading(t *testing.T) {
	var end time.Time
	h := host.New(host.Config{Function: "consume"}, system.Deps{
		Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{}), Presigner: expiryRecorder{end: &end},
	}, new(bytes.Buffer)).API()
	for _, e := range []events.APIGatewayV2HTTPRequest{
		event("PUT", "/v1/topics/t", `{}`, nil),
		event("PUT", "/v1/topics/t/subscriptions/s", `{}`, nil),
		event("POST", "/v1/topics/t/messages", `{"messages":[{"body":"`+secretBody+`"}]}`, nil),
		event("POST", "/v1/topics/t/subscriptions/s/claims", `{"deliver":"reference"}`, nil),
	} {
		// The test runs in real time, because the clock of a bubble never has a monotonic reading.
		if _, err := h.HTTP(t.Context(), e); err != nil {
			t.Fatal(err)
		}
	}
	if end.IsZero() || strings.Contains(end.String(), " m=") {
		t.Errorf("time %v has a monotonic reading", end)
	}
}

package sqsdrain

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

const longPoll = 20 * time.Second

// oneMessageQueue delivers one message, and keeps all later receive requests waiting.
type oneMessageQueue struct {
	delivered  atomic.Bool
	releasedAt time.Time
}

func (q *oneMessageQueue) Do(r *http.Request) (*http.Response, error) {
	body := "{}"
	switch r.Header.Get("X-Amz-Target") {
	case "AmazonSQS.ChangeMessageVisibilityBatch":
		q.releasedAt = time.Now()
	case "AmazonSQS.ReceiveMessage":
		if !q.delivered.Swap(true) {
			body = `{"Messages": [{"MessageId": "1", "ReceiptHandle": "h", "Body": "b"}]}`
			break
		}
		select {
		case <-time.After(longPoll): //checks:realtime only a test in a bubble uses this queue
		case <-r.Context().Done():
			return nil, r.Context().Err()
		}
	}
	return &http.Response{StatusCode: http.StatusOK, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func TestStopWaitsForLongPollsOnlyBeforeReleasingMessages(t *testing.T) {
	for _, produceErr := range []error{nil, errors.New("the topic is gone")} {
		faketime.Test(t, func(t *testing.T) {
			q, start := new(oneMessageQueue), time.Now()
			api := sqs.New(sqs.Options{Region: "us-east-1", BaseEndpoint: aws.String("http://127.0.0.1"), HTTPClient: q})
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			_ = Run(ctx, &Queue{api: api}, Options{
				Receivers: 2, MaxFailed: 1, Follow: true, Wait: longPoll, Grace: time.Minute, Warn: func(error) {},
				Retry: func(_ context.Context, call func() error) error { return call() },
				Produce: func(context.Context, []client.Message, client.Guard) ([]client.Result, error) {
					time.Sleep(time.Second) // the other receiver starts its long poll
					stop()
					if produceErr != nil {
						return nil, produceErr
					}
					return make([]client.Result, 1), nil
				},
			}, new(Counts))
			if produceErr == nil && time.Since(start) != time.Second+receiveGrace {
				t.Errorf("a run with nothing to release ended after %v", time.Since(start))
			}
			if produceErr != nil && q.releasedAt.Sub(start) != longPoll {
				t.Errorf("the message was released after %v, want at the end of the long poll", q.releasedAt.Sub(start))
			}
		})
	}
}

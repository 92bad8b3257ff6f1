package sqsload

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// entry has the message fields of all requests and responses.
type entry struct {
	ID         string            `json:"Id,omitempty"`
	Send       string            `json:"MessageBody,omitempty"`
	Group      string            `json:"MessageGroupId,omitempty"`
	DedupID    string            `json:"MessageDeduplicationId,omitempty"`
	Handle     string            `json:"ReceiptHandle,omitempty"`
	MessageID  string            `json:"MessageId,omitempty"`
	Body       string            `json:"Body,omitempty"`
	Sequence   string            `json:"SequenceNumber,omitempty"`
	Attributes map[string]string `json:"Attributes,omitempty"`
}

type response struct{ Successful, Messages []entry }

type fields = map[string]any

// call makes one attempt at an action. An error that an SDK would not retry fails the test.
func (l *Load) call(ctx context.Context, action string, in fields) (out response, err error) {
	defer func() {
		if err != nil {
			l.note("failed calls", func() {})
		}
	}()
	in["QueueUrl"] = l.Endpoint + "/000000000000/" + l.Queue
	body, err := json.Marshal(in)
	if err != nil {
		return out, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, l.Endpoint+"/", bytes.NewReader(body))
	if err != nil {
		return out, err
	}
	req.Header.Set("X-Amz-Target", "AmazonSQS."+action)
	req.Header.Set("Content-Type", "application/x-amz-json-1.0")
	resp, err := l.Transport.RoundTrip(req)
	if err != nil {
		return out, err
	}
	body, err = io.ReadAll(resp.Body)
	switch err = errors.Join(err, resp.Body.Close()); {
	case err != nil:
	case resp.StatusCode == http.StatusOK:
		err = json.Unmarshal(body, &out)
	default:
		err = fmt.Errorf("%s: %d %s", action, resp.StatusCode, body)
		if resp.StatusCode != http.StatusServiceUnavailable && !strings.Contains(string(body), "RequestThrottled") && ctx.Err() == nil {
			l.fail("%v", err)
		}
	}
	return out, err
}

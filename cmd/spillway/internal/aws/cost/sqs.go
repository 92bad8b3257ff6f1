package cost

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"

	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

// QueueKeep is how long a queue keeps deleted messages, and thus the Keep of a workload that uses the SQS API.
const QueueKeep = sqsapi.KeepDeleted

// sqsEntry is an entry of any batch request, or a received message.
type sqsEntry struct {
	ID                     string `json:"Id,omitempty"`
	MessageBody            string `json:",omitempty"`
	MessageGroupID         string `json:"MessageGroupId,omitempty"`
	MessageDeduplicationID string `json:"MessageDeduplicationId,omitempty"`
	DelaySeconds           int    `json:",omitempty"`
	ReceiptHandle          string `json:",omitempty"`
}

// queueName returns the queue's name, which is a FIFO name if messages have keys.
func (w *Workload) queueName() string {
	if w.Keyed {
		return topicName + ".fifo"
	}
	return topicName
}

func (v *simulation) createQueue(ctx context.Context) error {
	attributes := map[string]string{}
	if v.Keyed {
		attributes["FifoQueue"] = "true"
	}
	if _, err := v.callSQS(ctx, v.function(), "CreateQueue", map[string]any{"QueueName": v.queueName(), "Attributes": attributes}); err != nil {
		return err
	}
	var err error
	v.topic, err = v.unmetered.Catalog.Reload(ctx, v.queueName())
	return err
}

func (v *simulation) sendSQS(ctx context.Context, i int) error {
	entries := make([]sqsEntry, v.callMessages())
	for j := range entries {
		k := i*len(entries) + j
		entries[j] = sqsEntry{ID: strconv.Itoa(j), MessageBody: string(v.bodyOf(k)), DelaySeconds: int(v.delayOf(k).Seconds())}
		if v.Keyed {
			entries[j].MessageGroupID, entries[j].MessageDeduplicationID = strconv.Itoa(k), strconv.Itoa(k)
		}
	}
	_, err := v.callSQS(ctx, v.produce, "SendMessageBatch", map[string]any{"Entries": entries})
	return err
}

func (v *simulation) receiveSQS(ctx context.Context) (int, error) {
	messages, err := v.callSQS(ctx, v.consume, "ReceiveMessage", map[string]any{"MaxNumberOfMessages": v.claimMessages()})
	if err != nil || len(messages) == 0 {
		return 0, err
	}
	v.onClaim(0)
	for j := range messages {
		messages[j].ID = strconv.Itoa(j)
	}
	_, err = v.callSQS(ctx, v.consume, "DeleteMessageBatch", map[string]any{"Entries": messages})
	return len(messages), err
}

// callSQS sends a request in the JSON protocol and returns the messages in the response.
func (v *simulation) callSQS(ctx context.Context, f *function, action string, in map[string]any) ([]sqsEntry, error) {
	if in["QueueName"] == nil {
		in["QueueUrl"] = "http://localhost/000000000000/" + v.queueName()
	}
	body, err := json.Marshal(in)
	if err != nil {
		return nil, err
	}
	request, response := httptest.NewRequestWithContext(ctx, http.MethodPost, "http://localhost/", bytes.NewReader(body)), httptest.NewRecorder()
	request.Header.Set("Content-Type", "application/x-amz-json-1.0")
	request.Header.Set("X-Amz-Target", "AmazonSQS."+action)
	f.sqs.ServeHTTP(response, request)
	f.countCall(callOverhead+len(body), callOverhead+response.Body.Len())
	var out struct{ Messages, Failed []sqsEntry }
	if err := json.Unmarshal(response.Body.Bytes(), &out); err != nil || response.Code != http.StatusOK || len(out.Failed) > 0 {
		return nil, fmt.Errorf("%s: status %d: %.300s", action, response.Code, response.Body)
	}
	return out.Messages, nil
}

package client

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxResponseBytes is the limit of Lambda, and of a trigger for any response.
	maxResponseBytes = 6 << 20
	// maxResponseResultBytes leaves room for reasons and progress.
	maxResponseResultBytes = 5 << 20
	// outcomeBytes exceeds the JSON of one message's failure and release, without a reason and a trace.
	outcomeBytes = 256
)

// itemFailure is an entry of batchItemFailures.
type itemFailure struct {
	ID string `json:"itemIdentifier"`
}

// itemResult is an entry of spillwayResults.
type itemResult struct {
	ID      string            `json:"itemIdentifier"`
	Body    []byte            `json:"bodyBase64,omitempty"`
	Object  string            `json:"object,omitempty"`
	Headers map[string]string `json:"headers,omitempty"`
}

// batchResponse is the response to the event of a synchronous trigger.
type batchResponse struct {
	Failures []itemFailure          `json:"batchItemFailures"`
	Results  []itemResult           `json:"spillwayResults,omitempty"`
	Releases []wire.TriggerRelease  `json:"spillwayReleases,omitempty"`
	Progress []wire.TriggerProgress `json:"spillwayProgress,omitempty"`

	resultBytes, resultLimit int
}

func newBatchResponse(messages int) *batchResponse {
	return &batchResponse{Failures: []itemFailure{}, resultLimit: min(maxResponseResultBytes, maxResponseBytes-messages*outcomeBytes)}
}

// addResult adds the result of a message that has succeeded, if it has one. A body for which there is no room is uploaded.
func (b *batchResponse) addResult(ctx context.Context, m eventMessage) error {
	if m.Result() == nil {
		return nil
	}
	fits := func() bool { return b.resultBytes+m.Result().encodedSize() <= b.resultLimit }
	if !fits() {
		if m.origin == nil {
			return &ResultError{fmt.Errorf("it does not fit the response, so it must be uploaded: %w", ErrNoClient)}
		}
		if err := m.finishResult(ctx, 0); err != nil {
			return err
		}
	}
	result := m.Result()
	if !fits() {
		return &ResultError{queue.TooLarge("spillwayResults", int64(b.resultLimit), int64(b.resultBytes+result.encodedSize()))}
	}
	b.resultBytes += result.encodedSize()
	b.Results = append(b.Results, itemResult{ID: m.itemID, Body: result.Body, Object: result.Object.Name, Headers: result.Headers})
	return nil
}

// addRelease says how a failed message is released.
func (b *batchResponse) addRelease(m eventMessage, o ReleaseOptions) {
	if !o.DeadLetter && (!m.LastAttempt || o.Uncounted) {
		o.StackTrace = "" // only a dead letter keeps it
	}
	r := o.request()
	b.Releases = append(b.Releases, wire.TriggerRelease{
		ItemIdentifier: m.itemID, Delay: r.Delay, CountDelivery: r.CountDelivery, DeadLetter: r.DeadLetter, Reason: r.Reason, StackTrace: r.StackTrace,
	})
}

// addProgress adds a job's last progress, unless that is nil.
func (b *batchResponse) addProgress(m eventMessage, value json.RawMessage) {
	if value != nil {
		b.Progress = append(b.Progress, wire.TriggerProgress{ItemIdentifier: m.itemID, Value: value})
	}
}

// encode omits stack traces, then reasons and then progress, last first, as far as the response is too large with them. Outcomes stay.
func (b *batchResponse) encode() ([]byte, error) {
	encoded, err := encodeJSON(b)
	excess := len(encoded) - maxResponseBytes
	if err != nil || excess <= 0 {
		return encoded, err
	}
	for i := len(b.Releases) - 1; i >= 0 && excess > 0; i-- {
		excess -= len(b.Releases[i].StackTrace)
		b.Releases[i].StackTrace = ""
	}
	for i := len(b.Releases) - 1; i >= 0 && excess > 0; i-- {
		excess -= len(b.Releases[i].Reason)
		b.Releases[i].Reason = ""
	}
	for i := len(b.Progress) - 1; i >= 0 && excess > 0; i-- {
		excess -= len(b.Progress[i].Value)
		b.Progress = b.Progress[:i]
	}
	return encodeJSON(b)
}

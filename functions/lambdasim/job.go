package lambdasim

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxFunctionWork is the longest job that the user's function does itself. It hands a longer one to a container.
const maxFunctionWork = handlerTimeout - 30*time.Second

// job is a message of an asynchronous trigger, whose handler has started.
type job struct {
	topic    string
	receipts []client.Receipt
	body     []byte
	work     time.Duration
}

// handleJobEvent is the function of an asynchronous trigger.
func (r *run) handleJobEvent(ctx context.Context, payload []byte) error {
	var event struct {
		Records []struct{ Body, ReceiptHandle, EventSourceARN string }
	}
	r.check(json.Unmarshal(payload, &event))
	time.Sleep(handlerInvocationTime)
	record := event.Records[0]
	topic := record.EventSourceARN[strings.LastIndex(record.EventSourceARN, ":")+1:]
	receipt, err := r.startJob(ctx, topic, record.ReceiptHandle)
	if errors.Is(err, client.ErrClaimLost) {
		return nil
	}
	if err != nil {
		return err
	}
	j := job{topic: topic, receipts: []client.Receipt{receipt}, body: []byte(record.Body), work: r.drawWork()}
	if j.work > maxFunctionWork {
		r.Go(func() { r.runJob(j) })
	} else {
		r.runJob(j)
	}
	return nil
}

func (r *run) startJob(ctx context.Context, topic, receipt string) (started client.Receipt, err error) {
	body, err := json.Marshal(wire.ExtendRequest{
		Receipts: []string{receipt}, Start: fmt.Sprint(r.streams.Add(1)), VisibilityTimeout: &r.load.Trigger.JobTimeout,
	})
	r.check(err)
	url := endpoint + "/v1/topics/" + topic + "/subscriptions/" + subscription + "/extend"
	for attempt := range 5 {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
		r.check(err)
		request.Header.Set("Content-Type", "application/json")
		response, err := r.Remote().RoundTrip(request)
		if err != nil {
			return started, err
		}
		var answer wire.ReceiptsAnswer
		err = json.NewDecoder(response.Body).Decode(&answer)
		_ = response.Body.Close()
		if err == nil && len(answer.Results) == 1 {
			switch result := answer.Results[0]; {
			case result.OK:
				return queue.ParseReceipt(result.Receipt)
			case result.Error.Code == queue.CodeClaimLost:
				return started, client.ErrClaimLost
			}
		}
		r.sleep(r.jitter(100 * time.Millisecond << attempt))
	}
	return started, errors.New("the job could not be started")
}

// runJob works on a job and settles it.
func (r *run) runJob(j job) {
	timeout := r.load.jobTimeout()
	fails, outlives := r.fails(handlerService), j.work >= timeout && r.load.Extend == 0
	finish := r.ledger.startJob(j.body)
	defer r.ledger.settleJob()
	backlogJobs := 0
	if !fails && !outlives {
		backlogJobs = r.ledger.deliver(0, j.body)
	}
	done := r.workOnJob(j)
	finish(done)
	r.ledger.finishJobs(backlogJobs)
	// A settle that fails shows as a duplicate.
	switch {
	case !done:
	case fails:
		_, _ = r.jobClient.Release(r.ctx, j.topic, subscription, j.receipts, client.ReleaseOptions{Reason: "the handler failed"})
	default:
		_, _ = r.jobClient.Ack(r.ctx, j.topic, subscription, j.receipts)
	}
}

// workOnJob spends a job's time, and extends its claim meanwhile. It returns false if the claim has ended first.
func (r *run) workOnJob(j job) bool {
	timeout, interval := r.load.jobTimeout(), r.load.Extend
	end := time.Now().Add(j.work)
	expires := time.Now().Add(timeout)
	for interval > 0 && interval < min(time.Until(end), time.Until(expires)) && r.sleep(interval) {
		sent := time.Now()
		if errs, err := r.jobClient.Extend(r.ctx, j.topic, subscription, j.receipts, timeout); err == nil && errs[0] == nil {
			expires = sent.Add(timeout)
		}
	}
	return r.sleep(min(time.Until(end), time.Until(expires))) && end.Before(expires)
}

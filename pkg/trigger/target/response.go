package target

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/pkg/trigger"
)

// deliver sends a batch as one event, or as several if it is too large, and joins what call makes of them.
func (o *Options) deliver(b *trigger.Batch, call func(event) trigger.Result) trigger.Result {
	var failed []int
	next := 0
	for next < len(b.Messages) && (!b.Ordered || len(failed) == 0) {
		e := o.event(b, next)
		result := call(e)
		if result.Err != nil && next == 0 {
			return result
		}
		if result.Err != nil {
			break
		}
		for _, i := range result.Failed {
			failed = append(failed, next+i)
		}
		next += len(e.ids)
	}
	for ; next < len(b.Messages); next++ {
		failed = append(failed, next)
	}
	return trigger.Result{Failed: failed}
}

// judge reads the answer of a handler that has not failed.
func (e event) judge(answer []byte) trigger.Result {
	var report struct{ BatchItemFailures json.RawMessage }
	_ = json.Unmarshal(bytes.TrimPrefix(answer, []byte("\ufeff")), &report) // any other answer acknowledges
	if report.BatchItemFailures == nil {
		return trigger.Result{}
	}
	var failures []struct{ ItemIdentifier string }
	if json.Unmarshal(report.BatchItemFailures, &failures) != nil {
		return trigger.Result{Err: errors.New(`batchItemFailures is not a list of {"itemIdentifier": messageId}`)}
	}
	index := make(map[string][]int, len(e.ids)) // in SQS, dead letters of one message share its id
	for i, id := range e.ids {
		index[id] = append(index[id], i)
	}
	var failed []int
	for _, f := range failures {
		at, known := index[f.ItemIdentifier]
		if !known {
			return trigger.Result{Err: errors.New("an itemIdentifier in batchItemFailures is missing, or is no messageId of the event")}
		}
		failed = append(failed, at...)
	}
	slices.Sort(failed)
	return trigger.Result{Failed: slices.Compact(failed)}
}

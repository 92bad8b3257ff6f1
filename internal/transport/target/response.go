package target

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

var (
	// mentionsFailures also matches near misses such as batch_item_failures.
	mentionsFailures = regexp.MustCompile(`(?i)batch[_-]?item[_-]?failure`)
	// mentionsEntries is stricter, because a handler may echo a topic named spillway-results.
	mentionsEntries = regexp.MustCompile(`"spillway(Results|Releases|Progress)"\s*:`)

	errEntriesUnparsed = errors.New("the response mentions spillwayResults, spillwayReleases or spillwayProgress, but is not one JSON object; " +
		"a command must log to standard error")
	errResponseTooLarge = errors.New("the response is larger than 6 MiB, so it cannot be checked for batchItemFailures")
	errAttributesInBody = errors.New("the SQS message cannot be an asynchronous job, because it has over 512 KiB, and its attributes over 16 KiB")
)

// deliver sends a batch as one event, or as several if it is too large, and combines the results of the calls.
func (o *Options) deliver(b *trigger.Batch, call func(event) trigger.Result) trigger.Result {
	return deliverEvents(b, o.event, call)
}

// deliverEvents is deliver with a function that renders the event starting at a given message.
func deliverEvents(b *trigger.Batch, render func(*trigger.Batch, int) event, call func(event) trigger.Result) trigger.Result {
	if b.JobTimeout != 0 && b.Messages[0].Reference != nil && sqsmsg.HasAttributesInBody(b.Messages[0].Headers) {
		return trigger.Result{Err: errAttributesInBody, Rejected: true} // the handler would take them for a part of the body
	}
	var all trigger.Result
	next := 0
	for stop := false; !stop && next < len(b.Messages); {
		e := render(b, next)
		e.async = b.JobTimeout != 0
		result := call(e)
		switch {
		case result.Err == nil:
			appendResult(&all, &result, next)
			next += len(e.ids)
		case next == 0:
			result.Unsent += len(b.Messages) - len(e.ids)
			return result
		case !result.Throttled:
			all.Reason = result.Err.Error()
			for range e.ids {
				all.Failed, next = append(all.Failed, next), next+1
			}
		}
		all.RetryAfter, all.Overloaded = result.RetryAfter, result.Overloaded
		stop = result.Err != nil || b.Ordered && len(all.Failed) > 0 || b.Stale != nil && b.Stale()
	}
	for all.Unsent = len(b.Messages) - next; next < len(b.Messages); next++ {
		all.Failed = append(all.Failed, next)
	}
	return all
}

// appendResult adds the result of an event that starts at the message first to that of its batch.
func appendResult(all, part *trigger.Result, first int) {
	for _, i := range part.Failed {
		all.Failed = append(all.Failed, first+i)
	}
	for _, r := range part.Results {
		r.Index += first
		all.Results = append(all.Results, r)
	}
	for _, r := range part.Releases {
		r.Index += first
		all.Releases = append(all.Releases, r)
	}
	for _, p := range part.Progress {
		p.Index += first
		all.Progress = append(all.Progress, p)
	}
}

// checkUnreported validates a response in which no batchItemFailures were found. It fails if the handler appears to
// have attempted to report failures, because acknowledging would lose those messages.
func checkUnreported(response []byte) error {
	if mentionsFailures.Match(bytes.ReplaceAll(response, []byte{0}, nil)) { // UTF-16, which PowerShell writes, has NUL bytes
		return errors.New("the response mentions batchItemFailures, but is not one JSON object with that field; a command must log to standard error")
	}
	isObject := bytes.HasPrefix(bytes.TrimSpace(response), []byte("{"))
	if isObject && errors.Is(json.NewDecoder(bytes.NewReader(response)).Decode(new(struct{})), io.ErrUnexpectedEOF) {
		return errors.New("the response is a truncated JSON object")
	}
	return nil
}

// parseResponse finds the outcome of each message in the response of a handler that has succeeded.
func (e event) parseResponse(response []byte) trigger.Result {
	response = bytes.TrimPrefix(response, []byte("\ufeff"))
	var report struct{ BatchItemFailures, SpillwayResults, SpillwayReleases, SpillwayProgress json.RawMessage }
	if json.Unmarshal(response, &report) != nil {
		if mentionsEntries.Match(bytes.ReplaceAll(response, []byte{0}, nil)) {
			return trigger.Result{Err: errEntriesUnparsed}
		}
		return trigger.Result{Err: checkUnreported(response)}
	}
	var result trigger.Result
	if report.BatchItemFailures != nil {
		result = e.parseFailures(report.BatchItemFailures)
	} else {
		for _, list := range []json.RawMessage{report.SpillwayResults, report.SpillwayReleases, report.SpillwayProgress} {
			if list != nil { // a handler's own values may mention anything
				response = bytes.Replace(response, list, []byte("[]"), 1)
			}
		}
		result.Err = checkUnreported(response)
	}
	if result.Err != nil || e.async { // an asynchronous job sends the rest when it is settled
		return result
	}
	result.Results = e.parseResults(report.SpillwayResults)
	e.addReleases(&result, report.SpillwayReleases)
	e.addProgress(&result, report.SpillwayProgress)
	return result
}

// entry is what a list in a response has for the message at index. If err is set, the list is malformed.
type entry struct {
	index int
	json  json.RawMessage
	err   error
}

// entriesOf matches the entries in the value of a response's field with the event's messages, and returns them in the order of those.
// An entry that names no message may have been meant for any message without one, so each of those gets an error. The errors quote
// nothing from the response, because they become the reasons of dead letters.
func (e event) entriesOf(field string, list json.RawMessage) (entries []entry) {
	if list == nil {
		return nil
	}
	var raw []json.RawMessage
	var unmatched error
	if json.Unmarshal(list, &raw) != nil {
		unmatched = fmt.Errorf(`%s is not a list of {"itemIdentifier": messageId, ...}`, field)
	}
	index, seen := e.indexByID(), make(map[string]int)
	found := make([]entry, len(e.ids))
	for _, text := range raw {
		var named struct{ ItemIdentifier string }
		_ = json.Unmarshal(text, &named) // no message has an empty ID
		at, n := index[named.ItemIdentifier], seen[named.ItemIdentifier]
		seen[named.ItemIdentifier]++
		switch {
		case len(at) == 0:
			unmatched = fmt.Errorf("an itemIdentifier in %s is missing, or is not a messageId of the event", field)
		case n >= len(at):
			found[at[len(at)-1]] = entry{err: fmt.Errorf("%s has more than one entry for the message", field)}
		default:
			found[at[n]].json = text
		}
	}
	for i, en := range found {
		en.index = i
		if en.json == nil {
			en.err = cmp.Or(en.err, unmatched)
		}
		if en.json != nil || en.err != nil {
			entries = append(entries, en)
		}
	}
	return entries
}

// decodeEntry rejects unknown fields, because a misspelled one would silently change the message's outcome.
func decodeEntry(text json.RawMessage, into any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	return decoder.Decode(into)
}

// indexByID returns the positions of the event's messages. In an SQS queue, dead letters of one message share its ID.
func (e event) indexByID() map[string][]int {
	index := make(map[string][]int, len(e.ids))
	for i, id := range e.ids {
		index[id] = append(index[id], i)
	}
	return index
}

func (e event) parseFailures(list json.RawMessage) trigger.Result {
	var failures []struct{ ItemIdentifier string }
	if json.Unmarshal(list, &failures) != nil {
		return trigger.Result{Err: errors.New(`batchItemFailures is not a list of {"itemIdentifier": messageId}`)}
	}
	index := e.indexByID()
	var failed []int
	for _, f := range failures {
		at, known := index[f.ItemIdentifier]
		if !known {
			return trigger.Result{Err: errors.New("an itemIdentifier in batchItemFailures is missing, or is not a messageId of the event")}
		}
		failed = append(failed, at...)
	}
	slices.Sort(failed)
	return trigger.Result{Failed: slices.Compact(failed)}
}

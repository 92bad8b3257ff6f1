package target

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// These errors quote nothing from the response, because they become the reasons of dead letters.
var (
	errReleaseFields = errors.New("an entry of spillwayReleases may have only the strings itemIdentifier, reason and stackTrace, " +
		"the number delay, and the booleans countDelivery and deadLetter")
	errReleaseDelay       = fmt.Errorf("delay in spillwayReleases must be 0 to %s seconds", queue.Plain(queue.MaxReleaseDelay.Seconds()))
	errReleaseCombination = errors.New("delay in spillwayReleases cannot be combined with deadLetter")
	errProgressFields     = errors.New("an entry of spillwayProgress may have only itemIdentifier and value")
	errProgressValue      = fmt.Errorf("value in spillwayProgress must be JSON other than null, of at most %d bytes", queue.MaxProgressBytes)
)

// addReleases adds the value of spillwayReleases to a result. An entry fails its message even if batchItemFailures omits it, because
// an ack could not be taken back. A malformed one is an ordinary failure.
func (e event) addReleases(result *trigger.Result, list json.RawMessage) {
	for _, en := range e.entriesOf("spillwayReleases", list) {
		opts, err := parseRelease(en)
		if err != nil {
			opts = consume.ReleaseOptions{Reason: err.Error()}
		}
		release(result, en.index, opts)
	}
}

// release fails a message, and keeps result.Failed sorted.
func release(result *trigger.Result, index int, opts consume.ReleaseOptions) {
	if at, listed := slices.BinarySearch(result.Failed, index); !listed {
		result.Failed = slices.Insert(result.Failed, at, index)
	}
	result.Releases = append(result.Releases, trigger.MessageRelease{Index: index, ReleaseOptions: opts})
}

func parseRelease(en entry) (opts consume.ReleaseOptions, _ error) {
	if en.err != nil {
		return opts, en.err
	}
	var in wire.TriggerRelease
	switch err := decodeEntry(en.json, &in); {
	case err != nil:
		return opts, errReleaseFields
	case in.Delay == nil:
	case in.DeadLetter:
		return opts, errReleaseCombination
	case *in.Delay < 0 || *in.Delay > queue.MaxReleaseDelay.Seconds():
		return opts, errReleaseDelay
	default:
		opts.Delay, opts.HasDelay = time.Duration(*in.Delay*float64(time.Second)), true
	}
	opts.Reason, opts.StackTrace = in.Reason, in.StackTrace
	opts.DeadLetter = in.DeadLetter
	opts.Uncounted = in.CountDelivery != nil && !*in.CountDelivery
	return opts, nil
}

// addProgress adds the value of spillwayProgress to a result. A malformed entry fails its message, unless that has failed already.
func (e event) addProgress(result *trigger.Result, list json.RawMessage) {
	for _, en := range e.entriesOf("spillwayProgress", list) {
		switch value, err := parseProgress(en); {
		case err == nil:
			result.Progress = append(result.Progress, trigger.MessageProgress{Index: en.index, Value: value})
		case !slices.Contains(result.Failed, en.index):
			release(result, en.index, consume.ReleaseOptions{Reason: err.Error()})
		}
	}
}

func parseProgress(en entry) ([]byte, error) {
	if en.err != nil {
		return nil, en.err
	}
	var in wire.TriggerProgress
	if decodeEntry(en.json, &in) != nil {
		return nil, errProgressFields
	}
	value, err := consume.ParseProgress("value", in.Value)
	if err != nil {
		return nil, errProgressValue
	}
	return value, nil
}

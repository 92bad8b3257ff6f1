package target

import (
	"io"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/trigger"
)

func TestReleasesAndProgressInAResponse(t *testing.T) {
	type options = consume.ReleaseOptions
	release := func(fields string) string {
		return `{"batchItemFailures":[{"itemIdentifier":"ID1"}],"spillwayReleases":[{"itemIdentifier":"ID1"` + fields + `}]}`
	}
	progress := func(fields string) string { return `{"spillwayProgress":[{"itemIdentifier":"ID1"` + fields + `}]}` }
	released := func(o options) trigger.Result {
		return trigger.Result{Failed: []int{1}, Releases: []trigger.MessageRelease{{Index: 1, ReleaseOptions: o}}}
	}
	malformed := func(err error) trigger.Result { return released(options{Reason: err.Error()}) }
	reported := func(value string) trigger.Result {
		return trigger.Result{Progress: []trigger.MessageProgress{{Index: 1, Value: []byte(value)}}}
	}
	unmatched := options{Reason: "an itemIdentifier in spillwayReleases is missing, or is not a messageId of the event"}
	for name, c := range map[string]struct {
		response string
		want     trigger.Result
	}{
		"null lists":    {`{"spillwayReleases":null,"spillwayProgress":null}`, trigger.Result{}},
		"a failure":     {release(`,"reason":"r","stackTrace":"s","countDelivery":true`), released(options{Reason: "r", StackTrace: "s"})},
		"a delay":       {release(`,"delay":1.5`), released(options{Delay: 1500 * time.Millisecond, HasDelay: true})},
		"no delay":      {release(`,"delay":0,"countDelivery":false`), released(options{HasDelay: true, Uncounted: true})},
		"a dead letter": {release(`,"deadLetter":true`), released(options{DeadLetter: true})},
		"a release that is not listed as failed": {
			`{"spillwayReleases":[{"itemIdentifier":"ID1","reason":"batchItemFailures"}]}`, released(options{Reason: "batchItemFailures"}),
		},
		"a misspelled field":    {release(`,"dead_letter":true`), malformed(errReleaseFields)},
		"a negative delay":      {release(`,"delay":-1`), malformed(errReleaseDelay)},
		"a huge delay":          {release(`,"delay":1e30`), malformed(errReleaseDelay)},
		"a delayed dead letter": {release(`,"delay":1,"deadLetter":true`), malformed(errReleaseCombination)},
		"two releases": {
			release(`},{"itemIdentifier":"ID1"`), released(options{Reason: "spillwayReleases has more than one entry for the message"}),
		},
		"an unknown ID": {release(`},{"itemIdentifier":"other"`), trigger.Result{
			Failed: []int{0, 1}, Releases: []trigger.MessageRelease{{ReleaseOptions: unmatched}, {Index: 1}},
		}},
		"progress":               {progress(`,"value":{"a": "batchItemFailures"}`), reported(`{"a":"batchItemFailures"}`)},
		"null progress":          {progress(`,"value":null`), malformed(errProgressValue)},
		"too much progress":      {progress(`,"value":"` + strings.Repeat("x", 1024) + `"`), malformed(errProgressValue)},
		"misspelled progress":    {progress(`,"values":1`), malformed(errProgressFields)},
		"a log before the lists": {"a log line\n" + progress(`,"value":1`), trigger.Result{Err: errEntriesUnparsed}},
		"bad progress of a dead letter": {
			`{"spillwayReleases":[{"itemIdentifier":"ID1","deadLetter":true}],"spillwayProgress":[{"itemIdentifier":"ID1"}]}`,
			released(options{DeadLetter: true}),
		},
	} {
		t.Run(name, func(t *testing.T) {
			post := startWebhook(t, func(w http.ResponseWriter, _ *http.Request) {
				_, _ = io.WriteString(w, strings.ReplaceAll(c.response, `"ID`, `"`+segment+"-"))
			})
			if got := post("", batchOf("0", "1")); !reflect.DeepEqual(got, c.want) { //nolint:govet // the errors must be equal, not identical
				t.Errorf("got  %+v\nwant %+v", got, c.want)
			}
		})
	}
}

func TestReleasesOfALaterEventKeepTheirMessages(t *testing.T) {
	respond := func(e event) trigger.Result {
		entry := `{"itemIdentifier":"` + e.ids[0] + `"`
		return e.parseResponse([]byte(`{"spillwayReleases":[` + entry + `}],"spillwayProgress":[` + entry + `,"value":1}]}`))
	}
	b := batchOf(strings.Repeat("x", 4<<20), strings.Repeat("y", 4<<20))
	if got := new(Options).deliver(&b, respond); len(got.Releases) != 2 || got.Releases[1].Index != 1 || got.Progress[1].Index != 1 {
		t.Errorf("got %+v, want a release and progress for each message", got)
	}
	b.Ordered = true
	if got := new(Options).deliver(&b, respond); got.Unsent != 1 {
		t.Errorf("got %+v, want no call after a release in an ordered batch", got)
	}
	job := batchOf("x")
	job.JobTimeout = time.Hour
	if got := new(Options).deliver(&job, respond); !reflect.DeepEqual(got, trigger.Result{}) { //nolint:govet // the errors must be equal, not identical
		t.Errorf("got %+v from the response that accepts a job, want nothing", got)
	}
}

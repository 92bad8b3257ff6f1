package target

import (
	"context"
	"errors"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestResultsInAResponse(t *testing.T) {
	type results = []trigger.MessageResult
	const first = `{"itemIdentifier":"ID0","body":"a"}`
	stored := trigger.MessageResult{Body: []byte("a")}
	second := func(fields string) string {
		return `{"spillwayResults":[` + first + `,{"itemIdentifier":"ID1"` + fields + `}]}`
	}
	notAList := errors.New(`spillwayResults is not a list of {"itemIdentifier": messageId, ...}`)
	repeated := errors.New("spillwayResults has more than one entry for the message")
	unmatched := errors.New("an itemIdentifier in spillwayResults is missing, or is not a messageId of the event")
	secondFailsWith := func(err error) trigger.Result { return trigger.Result{Results: results{stored, {Index: 1, Err: err}}} }
	for response, want := range map[string]trigger.Result{
		`{"body":"a","result":"b","source":"spillway-results"}`: {},
		`{"spillwayResults":null}`:                              {},
		`{"spillwayResults":[{"itemIdentifier":"ID1","bodyBase64":"/w==","headers":{"h":"v"}},` + first + `]}`: {
			Results: results{stored, {Index: 1, Body: []byte{0xff}, Headers: map[string]string{"h": "v"}}},
		},
		`{"batchItemFailures":[{"itemIdentifier":"ID1"}],"spillwayResults":[` + first + `]}`: {Failed: []int{1}, Results: results{stored}},

		second(``):                            {Results: results{stored, {Index: 1}}},
		second(`,"object":"uploads/a/b"`):     {Results: results{stored, {Index: 1, Object: "uploads/a/b"}}},
		second(`,"body":"batchItemFailures"`): {Results: results{stored, {Index: 1, Body: []byte("batchItemFailures")}}},
		second(`,"body":{"a":1}`):             secondFailsWith(errResultFields),
		second(`,"body_base64":"YQ=="`):       secondFailsWith(errResultFields),
		second(`,"bodyBase64":"!"`):           secondFailsWith(errResultBase64),
		second(`,"body":"","object":"a"`):     secondFailsWith(errResultBodies),
		second(`,"object":""`):                secondFailsWith(errResultObject),
		second(`,"headers":{"":"v"}`):         secondFailsWith(errResultHeaders),
		second(`},{"itemIdentifier":"ID1"`):   secondFailsWith(repeated),

		`{"spillwayResults":[` + first + `,{"itemIdentifier":"other"}]}`: secondFailsWith(unmatched),
		`{"spillwayResults":` + first + `}`:                              {Results: results{{Err: notAList}, {Index: 1, Err: notAList}}},
		"a log line\n" + second(``):                                      {Err: errEntriesUnparsed},
	} {
		post := startWebhook(t, func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, strings.ReplaceAll(response, `"ID`, `"`+segment+"-"))
		})
		got := post("", batchOf("0", "1"))
		for i := range got.Results {
			if r := &got.Results[i]; r.Err != nil {
				*r = trigger.MessageResult{Index: r.Index, Err: r.Err}
			}
		}
		if !reflect.DeepEqual(got, want) { //nolint:govet // the errors must be equal, not identical
			t.Errorf("%s:\ngot  %+v\nwant %+v", response, got, want)
		}
	}
}

func TestResultsOfALaterEventKeepTheirMessages(t *testing.T) {
	b := batchOf(strings.Repeat("x", 4<<20), strings.Repeat("y", 4<<20))
	respond := func(e event) trigger.Result {
		return e.parseResponse([]byte(`{"spillwayResults":[{"itemIdentifier":"` + e.ids[0] + `"}]}`))
	}
	if got := new(Options).deliver(&b, respond).Results; len(got) != 2 || got[1].Index != 1 {
		t.Errorf("got %+v, want a result for each message", got)
	}
	job := batchOf("x")
	job.JobTimeout = time.Hour
	if got := new(Options).deliver(&job, respond).Results; got != nil {
		t.Errorf("got %+v from the response that accepts a job, want none", got)
	}
}

func TestOutputOfACommandIsAResultOnlyIfItSucceeds(t *testing.T) {
	for _, exit := range []error{nil, errors.New("exit status 1")} {
		targets := New(Options{Commands: map[string]Command{"copy": func(_ context.Context, _ *trigger.Batch, in io.Reader, out io.Writer) error {
			_, err := io.Copy(out, in)
			return errors.Join(err, exit)
		}}})
		got := deliverTo(t, targets, trigger.Config{Command: "copy", BatchSize: 1, Result: true}, batchOf("body"))
		var output []byte
		for _, r := range got.Results {
			output, _ = io.ReadAll(r.Output.Content())
		}
		if !errors.Is(got.Err, exit) || (string(output) == "body") != (exit == nil) {
			t.Errorf("after %v: got %q, %v", exit, output, got.Err)
		}
	}
}

func FuzzParseResponse(f *testing.F) {
	f.Add(secondFails)
	f.Add(`{"spillwayResults":[{"itemIdentifier":"a","body":"x"},{"itemIdentifier":"a","bodyBase64":"eA=="},{"itemIdentifier":"b","object":"c"}]}`)
	f.Add(`{"spillwayReleases":[{"itemIdentifier":"b","delay":1e30},{"itemIdentifier":"a","deadLetter":true}],"spillwayProgress":[{"itemIdentifier":"a"}]}`)
	f.Fuzz(func(t *testing.T, response string) {
		e, previous := event{ids: []string{"a", "b", "a"}}, -1
		got := e.parseResponse([]byte(response))
		for _, r := range got.Releases {
			if !slices.Contains(got.Failed, r.Index) || r.Delay < 0 || r.Delay > queue.MaxReleaseDelay {
				t.Fatalf("got the release %+v with the failures %v", r, got.Failed)
			}
		}
		for _, r := range got.Results {
			if r.Index <= previous || r.Index >= len(e.ids) {
				t.Fatalf("got a result for message %d after one for %d", r.Index, previous)
			}
			previous = r.Index
		}
	})
}

package api

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/doctable"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

var update = flag.Bool("update", false, "write the table of docs/reference/limits.md")

// limit is a row of the table.
type limit struct {
	name string
	// value is the limit in the API's unit: bytes, seconds or entries.
	value float64
	// shown is value formatted with its unit.
	shown string
	// over is a request that exceeds the limit by as little as possible. effect describes a limit that causes no error.
	over   limitRequest
	effect string
	// advice tells users what to do about the limit.
	advice string
}

type limitRequest struct {
	method, path, body string
	headers            []string
}

const (
	topicsPath   = "/v1/topics/"
	ordersPath   = topicsPath + "orders"
	messagesPath = ordersPath + "/messages"
	billingPath  = ordersPath + "/subscriptions/billing"
)

func post(path, format string, args ...any) limitRequest {
	return limitRequest{method: http.MethodPost, path: path, body: fmt.Sprintf(format, args...)}
}

func put(path, format string, args ...any) limitRequest {
	return limitRequest{method: http.MethodPut, path: path, body: fmt.Sprintf(format, args...)}
}

// oneMessage returns a produce request for a single message with the given fields.
func oneMessage(format string, args ...any) limitRequest {
	return post(messagesPath, `{"messages":[{`+format+`}]}`, args...)
}

// entries returns n copies of entry, separated by commas.
func entries(n int, entry string) string {
	return strings.TrimSuffix(strings.Repeat(entry+",", n), ",")
}

func letters(n int) string { return strings.Repeat("x", n) }

// TestLimitsTable exceeds each limit, and compares docs/reference/limits.md with the server's errors.
func TestLimitsTable(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := testsys.New(teststore.New(t, teststore.Options{RealTime: true}), system.Deps{Profile: testsys.Profile(t)})
		handler := rest.New(s.Process.System, rest.Deps{})
		// Set up a topic with the maximum number of subscriptions, one of which has the maximum number of messages in
		// flight.
		setup := []limitRequest{put(ordersPath, `{"delays":"allowed"}`), put(billingPath, `{}`)}
		for i := 1; i < queue.MaxSubscriptions; i++ {
			setup = append(setup, put(fmt.Sprintf("%s/subscriptions/s%d", ordersPath, i), `{"start":"latest"}`))
		}
		for range queue.DefaultMaxInFlight / queue.MaxBatchRecords {
			setup = append(setup, post(messagesPath, `{"messages":[%s]}`, entries(queue.MaxBatchRecords, "{}")),
				post(billingPath+"/claims", `{"max_messages":%d}`, queue.MaxClaimMessages))
		}
		setup = append(setup, post(messagesPath, `{"messages":[{}]}`))
		for _, r := range append(setup, linksAndForks()...) {
			if got, _ := sendLimitRequest(t, handler, r); got != nil {
				t.Fatalf("%s %s: %+v", r.method, r.path, got)
			}
		}
		rows := [][]string{{"what", "limit", "error", "what to do"}}
		for _, l := range slices.Concat(messageLimits(), otherLimits(), jobLimits(), diagnosisLimits(), streamLimits()) {
			got, status := sendLimitRequest(t, handler, l.over)
			if got == nil {
				t.Errorf("%s: exceeding the limit caused no error", l.name)
				continue
			}
			if got.Details == nil || got.Details.Limit != l.value {
				t.Errorf("%s: got error %q with details %+v, want the limit %s", l.name, got.Message, got.Details, queue.Plain(l.value))
			}
			where := fmt.Sprint(status)
			if status == http.StatusOK {
				where = "per entry"
			}
			rows = append(rows, []string{l.name, l.shown, fmt.Sprintf("%#q (%s)", got.Code, where), l.advice})
		}
		for _, l := range expiryLimits() {
			rows = append(rows, []string{l.name, l.shown, l.effect, l.advice})
		}
		doctable.Check(t, "../../../docs/reference/limits.md", "limits", doctable.Render(rows), *update)
	})
}

// sendLimitRequest makes a request and returns its error, or that of its first failed entry, and the HTTP status.
func sendLimitRequest(t *testing.T, handler http.Handler, r limitRequest) (*wire.Error, int) {
	t.Helper()
	w, in := httptest.NewRecorder(), httptest.NewRequest(r.method, r.path, strings.NewReader(r.body))
	in.Header.Set("Content-Type", wire.MediaTypeJSON)
	for i := 0; i+1 < len(r.headers); i += 2 {
		in.Header.Set(r.headers[i], r.headers[i+1])
	}
	handler.ServeHTTP(w, in)
	var response struct {
		Error            *wire.Error
		Results, Uploads []struct{ Error *wire.Error }
	}
	if err := json.NewDecoder(bytes.NewReader(w.Body.Bytes())).Decode(&response); err != nil {
		t.Fatalf("%s %s: %d, %v", r.method, r.path, w.Code, err)
	}
	for _, entry := range append(response.Results, response.Uploads...) {
		if response.Error == nil {
			response.Error = entry.Error
		}
	}
	return response.Error, w.Code
}

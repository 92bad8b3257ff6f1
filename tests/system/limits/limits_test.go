package limits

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
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/doctable"
)

var update = flag.Bool("update", false, "write the table of docs/reference/limits.md")

// limit is a row of the table.
type limit struct {
	name string
	// most is the number in the unit of the call: bytes, seconds or entries.
	most float64
	// shown is most with its unit.
	shown string
	// over is a call that exceeds the limit by as little as possible; effect is what happens where there is no error.
	over   request
	effect string
	// advice is what to do about it.
	advice string
}

type request struct {
	method, path, body string
	headers            []string
}

const (
	topics   = "/v1/topics/"
	orders   = topics + "orders"
	messages = orders + "/messages"
	billing  = orders + "/subscriptions/billing"
)

func post(path, format string, args ...any) request {
	return request{method: http.MethodPost, path: path, body: fmt.Sprintf(format, args...)}
}

func put(path, format string, args ...any) request {
	return request{method: http.MethodPut, path: path, body: fmt.Sprintf(format, args...)}
}

// one is a produce call of a message with one field.
func one(format string, args ...any) request {
	return post(messages, `{"messages":[{`+format+`}]}`, args...)
}

// entries is a list of n equal entries.
func entries(n int, entry string) string {
	return strings.TrimSuffix(strings.Repeat(entry+",", n), ",")
}

func letters(n int) string { return strings.Repeat("x", n) }

// TestTable exceeds each limit and holds docs/reference/limits.md to what the server says.
func TestTable(t *testing.T) {
	system := system.New(system.Deps{
		Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{}), Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{1}),
	})
	handler := rest.New(system, rest.Deps{})
	// A topic with as many subscriptions as it may have, and a subscription with as many messages in flight.
	before := []request{put(orders, `{"delays":"allowed"}`), put(billing, `{}`)}
	for i := 1; i < queue.MaxSubscriptions; i++ {
		before = append(before, put(fmt.Sprintf("%s/subscriptions/s%d", orders, i), `{"start":"latest"}`))
	}
	for range queue.DefaultMaxInFlight / queue.MaxBatchRecords {
		before = append(before, post(messages, `{"messages":[%s]}`, entries(queue.MaxBatchRecords, "{}")),
			post(billing+"/claims", `{"max_messages":%d}`, queue.MaxClaimMessages))
	}
	before = append(before, post(messages, `{"messages":[{}]}`))
	for _, r := range append(before, relatives()...) {
		if got := call(t, handler, r); got != nil {
			t.Fatalf("%+v", got)
		}
	}
	rows := [][]string{{"what", "limit", "error", "what to do"}}
	for _, l := range slices.Concat(ofMessages(), ofTheRest(), ofStreams()) {
		got := call(t, handler, l.over)
		if got == nil {
			t.Errorf("%s: no error", l.name)
			continue
		}
		if got.Details == nil || got.Details.Limit != l.most {
			t.Errorf("%s: the error is %q with %+v, and the limit %s", l.name, got.Message, got.Details, queue.Plain(l.most))
		}
		rows = append(rows, []string{l.name, l.shown, "`" + string(got.Code) + "` (" + fmt.Sprint(got.Code.Status()) + ")", l.advice})
	}
	for _, l := range ofMemory() {
		rows = append(rows, []string{l.name, l.shown, l.effect, l.advice})
	}
	doctable.Hold(t, "../../../docs/reference/limits.md", "limits", doctable.Render(rows), *update)
}

// call gives the error of a call, or of its first entry that has one.
func call(t *testing.T, handler http.Handler, r request) *wire.Error {
	t.Helper()
	w, in := httptest.NewRecorder(), httptest.NewRequest(r.method, r.path, strings.NewReader(r.body))
	in.Header.Set("Content-Type", wire.MediaTypeJSON)
	for i := 0; i+1 < len(r.headers); i += 2 {
		in.Header.Set(r.headers[i], r.headers[i+1])
	}
	handler.ServeHTTP(w, in)
	var answer struct {
		Error            *wire.Error
		Results, Uploads []struct{ Error *wire.Error }
	}
	if err := json.NewDecoder(bytes.NewReader(w.Body.Bytes())).Decode(&answer); err != nil {
		t.Fatalf("%s %s: %d, %v", r.method, r.path, w.Code, err)
	}
	for _, entry := range append(answer.Results, answer.Uploads...) {
		if answer.Error == nil {
			answer.Error = entry.Error
		}
	}
	return answer.Error
}

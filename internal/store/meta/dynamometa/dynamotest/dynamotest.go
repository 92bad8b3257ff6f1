// Package dynamotest is a DynamoDB for tests, in process: minidyn, made to do as the real one does where it does
// not.
//
// Invariants: what a transaction refused left no trace; a token is carried out once.
//
// Non-goals: signatures, rights, limits of size and throughput, streams. Nothing shipped imports it.
package dynamotest

import (
	"bytes"
	"context"
	"encoding/json"
	"hash/crc32"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"github.com/truora/minidyn/server"
)

// Server is a DynamoDB with no tables at first, an http.Handler that is safe for concurrent use. What it adds to minidyn:
//
//   - An empty list or map has its type in an answer; minidyn sends none, and forgets it altogether
//     when it rolls a transaction back (mend).
//   - A function of an attribute that is not there makes a condition false; minidyn, which does not
//     stop at the first part that does not hold, calls the expression wrong.
//   - An update that only removes an attribute of the top level does so; minidyn keeps it.
//   - A transaction sent again under its token is done once.
//   - A read that does not ask for consistency is refused: DynamoDB might answer it with an old state, which would show as a
//     wrong result only now and then.
type Server struct {
	inner *server.Server

	mu     sync.Mutex // guards what is below, and makes mending one step with what it mends
	tokens map[string]bool
}

var (
	emptyList = regexp.MustCompile(`"t":\{("NULL":true)?\}`)
	emptyMap  = regexp.MustCompile(`"(p|pf|c|d|r)":\{("NULL":true)?\}`)
	noOperand = regexp.MustCompile(`(contains is not supported for path=NULL|type not supported: size NULL)`)
)

// New makes one.
func New() *Server {
	return &Server{inner: server.NewServer(), tokens: make(map[string]bool)}
}

// ServeHTTP implements http.Handler.
func (f *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	f.mu.Lock()
	status, answer := f.do(r.Context(), strings.TrimPrefix(r.Header.Get("X-Amz-Target"), "DynamoDB_20120810."), body)
	f.mu.Unlock()
	w.Header().Set("Content-Type", "application/x-amz-json-1.0")
	w.Header().Set("X-Amz-Crc32", strconv.FormatUint(uint64(crc32.ChecksumIEEE(answer)), 10))
	w.WriteHeader(status)
	_, _ = w.Write(answer) // #nosec G705 -- to a test's own client
}

// reading is what of a read's request says that it must be consistent.
type reading struct {
	ConsistentRead bool
	RequestItems   map[string]reading
}

// mayBeStale reports whether a request is a read that DynamoDB may answer with an old state. Scans are the tests' own.
func mayBeStale(op string, body []byte) bool {
	var in reading
	switch op {
	case "GetItem", "Query":
		in.RequestItems = map[string]reading{"": {}}
	case "BatchGetItem":
	default:
		return false
	}
	if err := json.Unmarshal(body, &in); err != nil {
		return true
	}
	for _, of := range in.RequestItems {
		if !of.ConsistentRead && !in.ConsistentRead {
			return true
		}
	}
	return false
}

func (f *Server) do(ctx context.Context, op string, body []byte) (int, []byte) {
	// Of an object's records the compactor asks long after they were written.
	if mayBeStale(op, body) && !bytes.Contains(body, []byte(`"S":"o/`)) {
		return http.StatusBadRequest, []byte(`{"__type":"ValidationException","message":"a read without ConsistentRead"}`)
	}
	var in struct {
		ClientRequestToken string
		TransactItems      []map[string]struct{ TableName string }
	}
	if op == "TransactWriteItems" {
		if err := json.Unmarshal(body, &in); err != nil {
			return http.StatusBadRequest, nil
		}
		if f.tokens[in.ClientRequestToken] {
			return http.StatusOK, []byte("{}")
		}
	}
	status, answer := f.call(ctx, op, body)
	switch {
	case op == "TransactWriteItems" && status == http.StatusOK:
		f.tokens[in.ClientRequestToken] = true
	case op == "TransactWriteItems":
		for _, item := range in.TransactItems[0] {
			f.mend(ctx, item.TableName)
		}
	case op == "UpdateItem" && status == http.StatusOK && bytes.Contains(body, []byte(`"REMOVE `)):
		answer = f.remove(ctx, body, answer)
	case status == http.StatusBadRequest && noOperand.Match(answer):
		answer = []byte(`{"__type":"ConditionalCheckFailedException","message":"The conditional request failed"}`)
	}
	return status, answer
}

func (f *Server) call(ctx context.Context, op string, body []byte) (int, []byte) {
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", bytes.NewReader(body))
	r.Header.Set("X-Amz-Target", "DynamoDB_20120810."+op)
	rec := httptest.NewRecorder()
	f.inner.ServeHTTP(rec, r)
	return rec.Code, typed(rec.Body.Bytes())
}

func typed(answer []byte) []byte {
	answer = emptyList.ReplaceAll(answer, []byte(`"t":{"L":[]}`))
	return emptyMap.ReplaceAll(answer, []byte(`"$1":{"M":{}}`))
}

// mend gives the empty lists and maps of a table back what they lost.
func (f *Server) mend(ctx context.Context, table string) {
	_, answer := f.call(ctx, "Scan", []byte(`{"TableName":"`+table+`"}`))
	var out struct{ Items []json.RawMessage }
	if err := json.Unmarshal(answer, &out); err != nil {
		panic(err)
	}
	for _, item := range out.Items {
		if bytes.Contains(item, []byte(`{"L":[]}`)) || bytes.Contains(item, []byte(`{"M":{}}`)) {
			f.call(ctx, "PutItem", []byte(`{"TableName":"`+table+`","Item":`+string(item)+`}`))
		}
	}
}

// remove completes an update that removes one attribute of the top level and answers with the new item.
func (f *Server) remove(ctx context.Context, body, answer []byte) []byte {
	var in struct {
		TableName, UpdateExpression, ReturnValues string
		ExpressionAttributeNames                  map[string]string
	}
	var out struct{ Attributes map[string]json.RawMessage }
	if json.Unmarshal(body, &in) != nil || json.Unmarshal(answer, &out) != nil {
		return answer
	}
	name, top := in.ExpressionAttributeNames[strings.TrimPrefix(in.UpdateExpression, "REMOVE ")]
	if !top || in.ReturnValues != "ALL_NEW" {
		return answer
	}
	delete(out.Attributes, name)
	item, _ := json.Marshal(out.Attributes) // it was JSON before
	f.call(ctx, "PutItem", []byte(`{"TableName":"`+in.TableName+`","Item":`+string(item)+`}`))
	return []byte(`{"Attributes":` + string(item) + `}`)
}

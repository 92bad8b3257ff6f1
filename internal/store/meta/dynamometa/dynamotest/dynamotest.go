// Package dynamotest provides an in-process DynamoDB for tests. It is minidyn, corrected where that differs from the
// real service.
//
// A canceled transaction leaves no trace, and a transaction is executed once per token. The server does not implement
// signatures, permissions, size and throughput limits, or streams. No shipped code imports it.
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

// Server is a DynamoDB that starts without tables. It is an http.Handler and safe for concurrent use. It corrects
// minidyn as follows:
//
//   - An empty list or map keeps its type in responses. minidyn omits the type, and loses it altogether when it rolls
//     back a transaction (restoreEmptyTypes).
//   - A function of a missing attribute makes a condition false. minidyn does not short-circuit, and rejects the
//     expression.
//   - An update that removes a top-level attribute does remove it. minidyn keeps it.
//   - A transaction that is resent with the same token is executed once.
//   - A read without ConsistentRead is rejected. DynamoDB might return stale data for it, which would cause only
//     occasional wrong results.
type Server struct {
	inner *server.Server

	mu     sync.Mutex // guards the maps, and makes a request and its correction atomic
	tokens map[string]bool
	tables map[string]table
}

var (
	emptyList = regexp.MustCompile(`"t":\{("NULL":true)?\}`)
	emptyMap  = regexp.MustCompile(`"(p|pf|c|d|r)":\{("NULL":true)?\}`)
	noOperand = regexp.MustCompile(`(contains is not supported for path=NULL|type not supported: size NULL)`)
)

// New returns an empty server.
func New() *Server {
	return &Server{inner: server.NewServer(), tokens: make(map[string]bool), tables: make(map[string]table)}
}

// ServeHTTP implements http.Handler.
func (f *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	f.mu.Lock()
	status, response := f.do(r.Context(), strings.TrimPrefix(r.Header.Get("X-Amz-Target"), "DynamoDB_20120810."), body)
	f.mu.Unlock()
	w.Header().Set("Content-Type", "application/x-amz-json-1.0")
	w.Header().Set("X-Amz-Crc32", strconv.FormatUint(uint64(crc32.ChecksumIEEE(response)), 10))
	w.WriteHeader(status)
	_, _ = w.Write(response) // #nosec G705 -- the client is the test itself
}

// readRequest has the fields of a read request that select consistency.
type readRequest struct {
	ConsistentRead bool
	RequestItems   map[string]readRequest
}

// mayBeStale reports whether a request is a read for which DynamoDB may return stale data. Scans are exempt, because
// tests make their own.
func mayBeStale(op string, body []byte) bool {
	var in readRequest
	switch op {
	case "GetItem", "Query":
		in.RequestItems = map[string]readRequest{"": {}}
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
	// Two eventually consistent reads are allowed. The compactor reads an object's records long after they were written.
	// If the leader's query misses a new occurrence of a schedule, its next run finds it.
	if mayBeStale(op, body) && !bytes.Contains(body, []byte(`"S":"o/`)) && !bytes.Contains(body, []byte(`"S":"occurrences"`)) {
		return http.StatusBadRequest, []byte(`{"__type":"ValidationException","message":"a read without ConsistentRead"}`)
	}
	if op == "Query" {
		return f.query(ctx, body)
	}
	var in struct {
		ClientRequestToken string
		TransactItems      []map[string]update
	}
	if op == "TransactWriteItems" {
		if err := json.Unmarshal(body, &in); err != nil {
			return http.StatusBadRequest, nil
		}
		if f.tokens[in.ClientRequestToken] {
			return http.StatusOK, []byte("{}")
		}
	}
	status, response := call(ctx, f.inner, op, body)
	if status == http.StatusOK {
		f.trackWrite(op, body)
	}
	switch {
	case op == "TransactWriteItems" && status == http.StatusOK:
		f.tokens[in.ClientRequestToken] = true
		for _, item := range in.TransactItems {
			f.remove(ctx, item["Update"])
		}
	case op == "TransactWriteItems":
		for _, item := range in.TransactItems[0] {
			f.restoreEmptyTypes(ctx, item.TableName)
		}
	case op == "UpdateItem" && status == http.StatusOK && bytes.Contains(body, []byte("REMOVE ")):
		u := mustDecode[update](body)
		item := f.remove(ctx, u)
		if item != nil && u.ReturnValues == "ALL_NEW" {
			response = []byte(`{"Attributes":` + string(item) + `}`)
		}
	case status == http.StatusBadRequest && noOperand.Match(response):
		response = []byte(`{"__type":"ConditionalCheckFailedException","message":"The conditional request failed"}`)
	}
	return status, response
}

func call(ctx context.Context, db *server.Server, op string, body []byte) (int, []byte) {
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", bytes.NewReader(body))
	r.Header.Set("X-Amz-Target", "DynamoDB_20120810."+op)
	rec := httptest.NewRecorder()
	db.ServeHTTP(rec, r)
	return rec.Code, typed(rec.Body.Bytes())
}

func typed(response []byte) []byte {
	if !bytes.Contains(response, []byte(`{}`)) && !bytes.Contains(response, []byte(`"NULL"`)) {
		return response // the patterns are slow, and cannot match
	}
	response = emptyList.ReplaceAll(response, []byte(`"t":{"L":[]}`))
	return emptyMap.ReplaceAll(response, []byte(`"$1":{"M":{}}`))
}

// restoreEmptyTypes rewrites the items of a table whose empty lists and maps have lost their type.
func (f *Server) restoreEmptyTypes(ctx context.Context, table string) {
	_, response := call(ctx, f.inner, "Scan", []byte(`{"TableName":"`+table+`"}`))
	for _, item := range mustDecode[struct{ Items []json.RawMessage }](response).Items {
		if bytes.Contains(item, []byte(`{"L":[]}`)) || bytes.Contains(item, []byte(`{"M":{}}`)) {
			call(ctx, f.inner, "PutItem", []byte(`{"TableName":"`+table+`","Item":`+string(item)+`}`))
		}
	}
}

// update has the fields of an UpdateItem, or of an update in a transaction, that remove needs.
type update struct {
	TableName, UpdateExpression, ReturnValues string
	Key                                       json.RawMessage
	ExpressionAttributeNames                  map[string]string
}

// remove completes an update by removing the top-level attributes that it names. It returns the item, or nil if that has not changed.
func (f *Server) remove(ctx context.Context, u update) []byte {
	_, paths, _ := strings.Cut(u.UpdateExpression, "REMOVE ")
	paths, _, _ = strings.Cut(paths, " ADD ")
	var names []string
	for path := range strings.SplitSeq(paths, ", ") {
		if name, top := u.ExpressionAttributeNames[path]; top {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	_, response := call(ctx, f.inner, "GetItem", []byte(`{"TableName":"`+u.TableName+`","Key":`+string(u.Key)+`}`))
	attributes := mustDecode[struct{ Item map[string]json.RawMessage }](response).Item
	before := len(attributes)
	for _, name := range names {
		delete(attributes, name)
	}
	if len(attributes) == before {
		return nil
	}
	item, _ := json.Marshal(attributes) // it was decoded from JSON
	call(ctx, f.inner, "PutItem", []byte(`{"TableName":"`+u.TableName+`","Item":`+string(item)+`}`))
	return item
}

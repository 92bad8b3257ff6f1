package compat

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// node is the program over a data folder, with a clock of its own. Its records are in the folder's meta.db, or in a table.
type node struct {
	http.Handler
	system  *system.System
	records meta.Store
	clock   atomic.Int64
	dir     string
	table   *dynamotest.Server // nil if the records are in the folder
	close   func()
}

const tableName = "spillway"

// open starts the program on what is in dir, and in the table if there is one.
func open(t *testing.T, dir string, table *dynamotest.Server, now time.Time) *node {
	t.Helper()
	n := &node{dir: dir, table: table}
	n.clock.Store(now.UnixNano())
	clock := func() time.Time { return time.Unix(0, n.clock.Load()) }
	files, err := fileblob.Open(filepath.Join(dir, "objects"), clock, fileblob.Options{})
	must(t, err)
	var records meta.Store
	closeRecords := func() error { return nil }
	if table == nil {
		bolt, err := boltmeta.Open(filepath.Join(dir, "meta.db"), boltmeta.Options{Clock: clock, SweepEvery: -1})
		must(t, err)
		records, closeRecords = bolt, bolt.Close
	} else {
		records, closeRecords = openTable(t, table)
	}
	key, err := signedurl.LoadOrCreateKey(filepath.Join(dir, "url.key"), strings.NewReader(strings.Repeat("compat", 9)))
	must(t, err)
	signer := signedurl.NewSigner(key)
	n.records = records
	n.system = system.New(system.Deps{
		Meta: records, Blob: files, Presigner: signer, Clock: clock, PaidRequests: table != nil, Compact: compact.Tuning{TargetBytes: 1 << 10},
		Files: func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
	})
	sqs := sqsapi.Over(n.system, sqsapi.Deps{Authenticate: sqsapi.Anyone})
	n.Handler = rest.New(n.system, rest.Deps{SQS: sqs, Objects: signedurl.Handler(files, signer, clock)})
	n.close = func() {
		n.system.Hub.Close()
		must(t, closeRecords())
		must(t, files.Close())
	}
	return n
}

func openTable(t *testing.T, table *dynamotest.Server) (meta.Store, func() error) {
	t.Helper()
	server := httptest.NewServer(table)
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL": server.URL, "AWS_ENDPOINT_URL_DYNAMODB": server.URL, "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false", "AWS_PROFILE": "",
		"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test",
		"AWS_EC2_METADATA_DISABLED": "true", "AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	} {
		t.Setenv(name, value)
	}
	stores, err := cloud.Open(t.Context(), cloud.Config{Table: tableName, Bucket: "none", Region: "us-east-1"})
	must(t, err)
	return stores.Meta, func() error { server.Close(); return nil }
}

func newTable(t *testing.T) *dynamotest.Server {
	t.Helper()
	table := dynamotest.New()
	command(t, table, "CreateTable", dynamometa.TableInput(tableName))
	return table
}

// command sends the table a command as DynamoDB's clients do.
func command(t *testing.T, table *dynamotest.Server, name string, in any) []byte {
	t.Helper()
	body, err := json.Marshal(in)
	must(t, err)
	r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(string(body)))
	r.Header.Set("X-Amz-Target", "DynamoDB_20120810."+name)
	w := httptest.NewRecorder()
	table.ServeHTTP(w, r)
	if w.Code != http.StatusOK {
		t.Fatalf("%s: %d %s", name, w.Code, w.Body)
	}
	return w.Body.Bytes()
}

func (n *node) sleep(d time.Duration) { n.clock.Add(int64(d)) }

// call is one request to the program, and what it answered.
type call struct {
	// After is how many seconds later than the one before it is made.
	After float64 `json:"after,omitempty"`
	// Do is method and path; or "drain" and a subscription's path, "work", or "sweep".
	Do      string            `json:"do"`
	Headers map[string]string `json:"headers,omitempty"`
	Body    string            `json:"body,omitempty"`
	Binary  []byte            `json:"binary,omitempty"` // in place of Body
	Status  int               `json:"status,omitempty"`
	Answer  any               `json:"answer,omitempty"`
}

// do makes the call and gives it with its answer.
func (n *node) do(t *testing.T, c call) call {
	t.Helper()
	n.sleep(time.Duration(c.After * float64(time.Second)))
	method, path, _ := strings.Cut(c.Do, " ")
	switch method {
	case "work":
		n.work(t)
		return c
	case "redrive":
		must(t, n.system.Redrive.Run(t.Context()))
		return c
	case "sweep":
		_, err := n.system.Compact.Sweep(t.Context())
		must(t, err)
		return c
	case "drain":
		c.Answer = n.drain(t, path)
		return c
	}
	r := httptest.NewRequest(method, path, strings.NewReader(c.Body+string(c.Binary)))
	for name, value := range c.Headers {
		r.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	n.ServeHTTP(w, r)
	answer, err := io.ReadAll(w.Body)
	must(t, err)
	c.Status = w.Code
	if len(answer) > 0 {
		must(t, json.Unmarshal(answer, &c.Answer))
	}
	return c
}

// ok makes a call that must succeed, and reads its answer into out.
func (n *node) ok(t *testing.T, out any, do, body string, headers ...string) {
	t.Helper()
	c := call{Do: do, Body: body, Headers: map[string]string{}}
	for i := 0; i < len(headers); i += 2 {
		c.Headers[headers[i]] = headers[i+1]
	}
	c = n.do(t, c)
	if c.Status >= http.StatusMultipleChoices || strings.Contains(fmt.Sprint(c.Answer), "map[error:") {
		t.Fatalf("%s %s: %d %v", do, body, c.Status, c.Answer)
	}
	if out != nil {
		text, err := json.Marshal(c.Answer)
		must(t, err)
		must(t, json.Unmarshal(text, out))
	}
}

// work does what the program does by itself: it promotes, compacts and scales.
func (n *node) work(t *testing.T) {
	t.Helper()
	ctx := t.Context()
	_, _, err := n.system.Delay.PromoteAll(ctx)
	must(t, err)
	_, err = n.system.Compact.Run(ctx)
	must(t, err)
	_, err = n.system.Scale.Run(ctx)
	must(t, err)
}

// drain claims and acks until nothing is left, and gives the messages by key: in order if the subscription has one.
func (n *node) drain(t *testing.T, subscription string) any {
	t.Helper()
	var status struct{ Config struct{ Ordering string } }
	n.ok(t, &status, "GET "+subscription, "")
	all := map[string]any{}
	for {
		var page struct{ Messages []map[string]any }
		n.ok(t, &page, "POST "+subscription+"/claims", `{"max_messages":100}`)
		if len(page.Messages) == 0 {
			return all
		}
		var receipts []string
		for _, m := range page.Messages {
			receipts = append(receipts, m["receipt"].(string))
			for _, name := range []string{"id", "created_at", "visible_at", "expires_at", "claim_expires_at"} {
				delete(m, name) // what is looked at by its id has them
			}
			key, _ := m["key"].(string)
			same, _ := all[key].([]any)
			all[key] = append(same, m)
			if status.Config.Ordering != wire.OrderingKey {
				slices.SortFunc(all[key].([]any), func(a, b any) int { return strings.Compare(fmt.Sprint(normalize(a)), fmt.Sprint(normalize(b))) })
			}
		}
		body, err := json.Marshal(map[string]any{"receipts": receipts})
		must(t, err)
		n.ok(t, nil, "POST "+subscription+"/ack", string(body))
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

package compat

import (
	"encoding/json"
	"encoding/xml"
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
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/repacktest"
)

// node is an in-process server on a data folder, with a manual clock and no background tasks. It keeps its records in
// the folder's meta.db, or in an emulated DynamoDB table.
type node struct {
	http.Handler
	system  *system.System
	records meta.Store
	objects blob.Store
	clock   atomic.Int64
	tick    atomic.Int64 // how far each read advances the clock
	dir     string
	table   *dynamotest.Server  // nil if the records are in meta.db
	owner   *bucketowner.Stores // likewise
	jobs    jobTarget
	close   func()

	// newAdvisory is added to new records, and lostAdvisory describes a put that did not preserve a record's section.
	newAdvisory  record.Advisory
	lostAdvisory atomic.Pointer[string]
}

const tableName = "spillway"

// openNode starts a node on the data in dir, and in table unless that is nil.
func openNode(t *testing.T, dir string, table *dynamotest.Server, now time.Time) *node {
	t.Helper()
	n := &node{dir: dir, table: table}
	n.clock.Store(now.UnixNano())
	files, err := fileblob.Open(filepath.Join(dir, "objects"), n.now, fileblob.Options{})
	must(t, err)
	var records meta.Store
	closeRecords := func() error { return nil }
	if table == nil {
		bolt, err := boltmeta.Open(filepath.Join(dir, "meta.db"), boltmeta.Options{Clock: n.now, SweepEvery: -1})
		must(t, err)
		records, closeRecords = bolt, bolt.Close
	} else {
		n.owner, closeRecords = openTable(t, table)
		records = n.owner.Meta
	}
	key, err := signedurl.LoadOrCreateKey(filepath.Join(dir, "url.key"), strings.NewReader(strings.Repeat("compat", 9)))
	must(t, err)
	n.serve(records, files, key)
	n.close = func() {
		n.system.Hub.Close()
		must(t, closeRecords())
		must(t, files.Close())
		if put := n.lostAdvisory.Load(); put != nil {
			t.Errorf("%s did not preserve the advisory section", *put)
		}
	}
	return n
}

func (n *node) now() time.Time { return time.Unix(0, n.clock.Add(n.tick.Load())) }

// serve creates the node's system and handler.
func (n *node) serve(records meta.Store, objects blob.Store, key [signedurl.KeyBytes]byte) {
	n.records, n.objects = records, objects
	records = meta.Observe(records, meta.Listener{BeforeWrite: n.checkAdvisory})
	signer := signedurl.NewSigner(key)
	profile := system.Profile{ActivityIndex: true}
	if n.table != nil {
		profile = system.Lambda()
	}
	targets := target.New(target.Options{})
	n.system = system.New(system.Deps{
		Meta: records, Blob: objects, Presigner: signer, Clock: n.now, Profile: profile, Compact: compact.Tuning{TargetBytes: 1 << 10},
		Files: func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
		Triggers: trigger.Hooks{Target: func(c trigger.Config) (trigger.Target, error) {
			if c.Mode == queue.TriggerAsync {
				return &n.jobs, nil
			}
			return targets.Target(c)
		}},
	})
	sqs := snsapi.ForSystem(n.system, sqsapi.Deps{Authenticate: sqsapi.Anyone})
	sqs.NoDispatchers = true
	n.Handler = rest.New(n.system, rest.Deps{SQS: sqs, Objects: signedurl.Handler(objects, signer, n.now)})
}

func openTable(t *testing.T, table *dynamotest.Server) (*bucketowner.Stores, func() error) {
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
	return stores.BucketOwner(), func() error { server.Close(); return nil }
}

func newTable(t *testing.T) *dynamotest.Server {
	t.Helper()
	table := dynamotest.New()
	callDynamoDB(t, table, "CreateTable", dynamometa.TableInput(tableName))
	return table
}

// callDynamoDB sends a request of the DynamoDB API to the emulator, and returns the body of the response.
func callDynamoDB(t *testing.T, table *dynamotest.Server, name string, in any) []byte {
	t.Helper()
	body, err := json.Marshal(in)
	must(t, err)
	r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(string(body)))
	r.Header.Set("X-Amz-Target", "DynamoDB_20120810."+name)
	w := httptest.NewRecorder()
	table.ServeHTTP(w, r)
	if w.Code != http.StatusOK {
		t.Fatalf("%s: got status %d, want 200: %s", name, w.Code, w.Body)
	}
	return w.Body.Bytes()
}

// advance moves the clock forward.
func (n *node) advance(d time.Duration) { n.clock.Add(int64(d)) }

// step is a request or a run of background tasks, together with its response. Its JSON form is a line of a transcript.
type step struct {
	// After is the number of seconds by which the clock advances before the step.
	After float64 `json:"after,omitempty"`
	// Do is an HTTP method and a path, "drain" and the path of a subscription, "dispatch" or "trigger-state" and "topic[/subscription]",
	// "checkpoint" and the ID of an outbox, "gate" or "maintain-gate" and a run of the store, "losses", "activity", "scan-overdue",
	// or the job "work", "redrive" or "sweep".
	Do       string            `json:"do"`
	Headers  map[string]string `json:"headers,omitempty"`
	Body     string            `json:"body,omitempty"`
	Binary   []byte            `json:"binary,omitempty"` // replaces Body if that is not UTF-8
	Status   int               `json:"status,omitempty"`
	Response any               `json:"answer,omitempty"`
}

// do runs a step, and returns it with the status and response filled in.
func (n *node) do(t *testing.T, c step) step {
	t.Helper()
	n.advance(time.Duration(c.After * float64(time.Second)))
	method, path, _ := strings.Cut(c.Do, " ")
	switch method {
	case "work":
		n.runTasks(t)
		return c
	case "redrive":
		must(t, n.system.Redrive.Run(t.Context()))
		return c
	case "sweep":
		must(t, repacktest.RepackAll(t.Context(), n.system.Topics, n.system.Compact))
		_, err := n.system.Compact.Sweep(t.Context())
		must(t, err)
		return c
	case "dispatch":
		n.dispatch(t, path)
		c.Response = n.jobs.takeBodies()
		return c
	case "trigger-state":
		c.Response = n.readTriggerState(t, path)
		return c
	case "checkpoint":
		c.Response = n.readCheckpoint(t, path)
		return c
	case "maintain-gate":
		_, err := n.gate(path, n.now).Maintain(t.Context())
		must(t, err)
		fallthrough
	case "gate":
		c.Response = n.readGate(t, path)
		return c
	case "losses":
		c.Response = n.readLosses(t)
		return c
	case "activity":
		c.Response = n.readActivity(t)
		return c
	case "scan-overdue":
		c.Response = n.isScanOverdue(t)
		return c
	case "drain":
		c.Response = n.drain(t, path)
		return c
	}
	r := httptest.NewRequest(method, path, strings.NewReader(c.Body+string(c.Binary)))
	for name, value := range c.Headers {
		r.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	n.ServeHTTP(w, r)
	body, err := io.ReadAll(w.Body)
	must(t, err)
	c.Status = w.Code
	switch {
	case strings.Contains(w.Header().Get("Content-Type"), "xml"):
		var root xmlElement
		must(t, xml.Unmarshal(body, &root))
		c.Response = root.value()
	case strings.HasSuffix(path, ".pem"):
		c.Response = string(body)
	case len(body) > 0:
		must(t, json.Unmarshal(body, &c.Response))
	}
	return c
}

// mustDo sends a request that must succeed for all its entries, and decodes the response into out unless that is nil.
func (n *node) mustDo(t *testing.T, out any, request, body string, headers ...string) {
	t.Helper()
	c := step{Do: request, Body: body, Headers: map[string]string{}}
	for i := 0; i < len(headers); i += 2 {
		c.Headers[headers[i]] = headers[i+1]
	}
	c = n.do(t, c)
	if c.Status >= http.StatusMultipleChoices || strings.Contains(fmt.Sprint(c.Response), "map[error:") {
		t.Fatalf("%s %s: got status %d and %v, want success", request, body, c.Status, c.Response)
	}
	if out != nil {
		text, err := json.Marshal(c.Response)
		must(t, err)
		must(t, json.Unmarshal(text, out))
	}
}

// runTasks runs the background tasks of a server once: promotion, compaction and scaling.
func (n *node) runTasks(t *testing.T) {
	t.Helper()
	ctx := t.Context()
	_, _, err := delaytest.PromoteAll(ctx, n.system.Delay)
	must(t, err)
	_, err = n.system.Compact.Run(ctx)
	must(t, err)
	_, err = n.system.Scale.Run(ctx)
	must(t, err)
}

// drain claims and acks all messages of a subscription, and returns them grouped by key. A group is in delivery order
// if the subscription guarantees that order, and sorted otherwise.
func (n *node) drain(t *testing.T, subscription string) any {
	t.Helper()
	var status struct{ Config struct{ Ordering string } }
	n.mustDo(t, &status, "GET "+subscription, "")
	byKey := map[string]any{}
	for {
		var page struct{ Messages []map[string]any }
		n.mustDo(t, &page, "POST "+subscription+"/claims", `{"max_messages":100}`)
		if len(page.Messages) == 0 {
			return byKey
		}
		var receipts []string
		for _, m := range page.Messages {
			receipts = append(receipts, m["receipt"].(string))
			for _, name := range []string{"id", "created_at", "visible_at", "expires_at", "claim_expires_at"} {
				delete(m, name) // the steps that read messages by ID cover these
			}
			key, _ := m["key"].(string)
			earlier, _ := byKey[key].([]any)
			byKey[key] = append(earlier, m)
			if status.Config.Ordering != wire.OrderingKey {
				slices.SortFunc(byKey[key].([]any), func(a, b any) int { return strings.Compare(fmt.Sprint(normalize(a)), fmt.Sprint(normalize(b))) })
			}
		}
		body, err := json.Marshal(map[string]any{"receipts": receipts})
		must(t, err)
		n.mustDo(t, nil, "POST "+subscription+"/ack", string(body))
	}
}

// fsck verifies that the stored data is consistent, whichever version wrote it.
func (n *node) fsck(t *testing.T) {
	t.Helper()
	_, err := n.system.Check(t.Context(), n.records.(meta.Scanner), nil, fsck.Options{Data: true}, fsckReporter{t})
	must(t, err)
}

// fsckReporter is a fsck.Sink that fails the test for each finding.
type fsckReporter struct{ *testing.T }

func (f fsckReporter) Found(finding *fsck.Finding) error {
	f.Errorf("fsck: %+v", *finding)
	return nil
}

func (f fsckReporter) Progress(*fsck.Summary) error { return nil }

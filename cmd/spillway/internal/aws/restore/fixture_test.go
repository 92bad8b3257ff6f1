package restore_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/restore"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// process is a function of the stack on one table.
type process struct {
	*system.System
	t      *testing.T
	stores *cloud.Stores
}

func (a *account) open(table string) *process {
	a.t.Helper()
	stores, err := cloud.New(a.config(nil), cloud.Config{Table: table, Bucket: bucket})
	must(a.t, err)
	owner := stores.BucketOwner()
	owner.Clock = a.now
	deps := system.Deps{Meta: stores.Meta, Blob: stores.Blob, Presigner: stores.Blob, Gate: owner.Gate(), Clock: a.now, Profile: system.Lambda()}
	return &process{system.New(deps), a.t, stores}
}

// deploy returns a new deployment, whose table is the chosen one.
func deploy(t *testing.T) (*account, *process) {
	t.Helper()
	a := newAccount(t)
	p := a.open(oldTable)
	must(t, p.stores.BucketOwner().Claim(t.Context()))
	must(t, p.Gate.TakeOver(t.Context()))
	return a, p
}

// forgetChoice leaves the stores as a version without tokens did.
func (p *process) forgetChoice() {
	ctx := p.t.Context()
	must(p.t, meta.Commit(ctx, p.stores.Meta, meta.Delete{Key: record.DeletionGateKey()}))
	for o, err := range blob.Objects(ctx, p.stores.Blob, blob.PrefixSegments) {
		must(p.t, err)
		if strings.HasPrefix(o.Key, blob.OwnerTokenPrefix) {
			must(p.t, p.stores.Blob.Delete(ctx, o.Key))
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (p *process) create(topic string, config topics.Config, subscriptions ...string) {
	p.t.Helper()
	_, _, err := p.Topics.Create(p.t.Context(), topic, config)
	must(p.t, err)
	for _, name := range subscriptions {
		p.subscribe(topic, name)
	}
}

func (p *process) subscribe(topic, name string) {
	p.t.Helper()
	_, _, err := p.Topics.CreateSubscription(p.t.Context(), topic, name, topics.SubscriptionConfig{}, topics.Start{})
	must(p.t, err)
}

// declare deploys a service with these declarations.
func (p *process) declare(declarations string) {
	p.t.Helper()
	_, err := stacks.New(stacks.Deps{System: p.System, Logger: slog.New(slog.DiscardHandler)}).Handle(p.t.Context(), stacks.Event{
		RequestType: "Create", RequestID: "1", StackID: "arn:aws:cloudformation:" + region + ":111122223333:stack/Service/1",
		LogicalResourceID: "Topics", ResourceProperties: map[string]any{"Declarations": declarations},
	})
	must(p.t, err)
}

// sendObject sends a message that is stored in an object of its own, and returns the object's key.
func (p *process) sendObject(topic string, m produce.Message) string {
	p.t.Helper()
	before := p.objects()
	m.Body = seed.Bytes(p.t, 10_000)
	p.send(topic, m)
	added := slices.DeleteFunc(p.objects(), func(key string) bool { return slices.Contains(before, key) })
	if len(added) != 1 {
		p.t.Fatalf("the message has added the objects %q, want one", added)
	}
	return added[0]
}

func (p *process) send(topic string, messages ...produce.Message) {
	p.t.Helper()
	_, err := p.Produce.Produce(p.t.Context(), produce.Request{Topic: topic, Messages: messages})
	must(p.t, err)
}

func small(n int) []produce.Message {
	return slices.Repeat([]produce.Message{{Body: []byte("small")}}, n)
}

func (p *process) objects() (keys []string) {
	p.t.Helper()
	for info, err := range blob.Objects(p.t.Context(), p.stores.Blob, blob.PrefixBatches) {
		must(p.t, err)
		keys = append(keys, info.Key)
	}
	return keys
}

// consume acknowledges up to limit messages, and returns their number.
func (p *process) consume(topic, subscription string, limit int) (n int) {
	p.t.Helper()
	claimed, err := p.Consume.Claim(p.t.Context(), consume.ClaimRequest{Topic: topic, Subscription: subscription, MaxMessages: limit})
	must(p.t, err)
	for i := range claimed.Deliveries {
		n += claimed.Deliveries[i].Count
	}
	if n > 0 {
		errs, err := p.Consume.Ack(p.t.Context(), topic, subscription, testsys.Receipts(claimed))
		must(p.t, errors.Join(append(errs, err)...))
	}
	return n
}

// deleteObjects deletes objects as the compactor does.
func (p *process) deleteObjects(keys ...string) {
	p.t.Helper()
	must(p.t, p.Gate.Guard(p.stores.Blob).Delete(p.t.Context(), keys...))
}

func (p *process) putObject(key string) {
	p.t.Helper()
	_, err := p.stores.Blob.Put(p.t.Context(), key, bytes.NewReader([]byte("PAR1PAR1")), blob.Expected{Size: 8})
	must(p.t, err)
}

func (p *process) putRecord(r meta.Record) {
	p.t.Helper()
	_, err := p.stores.Meta.Apply(p.t.Context(), meta.Put{Record: r, Version: meta.NewVersion(seed.IDs(p.t))})
	must(p.t, err)
}

// openSegment returns the ID of a topic and of its only open segment.
func (p *process) openSegment(topic string) (queue.TopicID, queue.SegmentID) {
	p.t.Helper()
	name, _, err := meta.Fetch[*record.Name](p.t.Context(), p.stores.Meta, (&record.Name{Name: topic}).Key())
	must(p.t, err)
	for item, err := range meta.Items(p.t.Context(), p.stores.Meta, meta.Range{PK: record.TopicKey(name.Topic).PK}) {
		must(p.t, err)
		if segment, ok := item.Record.(*record.Segment); ok && segment.Sealed == 0 {
			return name.Topic, segment.ID
		}
	}
	p.t.Fatalf("topic %s has no open segment", topic)
	return "", ""
}

// wantGate checks the state of a table's deletion gate once the running deletions have ended.
func (a *account) wantGate(table string, want bucketowner.State) {
	a.t.Helper()
	must(a.t, a.sleep(a.t.Context(), bucketowner.DrainTime))
	status, err := a.open(table).Gate.Check(a.t.Context())
	if err != nil || status.State != want {
		a.t.Errorf("the gate of table %s is %+v (%v), want %s", table, status, err, want)
	}
}

// restorer returns a new run of the command.
func (a *account) restorer(intercept func(call) *httptest.ResponseRecorder) *restore.Restorer {
	return restore.New(restore.Config{
		AWS: a.config(intercept), PathStyle: true, Clock: a.now, Sleep: a.sleep, Progress: func(string) {}, PollInterval: time.Millisecond,
	})
}

// confirmed completes the options of a command with --yes.
func confirmed(o restore.Options) restore.Options {
	o.Stack, o.Confirm = stackName, func(context.Context, string) error { return nil }
	return o
}

func (a *account) restore(o restore.Options) (*restore.Result, error) {
	return a.restorer(nil).Restore(a.t.Context(), confirmed(o))
}

func (a *account) mustRestore(o restore.Options) *restore.Result {
	a.t.Helper()
	result, err := a.restore(o)
	must(a.t, err)
	return result
}

// readOnly returns a command that fails the test if it changes anything.
func (a *account) readOnly() *restore.Restorer {
	return a.restorer(func(c call) *httptest.ResponseRecorder {
		if c.writes() {
			a.t.Errorf("the command has called %s", c.name)
		}
		return c.apply()
	})
}

// incident is a deployment that has lost a topic after the time at.
type incident struct {
	*account
	old *process
	at  time.Time
	// needed is a deleted object that the restored table needs, and unneeded is a deleted one that it does not.
	needed, unneeded string
	// queueSegment is the open segment of the SQS queue at that time.
	queueSegment queue.SegmentID
}

func newIncident(t *testing.T) *incident {
	t.Helper()
	a, p := deploy(t)
	in := &incident{account: a, old: p}
	p.create("orders", topics.Config{}, "billing")
	p.create("jobs", topics.Config{}, record.SQSSubscription)
	in.needed = p.sendObject("orders", produce.Message{})
	p.send("jobs", small(3)...)
	p.consume("jobs", record.SQSSubscription, 1)
	_, in.queueSegment = p.openSegment("jobs")
	in.at = a.backUp()

	in.unneeded = p.sendObject("jobs", produce.Message{})
	p.consume("jobs", record.SQSSubscription, 3)
	p.declare("topics: {invoices: {}}")
	p.send("invoices", small(2)...)
	must(t, p.Topics.Delete(t.Context(), "orders"))
	p.deleteObjects(in.needed, in.unneeded)
	must(t, a.sleep(t.Context(), backupLag))
	return in
}

func (in *incident) newTable() string {
	return stackName + "-restored-" + in.at.Format("20060102T150405Z")
}

// wantRestored checks all effects of the incident's restore.
func (in *incident) wantRestored(result *restore.Result) {
	t := in.t
	t.Helper()
	if result.State != restore.StateFinished || result.NewTable != in.newTable() || len(result.Findings) > 0 {
		t.Fatalf("got %+v, want a finished restore into table %s without findings", result, in.newTable())
	}
	wantEqual(t, "losses", result.Topics, []restore.TopicLoss{
		{Topic: "invoices", Lost: 2},
		{Topic: "jobs", Lost: 1, Subscriptions: []restore.SubscriptionLoss{{Subscription: record.SQSSubscription, Redelivered: 2}}},
		{Topic: "orders", Change: restore.Back, Subscriptions: []restore.SubscriptionLoss{{Subscription: "billing", Change: restore.Back, Redelivered: 1}}},
	})
	if in.stack.table != in.newTable() || len(in.tables) != 2 {
		t.Errorf("the stack uses table %s, and there are %d tables; want the restored one of 2", in.stack.table, len(in.tables))
	}
	if in.stack.parameters["codeBucket"] == codeBucket {
		wantEqual(t, "parameters", in.stack.parameters, map[string]string{"codeBucket": codeBucket, "rateLimit": "500", "table": in.newTable(), "bucket": bucket})
	}
	want := fakeTable{status: "ACTIVE", protected: true, ttl: "ttl", key: "arn:key", recoveryDays: 3, warmWrites: 9000, tags: map[string]string{"team": "shop"}}
	if got := *in.tables[in.newTable()]; !reflect.DeepEqual(got, want) {
		t.Errorf("the new table has the settings %+v, want %+v", got, want)
	}
	wantEqual(t, "deleted objects", in.objects.Deleted(bucket), []string{in.unneeded})
	in.wantGate(oldTable, bucketowner.StateClosed)
	in.wantGate(in.newTable(), bucketowner.StateOpen)
	p := in.open(in.newTable())
	if _, segment := p.openSegment("jobs"); segment == in.queueSegment {
		t.Error("the SQS queue continues in its old segment")
	}
	if n := p.consume("orders", "billing", 10); n != 1 {
		t.Errorf("got %d messages of the deleted topic, want 1", n)
	}
}

func wantEqual[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	gotText, _ := json.Marshal(got)
	wantText, _ := json.Marshal(want)
	if !bytes.Equal(gotText, wantText) {
		t.Errorf("%s:\n got %s\nwant %s", what, gotText, wantText)
	}
}

func wantError(t *testing.T, err error, kind queue.Kind, text string) {
	t.Helper()
	if !queue.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got the error %v, want %s with %q", err, kind, text)
	}
}

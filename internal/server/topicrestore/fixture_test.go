package topicrestore_test

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const topic = "orders"

// fixture is a deployment, and the copy that backUp has taken of it.
type fixture struct {
	*testsys.System
	t    *testing.T
	deps system.Deps

	at      queue.Millis
	records *memmeta.Store
	objects *memblob.Store
}

func newFixture(t *testing.T, options ...testsys.Option) *fixture {
	stores := teststore.New(t, teststore.Options{})
	deps := system.Deps{Profile: testsys.Profile(t), After: testsys.SkipWaits(stores)}
	for _, apply := range options {
		apply(&deps)
	}
	f := &fixture{System: testsys.New(stores, deps), t: t, deps: deps}
	return f
}

func (f *fixture) backUp() {
	f.at, f.records, f.objects = f.Millis(), f.Records.Clone(), f.Objects.Clone()
}

// lose takes the copy, and deletes the topic.
func (f *fixture) lose() {
	f.backUp()
	f.Must(f.Topics.Delete(f.t.Context(), topic))
}

// rolledBack returns the deployment as a restore of everything would leave it. Its topic is what the restored one must equal.
func (f *fixture) rolledBack() *fixture {
	deps := f.deps
	deps.Meta, deps.Blob = f.records.Clone(), f.objects
	return &fixture{System: testsys.New(f.Stores, deps), t: f.t, deps: deps}
}

// try restores the topic in a new process, whose calls to all four stores fail as the plan says.
func (f *fixture) try(plan *fault.Plan, req topicrestore.Request) (*topicrestore.Report, error) {
	req.At = f.at
	if req.Topic == "" {
		req.Topic = topic
	}
	from := topicrestore.Source{Records: fault.Meta(f.records, plan), Objects: fault.Blob(f.objects, plan)}
	to := topicrestore.Target{System: f.NewProcess(testsys.WithFaults(plan)).System, Blob: fault.Blob(f.Blob, plan)}
	return topicrestore.Restore(f.t.Context(), from, to, req)
}

func noFaults() *fault.Plan { return fault.NewPlan(fault.Options{}) }

func (f *fixture) restore() *topicrestore.Report {
	f.t.Helper()
	report, err := f.try(noFaults(), topicrestore.Request{})
	f.Must(err)
	f.Restart()
	return report
}

func (f *fixture) resume(name, subscription string) {
	f.t.Helper()
	f.Must(f.Topics.PauseSubscription(f.t.Context(), name, subscription, false))
}

// send sends n messages in a request each. Their keys repeat.
func (f *fixture) send(prefix string, n int) {
	f.t.Helper()
	for i := range n {
		f.Send(topic, produce.Message{
			Key: fmt.Appendf(nil, "key%d", i%7), Body: fmt.Appendf(nil, "%s%d", prefix, i), Headers: map[string]string{"parity": fmt.Sprint(i % 2)},
		})
	}
}

// upload stores an object, and submits it.
func (f *fixture) upload(data []byte, ref produce.Reference) produce.Result {
	f.t.Helper()
	want := blob.Expected{Size: int64(len(data)), CRC32C: blob.CRC32C(data), HasCRC32C: true}
	ref.Object = blob.PrefixUploads + string(f.Topic(topic).ID()) + "/" + f.IDs.ID()
	f.Must(f.Blob.Put(f.t.Context(), ref.Object, bytes.NewReader(data), want))
	result, err := f.Produce.References(f.t.Context(), produce.ReferencesRequest{Topic: topic, References: []produce.Reference{ref}})
	f.Must(err)
	f.Must(result.Runs[0].Err)
	return result
}

// compact runs the compactor for some hours, which is enough to remove a deleted topic.
func (f *fixture) compact() {
	f.t.Helper()
	for range 8 {
		f.Advance(queue.GracePeriod + time.Minute)
		f.Must(f.Compact.CollectAll(f.t.Context()))
	}
}

func (f *fixture) wantClean() {
	f.t.Helper()
	if found := f.Fsck(); len(found) > 0 {
		f.t.Errorf("fsck found %q", found)
	}
}

// drain consumes a subscription. It describes each message, and keeps the order within each key.
func (f *fixture) drain(name, subscription string) []string {
	f.t.Helper()
	f.Must(f.Delay.Maintain(f.t.Context(), f.Topic(name)))
	byKey := make(map[string][]string)
	for {
		claimed, err := f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: name, Subscription: subscription, MaxMessages: 100, ByReference: true})
		f.Must(err)
		if len(claimed.Deliveries) == 0 && !claimed.More {
			break
		}
		for _, d := range claimed.Deliveries {
			for _, rec := range f.read(d.Ref, d.First, d.Count) {
				byKey[string(rec.Key)] = append(byKey[string(rec.Key)], fmt.Sprintf(
					"%s %.12q (%d bytes, %x) %v%v attempt %d created %s visible %s expires %s", rec.Key, rec.Body, len(rec.Body), blob.CRC32C(rec.Body),
					rec.Headers.Map(), batch.Headers(d.Ref.Headers).Map(), d.Attempt, d.Ref.Created, d.Ref.VisibleAt(), segment.ExpiryOf(d.Ref, &rec)))
			}
		}
		if len(claimed.Deliveries) > 0 {
			f.Ack(name, subscription, testsys.Receipts(claimed)...)
		}
	}
	var keys, all []string
	for key := range byKey {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	for _, key := range keys {
		all = append(all, byKey[key]...)
	}
	return all
}

func (f *fixture) read(ref *record.Ref, first uint32, count int) (records []batch.Record) {
	f.t.Helper()
	deps := segment.Deps{Meta: f.Meta, Blob: f.Blob, IDs: f.IDs, Clock: f.Now}
	if f.deps.Meta != nil {
		deps.Meta, deps.Blob = f.deps.Meta, f.deps.Blob
	}
	data, base, err := segment.New(deps).Data(f.t.Context(), ref, first, uint32(count))
	f.Must(err)
	if ref.Kind == record.RefPayload {
		return []batch.Record{{Key: ref.Key, Body: data}}
	}
	reader, err := batch.Open(data)
	f.Must(err)
	f.Must(reader.Seek(int(base), count))
	for rec := (batch.Record{}); reader.Next(&rec); {
		own := rec
		own.Body = bytes.Clone(rec.Body)
		records = append(records, own)
	}
	f.Must(reader.Err())
	return records
}

// wantSameDeliveries resumes a subscription, and checks that it delivers n messages, and the same ones as after a rollback.
func (f *fixture) wantSameDeliveries(subscription string, n int) {
	f.t.Helper()
	f.resume(topic, subscription)
	want, got := f.rolledBack().drain(topic, subscription), f.drain(topic, subscription)
	if !f.Topic(topic).Subscriptions[subscription].OrderedByKey() {
		slices.Sort(want)
		slices.Sort(got)
	}
	if len(want) != n {
		f.t.Errorf("%s: a rollback delivers %d messages, want %d", subscription, len(want), n)
	}
	for i := range max(len(want), len(got)) {
		if i >= min(len(want), len(got)) || got[i] != want[i] {
			f.t.Fatalf("%s: %d deliveries instead of %d, which differ from number %d:\n got %q\nwant %q",
				subscription, len(got), len(want), i, got[i:min(i+1, len(got))], want[i:min(i+1, len(want))])
		}
	}
}

func encodeBatch(t *testing.T, records ...batch.Record) []byte {
	t.Helper()
	encoder := batch.NewEncoder(batch.Options{})
	for i := range records {
		records[i].Slot = queue.SlotOf(records[i].Key)
		if err := encoder.Add(&records[i]); err != nil {
			t.Fatal(err)
		}
	}
	data, err := encoder.Finish(nil, [batch.NonceSize]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func filled(size int, b byte) []byte { return bytes.Repeat([]byte{b}, size) }

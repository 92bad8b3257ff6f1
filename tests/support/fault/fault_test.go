package fault_test

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func newBlob() blob.Store { return memblob.New(nil, time.Now, memblob.Options{}) }

func name(n string) *record.Name { return &record.Name{Name: n, Created: 1} }

// create writes a name unless it exists.
func create(ctx context.Context, s meta.Store, n string) error {
	_, err := s.Apply(ctx, meta.Put{Record: name(n), If: meta.Absent(), Version: 1})
	return err
}

func exists(t *testing.T, s meta.Store, n string) bool {
	t.Helper()
	_, err := s.Get(context.Background(), record.NameKey(n))
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		t.Fatal(err)
	}
	return err == nil
}

// noKind means success in the tables below.
const noKind = queue.KindInternal

func wantKind(t *testing.T, err error, kind queue.Kind) {
	t.Helper()
	if (kind == noKind) != (err == nil) || err != nil && !queue.Is(err, kind) {
		t.Fatalf("error %v, want kind %q", err, kind)
	}
}

func TestFaultsOfARecordWrite(t *testing.T) {
	cases := []struct {
		fault   fault.Fault
		kind    queue.Kind
		applied bool
		crashed bool
	}{
		{fault.None, noKind, true, false},
		{fault.FailBefore, queue.KindUnavailable, false, false},
		{fault.FailAfter, queue.KindOutcomeUnknown, true, false},
		{fault.CrashBefore, queue.KindCanceled, false, true},
		{fault.CrashAfter, queue.KindCanceled, true, true},
		{fault.Throttle, queue.KindThrottled, false, false},
		{fault.Late, queue.KindOutcomeUnknown, false, false},
		// The second attempt recognizes the first one's version.
		{fault.Repeat, noKind, true, false},
	}
	for _, c := range cases {
		t.Run(c.fault.String(), func(t *testing.T) {
			ctx := context.Background()
			bare := memmeta.New(t)
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Nth: 1, Fault: c.fault})
			s := fault.Meta(bare, plan)
			err := create(ctx, s, "a")
			wantKind(t, err, c.kind)
			if got := exists(t, bare, "a"); got != c.applied {
				t.Errorf("applied: %t, want %t", got, c.applied)
			}
			if plan.Crashed() != c.crashed {
				t.Errorf("crashed: %t, want %t", plan.Crashed(), c.crashed)
			}
			_, err = s.Get(ctx, record.NameKey("a"))
			if c.crashed != queue.Is(err, queue.KindCanceled) {
				t.Errorf("a later call: %v", err)
			}
		})
	}
}

func TestFaultsOfARead(t *testing.T) {
	for _, f := range []fault.Fault{fault.FailBefore, fault.FailAfter, fault.Late} {
		t.Run(f.String(), func(t *testing.T) {
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Fault: f})
			_, err := fault.Meta(memmeta.New(t), plan).Get(context.Background(), record.NameKey("a"))
			wantKind(t, err, queue.KindUnavailable)
		})
	}
}

func TestRulesFindTheirCalls(t *testing.T) {
	cases := []struct {
		name string
		rule fault.Rule
		// hits are the numbers of the calls below that the rule must match.
		hits []int
	}{
		{"every call", fault.Rule{}, []int{1, 2, 3, 4, 5, 6}},
		{"the k-th call", fault.Rule{Nth: 3}, []int{3}},
		{"by name", fault.Rule{Op: "get"}, []int{2, 5}},
		{"the k-th of a name", fault.Rule{Op: "get", Nth: 2}, []int{5}},
		{"several from the k-th on", fault.Rule{Nth: 2, Times: 3}, []int{2, 3, 4}},
		{"by start of name", fault.Rule{Op: "put *"}, []int{1, 3, 6}},
		{"no part of a name", fault.Rule{Op: "put"}, nil},
		{"a transaction by its ops", fault.Rule{Op: "put name", Nth: 2}, []int{3}},
		{"a transaction by its name", fault.Rule{Op: "transact"}, []int{3}},
		{"a transaction by a key", fault.Rule{Op: "transact", Key: "n c"}, []int{3}},
		{"a transaction by an op and its key", fault.Rule{Op: "put name", Key: "n c"}, []int{3}},
		{"op and key of different parts", fault.Rule{Op: "delete name", Key: "n c"}, nil},
		{"by key", fault.Rule{Key: "n a"}, []int{1, 2, 3, 5}},
		{"a delete by its second key", fault.Rule{Key: "uploads/y"}, []int{4}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			ctx := context.Background()
			c.rule.Fault = fault.Throttle
			plan := fault.NewPlan(fault.Options{}, c.rule)
			records, objects := fault.Meta(memmeta.New(t), plan), fault.Blob(newBlob(), plan)
			calls := []func() error{
				func() error { return create(ctx, records, "a") },
				func() error { _, err := records.Get(ctx, record.NameKey("a")); return err },
				func() error {
					_, err := records.Transact(ctx, []meta.Op{
						meta.Delete{Key: record.NameKey("a"), Kind: meta.KindName},
						meta.Put{Record: name("c"), Version: 1},
					})
					return err
				},
				func() error { return objects.Delete(ctx, "uploads/x", "uploads/y") },
				func() error { _, err := records.Get(ctx, record.NameKey("a")); return err },
				func() error {
					_, err := objects.Put(ctx, "uploads/z", strings.NewReader(""), blob.Expected{})
					return err
				},
			}
			var hits []int
			for i, call := range calls {
				if queue.Is(call(), queue.KindThrottled) {
					hits = append(hits, i+1)
				}
			}
			if len(hits) != len(c.hits) {
				t.Fatalf("hit %v, want %v\n%s", hits, c.hits, plan.Trace())
			}
			for i, h := range c.hits {
				if hits[i] != h {
					t.Fatalf("hit %v, want %v\n%s", hits, c.hits, plan.Trace())
				}
			}
		})
	}
}

func TestDelayedCallIsOvertaken(t *testing.T) {
	bare := memmeta.New(t)
	before := func(ctx context.Context) { wantKind(t, create(ctx, bare, "a"), noKind) }
	plan := fault.NewPlan(fault.Options{Before: before}, fault.Rule{Fault: fault.Delay})
	wantKind(t, create(t.Context(), fault.Meta(bare, plan), "a"), queue.KindExists)
}

func TestLateCallArrivesOnRelease(t *testing.T) {
	bare, objects := memmeta.New(t), newBlob()
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Times: 3, Nth: 1, Fault: fault.Late})
	ctx, cancel := context.WithCancel(t.Context())
	wantKind(t, create(ctx, fault.Meta(bare, plan), "a"), queue.KindOutcomeUnknown)
	data := []byte("abc")
	_, err := fault.Blob(objects, plan).Create(ctx, blob.PrefixBatches, data)
	wantKind(t, err, queue.KindOutcomeUnknown)
	_, err = fault.Blob(objects, plan).Put(ctx, "uploads/a", strings.NewReader("def"), blob.Expected{Size: 3})
	wantKind(t, err, queue.KindOutcomeUnknown)
	// The caller reuses its buffer, cancels and crashes.
	copy(data, "xxx")
	cancel()
	plan.Crash()
	if exists(t, bare, "a") {
		t.Fatal("applied before it arrived")
	}
	plan.Release()
	if !exists(t, bare, "a") {
		t.Error("the record's request did not arrive")
	}
	page, err := objects.List(t.Context(), "", "", 10)
	if err != nil || len(page.Objects) != 2 {
		t.Fatalf("objects %v, error %v", page.Objects, err)
	}
	for i, want := range []string{"abc", "def"} {
		got, err := objects.Get(t.Context(), page.Objects[i].Key, blob.Span{}, nil)
		if err != nil || string(got) != want {
			t.Errorf("object %q, error %v, want %q", got, err, want)
		}
	}
}

func TestCrashEndsTheProcess(t *testing.T) {
	ctx := t.Context()
	bare := memmeta.New(t)
	objects := newBlob()
	if _, err := objects.Put(ctx, "uploads/a", strings.NewReader("abc"), blob.Expected{Size: 3}); err != nil {
		t.Fatal(err)
	}
	plan := fault.NewPlan(fault.Options{})
	records, blobs := fault.Meta(bare, plan), fault.Blob(objects, plan)
	r, _, err := blobs.Open(ctx, "uploads/a", blob.Span{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = r.Close() }()
	plan.Crash()
	if _, err := io.ReadAll(r); !queue.Is(err, queue.KindCanceled) {
		t.Errorf("an open reader still reads: %v", err)
	}
	wantKind(t, create(ctx, records, "a"), queue.KindCanceled)
	wantKind(t, blobs.Delete(ctx, "uploads/a"), queue.KindCanceled)
	if len(plan.Calls()) != 1 || !strings.Contains(plan.Trace(), "2 calls after the crash") {
		t.Errorf("trace:\n%s", plan.Trace())
	}
	plan.Heal()
	if err := create(ctx, records, "a"); err != nil || len(plan.Calls()) != 1 {
		t.Errorf("healed: error %v, %d steps", err, len(plan.Calls()))
	}
	plan.Crash()
	if plan.Crashed() {
		t.Error("a healed plan crashes")
	}
}

// A call that is in progress during a crash takes effect, but its caller gets no response.
func TestCrashDropsResponsesInFlight(t *testing.T) {
	bare := memmeta.New(t)
	plan := fault.NewPlan(fault.Options{})
	s := fault.Meta(&crashing{bare, plan}, plan)
	wantKind(t, create(t.Context(), s, "a"), queue.KindCanceled)
	if !exists(t, bare, "a") {
		t.Error("not applied")
	}
}

// crashing is a store that crashes the process inside Apply.
type crashing struct {
	meta.Store
	plan *fault.Plan
}

func (c *crashing) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	res, err := c.Store.Apply(ctx, op)
	c.plan.Crash()
	return res, err
}

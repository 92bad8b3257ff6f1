package engine

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// populate creates the topic "a" with pages and archived segments, the link "l" to it, and its fork "f".
func (fx *streamFixture) populate() (sent []message) {
	fx.CreateTopic("a", topics.Config{})
	sent = fx.send("a", 33)
	for n := range 4 {
		fx.reshape("a", n)
		sent = append(sent, fx.send("a", 1)...)
	}
	fx.Must(fx.Topics.Link(fx.T.Context(), "l", "a"))
	fx.Must(fx.Topics.Fork(fx.T.Context(), "a", "f", sent[30].time()))
	return sent
}

// describe returns the state of all topics and links that clients can observe, as one line.
func (fx *streamFixture) describe() string {
	names, _, err := fx.Topics.List(fx.T.Context(), "", "", 100)
	fx.Must(err)
	var out []string
	for _, n := range names {
		st, err := fx.Topics.Status(fx.T.Context(), n.Name)
		if n.IsLink() {
			out = append(out, n.Name+">"+n.Link)
			continue
		} else if queue.Is(err, queue.KindNotFound) {
			continue // it is being deleted
		}
		fx.Must(err)
		text := fmt.Sprintf("%s:%d%v", n.Name, st.Messages, st.Topic.Links)
		if st.Topic.SealedOrFenced() {
			text += map[bool]string{true: "sealed", false: "fenced"}[n.Sealed]
		}
		if read := len(fx.read(n.Name)); uint64(read) != st.Messages {
			fx.T.Fatalf("the status is %s, but the log has %d messages", text, read)
		}
		out = append(out, text+st.Topic.Config.Attributes["owner"]+fx.describeQueue(st))
	}
	return strings.Join(out, " ")
}

// operationEnv is the process that runs an operation, with what the operation needs to know about the topics.
type operationEnv struct {
	*testsys.Process
	sent []message
	open queue.SegmentID
}

// operation is a request on the topics of populate. after is the result of describe once it has succeeded.
type operation struct {
	name, after string
	call        func(context.Context, operationEnv) error
	// repeatCode is the error code, if any, of repeating the request after it has succeeded.
	repeatCode queue.Code
	// setup, if set, runs after populate; before is then the result of describe.
	setup  func(*streamFixture)
	before string
}

func streamOperations() []operation {
	return []operation{
		{name: "rename", after: "b:111[l] f:30[] l>b", call: func(ctx context.Context, s operationEnv) error {
			return errOf(s.Topics.Rename(ctx, "a", "b", false))
		}},
		{name: "rename and link", after: "a>b b:111[a l] f:30[] l>b", call: func(ctx context.Context, s operationEnv) error {
			return errOf(s.Topics.Rename(ctx, "a", "b", true))
		}},
		{name: "link", after: "a:111[l m] f:30[] l>a m>a", call: func(ctx context.Context, s operationEnv) error {
			return errOf(s.Topics.Link(ctx, "m", "l"))
		}},
		{name: "re-point", after: "a:111[] f:30[l] l>f", call: func(ctx context.Context, s operationEnv) error {
			return errOf(s.Topics.Link(ctx, "l", "f"))
		}},
		{name: "unlink", after: "a:111[] f:30[]", repeatCode: queue.CodeLinkNotFound, call: func(ctx context.Context, s operationEnv) error {
			return s.Topics.Unlink(ctx, "l")
		}},
		{name: "truncate", after: "a:51[l] f:30[] l>a", call: func(ctx context.Context, s operationEnv) error {
			return errOf(s.Topics.Truncate(ctx, "a", s.sent[60].time()))
		}},
		{name: "fork", after: "a:111[l] f:30[] g:111[] l>a", call: func(ctx context.Context, s operationEnv) error {
			return errOf(s.Topics.Fork(ctx, "a", "g", latest()))
		}},
		{name: "fork of a fork", after: "a:111[l] f:30[] g:9[] l>a", call: func(ctx context.Context, s operationEnv) error {
			return errOf(s.Topics.Fork(ctx, "f", "g", s.sent[9].time()))
		}},
		{name: "seal", after: "a:111[l]sealed f:30[] l>a", call: func(ctx context.Context, s operationEnv) error {
			return errOf(s.Delay.Seal(ctx, "a", false))
		}},
		{name: "fence", after: "a:111[l]fenced f:30[] l>a", call: func(ctx context.Context, s operationEnv) error {
			return errOf(s.Topics.Fence(ctx, "a", "writer", nil))
		}},
		{name: "conditional append", after: "a:111[l] f:31[] l>a", repeatCode: queue.CodeOffsetMismatch, call: func(_ context.Context, s operationEnv) error {
			req := produce.Request{Topic: "f", Messages: []produce.Message{{Body: []byte("once")}}}
			req.ExpectedOffset = map[queue.SegmentID]queue.Offset{s.open: 0}
			return errOf(s.TrySend(req))
		}},
		{name: "attributes", after: "a:111[l]shop f:30[] l>a", call: func(ctx context.Context, s operationEnv) error {
			return errOf(s.Topics.Update(ctx, "l", wire.TopicPatch{Attributes: map[string]*string{"owner": new("shop")}}))
		}},
		{name: "delete", after: "f:30[] l>a", repeatCode: queue.CodeTopicNotFound, call: func(ctx context.Context, s operationEnv) error {
			return s.Topics.Delete(ctx, "a")
		}},
	}
}

func queueOperations() []operation {
	const others, filled = "a:111[l] f:30[] l>a", " q:3[],2delayed,s:3"
	step := func(name, after string, call func(context.Context, operationEnv) error) operation {
		return operation{name: name, setup: (*streamFixture).createQueue, before: others + filled, after: others + after, call: call}
	}
	return []operation{
		step("pause", " q:3[]paused,2delayed,s:3", func(ctx context.Context, s operationEnv) error { return errOf(s.Topics.Pause(ctx, "q", true)) }),
		step("pause a subscription", filled+"paused", func(ctx context.Context, s operationEnv) error {
			return errOf(s.Topics.PauseSubscription(ctx, "q", "s", true))
		}),
		step("purge", " q:0[],s:0", func(ctx context.Context, s operationEnv) error { return errOf(s.Delay.Purge(ctx, "q")) }),
		step("purge a subscription", " q:3[],2delayed,s:0", func(ctx context.Context, s operationEnv) error {
			return errOf(s.Backlog.Purge(ctx, "q", "s"))
		}),
		{
			name: "resume", before: "a:111[l]paused f:30[] l>a", after: others,
			setup: func(fx *streamFixture) { fx.Must(fx.Topics.Pause(fx.T.Context(), "a", true)) },
			call:  func(ctx context.Context, s operationEnv) error { return errOf(s.Topics.Pause(ctx, "l", false)) },
		},
		{
			name: "delete if empty", before: "a:0[l] f:30[] l>a", after: "f:30[] l>a", repeatCode: queue.CodeTopicNotFound,
			setup: func(fx *streamFixture) { fx.Must(fx.Delay.Purge(fx.T.Context(), "a")) },
			call:  func(ctx context.Context, s operationEnv) error { return s.Topics.DeleteEmpty(ctx, "a") },
		},
	}
}

// Whichever store call of an operation fails, and in whatever way, clients see all of the operation or none of it. A
// retry in another process completes it, and a store request that arrives after that changes nothing.
func TestStreamOperationsSurviveEachFault_Slow(t *testing.T) {
	for _, op := range append(streamOperations(), queueOperations()...) {
		before := cmp.Or(op.before, "a:111[l] f:30[] l>a")
		t.Run(op.name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				faketime.Test(t, func(t *testing.T) {
					fx := newStreamFixture(t)
					s := operationEnv{Process: fx.processOn(fault.Meta(fx.Records, plan)), sent: fx.populate(), open: fx.Status("f").Open[0].ID}
					if op.setup != nil {
						op.setup(fx)
					}
					err := op.call(t.Context(), s)
					got := fx.describe()
					if got != op.after && (err == nil || got != before) {
						t.Fatalf("got state %s after error %v, want %s, or %s after a failure", got, err, op.after, before)
					}
					s.Process = fx.Process
					if err := op.call(t.Context(), s); err != nil && (queue.CodeOf(err) != op.repeatCode || got != op.after) {
						t.Fatal(err)
					}
					plan.Release()
					if got := fx.describe(); got != op.after {
						t.Fatalf("got state %s after the retry, want %s", got, op.after)
					}
				})
			}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
		})
	}
}

// A compactor crashes while it frees the data of a deleted parent and a deleted fork. Other compactors finish the job,
// and the remaining fork loses nothing.
func TestFreeingForksSurvivesEachFault_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		fx, ctx := newFullPageFixture(t), t.Context()
		fx.CreateTopic("a", topics.Config{})
		sent := fx.send("a", 96)
		fx.Must(fx.Topics.Fork(ctx, "a", "kept", sent[120].time()))
		fx.Must(fx.Topics.Truncate(ctx, "kept", sent[99].time()))
		fx.Must(fx.Topics.Fork(ctx, "a", "gone", latest()))
		fx.Must(fx.Topics.Delete(ctx, "a"))
		fx.Must(fx.Topics.Delete(ctx, "gone"))
		// Only transactions get faults, because the compactor also deletes hundreds of payloads.
		dying := fx.processOn(&faultyTransactions{Store: fx.Records, faulty: fault.Meta(fx.Records, plan)})
		for range 4 {
			fx.Advance(queue.GracePeriod)
			_, _ = dying.Compact.Run(ctx)
		}
		fx.compactHours(8)
		fx.wantContents("kept", sent[99:120])
		fx.audit()
		if fx.stored() != 96 {
			t.Errorf("%d messages are stored, want those of one page", fx.stored())
		}
	}, fault.CrashBefore, fault.CrashAfter, fault.FailAfter)
}

// faultyTransactions injects faults only into transactions.
type faultyTransactions struct {
	meta.Store
	faulty meta.Store
}

func (s *faultyTransactions) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	return s.faulty.Transact(ctx, ops)
}

package streams

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// scene makes a topic with pages, archived segments, a link and a fork.
func (r *rig) scene() (sent []message) {
	r.create("a", topics.Config{})
	sent = r.send("a", 33)
	for n := range 4 {
		r.reshape("a", n)
		sent = append(sent, r.send("a", 1)...)
	}
	r.ok(r.Topics.Link(r.t.Context(), "l", "a"))
	r.ok(r.Topics.Fork(r.t.Context(), "a", "f", sent[30].time()))
	return sent
}

// picture is all that callers see of all names.
func (r *rig) picture() string {
	names, _, err := r.Topics.List(r.t.Context(), "", "", 100)
	r.ok(err)
	var out []string
	for _, n := range names {
		st, err := r.Topics.Status(r.t.Context(), n.Name)
		if n.IsLink() {
			out = append(out, n.Name+">"+n.Link)
			continue
		} else if queue.Is(err, queue.KindNotFound) {
			continue // it is being deleted
		}
		r.ok(err)
		text := fmt.Sprintf("%s:%d%v", n.Name, st.Messages, st.Topic.Links)
		if st.Topic.SealedOrFenced() {
			text += map[bool]string{true: "sealed", false: "fenced"}[n.Sealed]
		}
		if read := len(r.read(n.Name)); uint64(read) != st.Messages {
			r.t.Fatalf("%s has %d messages", text, read)
		}
		out = append(out, text+st.Topic.Config.Attributes["owner"]+r.asQueue(st))
	}
	return strings.Join(out, " ")
}

// act is a call in a process.
type act struct {
	*system.System
	sent []message
	open queue.SegmentID
}

// primitive is a call on the scene, and the picture after it.
type primitive struct {
	name, after string
	call        func(context.Context, act) error
	// again is the code with which a repetition says that it is done.
	again queue.Code
	// setup, if set, adds to the scene; before is the picture then.
	setup  func(*rig)
	before string
}

func primitives() []primitive {
	return []primitive{
		{name: "rename", after: "b:111[l] f:30[] l>b", call: func(ctx context.Context, s act) error {
			return errOf(s.Topics.Rename(ctx, "a", "b", false))
		}},
		{name: "rename and link", after: "a>b b:111[a l] f:30[] l>b", call: func(ctx context.Context, s act) error {
			return errOf(s.Topics.Rename(ctx, "a", "b", true))
		}},
		{name: "link", after: "a:111[l m] f:30[] l>a m>a", call: func(ctx context.Context, s act) error {
			return errOf(s.Topics.Link(ctx, "m", "l"))
		}},
		{name: "re-point", after: "a:111[] f:30[l] l>f", call: func(ctx context.Context, s act) error {
			return errOf(s.Topics.Link(ctx, "l", "f"))
		}},
		{name: "unlink", after: "a:111[] f:30[]", again: queue.CodeLinkNotFound, call: func(ctx context.Context, s act) error {
			return s.Topics.Unlink(ctx, "l")
		}},
		{name: "truncate", after: "a:51[l] f:30[] l>a", call: func(ctx context.Context, s act) error {
			return errOf(s.Topics.Truncate(ctx, "a", s.sent[60].time()))
		}},
		{name: "fork", after: "a:111[l] f:30[] g:111[] l>a", call: func(ctx context.Context, s act) error {
			return errOf(s.Topics.Fork(ctx, "a", "g", latest()))
		}},
		{name: "fork of a fork", after: "a:111[l] f:30[] g:9[] l>a", call: func(ctx context.Context, s act) error {
			return errOf(s.Topics.Fork(ctx, "f", "g", s.sent[9].time()))
		}},
		{name: "seal", after: "a:111[l]sealed f:30[] l>a", call: func(ctx context.Context, s act) error {
			return errOf(s.Delay.Seal(ctx, "a", false))
		}},
		{name: "fence", after: "a:111[l]fenced f:30[] l>a", call: func(ctx context.Context, s act) error {
			return errOf(s.Topics.Fence(ctx, "a", "writer", nil))
		}},
		{name: "conditional append", after: "a:111[l] f:31[] l>a", again: queue.CodeOffsetMismatch, call: func(ctx context.Context, s act) error {
			req := produce.Request{Topic: "f", Messages: []produce.Message{{Body: []byte("once")}}}
			req.ExpectedOffset = map[queue.SegmentID]queue.Offset{s.open: 0}
			got, err := s.Produce.Produce(ctx, req)
			if err != nil {
				return err
			}
			return got.Runs[0].Err
		}},
		{name: "attributes", after: "a:111[l]shop f:30[] l>a", call: func(ctx context.Context, s act) error {
			return errOf(s.Topics.Update(ctx, "l", wire.TopicPatch{Attributes: map[string]*string{"owner": new("shop")}}))
		}},
		{name: "delete", after: "f:30[] l>a", again: queue.CodeTopicNotFound, call: func(ctx context.Context, s act) error {
			return s.Topics.Delete(ctx, "a")
		}},
	}
}

func queuePrimitives() []primitive {
	const rest, filled = "a:111[l] f:30[] l>a", " q:3[],2delayed,s:3"
	step := func(name, after string, call func(context.Context, act) error) primitive {
		return primitive{name: name, setup: (*rig).queue, before: rest + filled, after: rest + after, call: call}
	}
	return []primitive{
		step("pause", " q:3[]paused,2delayed,s:3", func(ctx context.Context, s act) error { return errOf(s.Topics.Pause(ctx, "q", true)) }),
		step("pause a subscription", filled+"paused", func(ctx context.Context, s act) error {
			return errOf(s.Topics.PauseSubscription(ctx, "q", "s", true))
		}),
		step("purge", " q:0[],s:0", func(ctx context.Context, s act) error { return errOf(s.Delay.Purge(ctx, "q")) }),
		step("purge a subscription", " q:3[],2delayed,s:0", func(ctx context.Context, s act) error { return errOf(s.Consume.Purge(ctx, "q", "s")) }),
		{
			name: "resume", before: "a:111[l]paused f:30[] l>a", after: rest,
			setup: func(r *rig) { r.ok(r.Topics.Pause(r.t.Context(), "a", true)) },
			call:  func(ctx context.Context, s act) error { return errOf(s.Topics.Pause(ctx, "l", false)) },
		},
		{
			name: "delete if empty", before: "a:0[l] f:30[] l>a", after: "f:30[] l>a", again: queue.CodeTopicNotFound,
			setup: func(r *rig) { r.ok(r.Delay.Purge(r.t.Context(), "a")) },
			call:  func(ctx context.Context, s act) error { return s.Topics.DeleteEmpty(ctx, "a") },
		},
	}
}

// TestEveryStep: whichever store call of a primitive fails, and how, callers see all of it or nothing, a retry in another process
// completes it, and a request that arrives after that changes nothing.
func TestEveryStep(t *testing.T) {
	for _, p := range append(primitives(), queuePrimitives()...) {
		before := cmp.Or(p.before, "a:111[l] f:30[] l>a")
		t.Run(p.name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				synctest.Test(t, func(t *testing.T) {
					r := newRig(t)
					s := act{System: r.process(fault.Meta(r.store, plan)), sent: r.scene(), open: r.status("f").Open[0].ID}
					if p.setup != nil {
						p.setup(r)
					}
					err := p.call(t.Context(), s)
					got := r.picture()
					if got != p.after && (err == nil || got != before) {
						t.Fatalf("after %v there is %s", err, got)
					}
					s.System = r.System
					if err := p.call(t.Context(), s); err != nil && (queue.CodeOf(err) != p.again || got != p.after) {
						t.Fatal(err)
					}
					plan.Release()
					if got := r.picture(); got != p.after {
						t.Fatalf("after the retry there is %s", got)
					}
				})
			}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
		})
	}
}

// TestEveryStepOfFreeing: a compactor dies while it frees what a deleted parent and a deleted fork had. Others finish that, and the
// fork that is left loses nothing.
func TestEveryStepOfFreeing(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r, ctx := newRig(t), t.Context()
		r.create("a", topics.Config{})
		sent := r.send("a", 96)
		r.ok(r.Topics.Fork(ctx, "a", "kept", sent[120].time()))
		r.ok(r.Topics.Truncate(ctx, "kept", sent[99].time()))
		r.ok(r.Topics.Fork(ctx, "a", "gone", latest()))
		r.ok(r.Topics.Delete(ctx, "a"))
		r.ok(r.Topics.Delete(ctx, "gone"))
		// Hundreds of payloads are deleted meanwhile, which is no step here.
		dying := r.process(&some{Store: r.store, faulty: fault.Meta(r.store, plan)})
		for range 4 {
			r.pass(queue.GracePeriod)
			_, _ = dying.Compact.Run(ctx)
		}
		r.hours(8)
		r.holds("kept", sent[99:120])
		if r.audit(); r.stored() != 96 {
			t.Errorf("%d messages are stored, want those of one page", r.stored())
		}
	}, fault.CrashBefore, fault.CrashAfter, fault.FailAfter)
}

// some gives faults to transactions only.
type some struct {
	meta.Store
	faulty meta.Store
}

func (s *some) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	return s.faulty.Transact(ctx, ops)
}

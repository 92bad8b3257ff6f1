package seal_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact/compacttest"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// rig has the stores, and one process without faults. The topic under test is "t", its subscription "s".
type rig struct {
	*system.System
	t       *testing.T
	records *memmeta.Store
	objects *memblob.Store
	ids     *queue.IDs
}

func run(t *testing.T, test func(ctx context.Context, r *rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{t: t, records: memmeta.New(t), objects: memblob.New(t, time.Now, memblob.Options{}), ids: queue.NewIDs(rand.NewChaCha8([32]byte{14}))}
		r.System = r.process(fault.NewPlan(fault.Options{}))
		test(t.Context(), r)
	})
}

// eachFault runs a test for each store call through its plan, and each way in which that can fail.
func eachFault(t *testing.T, test func(ctx context.Context, r *rig, plan *fault.Plan)) {
	t.Helper()
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		run(t, func(ctx context.Context, r *rig) { test(ctx, r, plan) })
	}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
}

// overtaken makes a process that stands still before one of its store calls, while something else happens.
type overtaken func(meanwhile func()) *system.System

// eachRace runs a test for each store call of its overtaken process, and once without a race.
func eachRace(t *testing.T, test func(ctx context.Context, r *rig, slow overtaken)) {
	t.Helper()
	for n, raced := 1, true; raced; n++ {
		raced = false
		t.Run(fmt.Sprint("before call ", n), func(t *testing.T) {
			run(t, func(ctx context.Context, r *rig) {
				test(ctx, r, func(meanwhile func()) *system.System {
					return r.stalling(fault.Rule{Nth: n}, func() { raced = true; meanwhile() })
				})
			})
		})
	}
}

func (r *rig) stalling(at fault.Rule, meanwhile func()) *system.System {
	at.Fault = fault.Delay
	return r.process(fault.NewPlan(fault.Options{Before: func(context.Context) { meanwhile() }}, at))
}

func (r *rig) process(plan *fault.Plan) *system.System {
	return system.New(system.Deps{Meta: fault.Meta(r.records, plan), Blob: r.objects, IDs: r.ids, KeepSealed: 2, Producers: 2})
}

// counted is a process that has the map of a name cached, and a check of its store calls since the last one.
func (r *rig) counted(name string) (*system.System, func(want string)) {
	plan := fault.NewPlan(fault.Options{})
	p := r.process(plan)
	must(p.Topics.Open(r.t.Context(), name))
	seen := len(plan.Calls())
	return p, func(want string) {
		r.t.Helper()
		counts := make(map[string]int)
		for _, c := range plan.Calls()[seen:] {
			op, _, _ := strings.Cut(c.Op, " (")
			counts[op]++
			seen++
		}
		var got []string
		for _, op := range slices.Sorted(maps.Keys(counts)) {
			got = append(got, fmt.Sprint(counts[op], " ", op))
		}
		if want != anyCalls {
			r.equal("store calls", strings.Join(got, ", "), want)
		}
	}
}

const anyCalls = "*"

func (r *rig) cached(name string) *system.System {
	p, _ := r.counted(name)
	return p
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (r *rig) equal(what string, got, want any) {
	r.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.t.Errorf("%s: %v, want %v", what, got, want)
	}
}

// code checks the code of err; "" stands for none.
func (r *rig) code(err error, want ...queue.Code) {
	r.t.Helper()
	if err == nil && !slices.Contains(want, "") || err != nil && !slices.Contains(want, queue.CodeOf(err)) {
		r.t.Errorf("ended with %v, want %q", err, want)
	}
}

func (r *rig) create(name string, segments int) []*record.Segment {
	st, _, err := r.Topics.Create(r.t.Context(), name, topics.Config{MinSegments: segments, MaxSegments: 5000, Delays: record.DelaysAllowed})
	return must(st, err).Open
}

func (r *rig) subscribe(name, dead string) {
	cfg := topics.SubscriptionConfig{DeadLetterTopic: dead, MaxDeliveries: min(len(dead), 1)}
	_, _, err := r.Topics.CreateSubscription(r.t.Context(), "t", name, cfg, topics.Start{})
	r.code(err, "")
}

// keyed is a call of n messages with different keys.
func keyed(n int, delay time.Duration) produce.Request {
	req := produce.Request{Topic: "t"}
	for i := range n {
		req.Messages = append(req.Messages, produce.Message{Key: fmt.Append(nil, "key", i), Body: []byte("body"), Delay: delay, HasDelay: true})
	}
	return req
}

func guards() map[string]produce.Idempotency {
	return map[string]produce.Idempotency{"none": {}, "producer": {ProducerID: "p", Sequence: 1}, "key": {IdempotencyKey: "k", BodyHash: "00"}}
}

// send gives the ids of the messages that were taken, and an error if any was not.
func (r *rig) send(p *system.System, req produce.Request) (ids []string, _ error) {
	answer, err := p.Produce.Produce(r.t.Context(), req)
	for _, run := range answer.Runs {
		for i := range run.Count {
			switch {
			case run.Err != nil:
				err = run.Err
			case run.Delayed != nil:
				id := *run.Delayed
				id.Index += uint32(i)
				ids = append(ids, id.String())
			default:
				ids = append(ids, queue.MessageID{Segment: run.ID.Segment, Offset: run.ID.Offset + queue.Offset(i)}.String())
			}
		}
	}
	return ids, err
}

func (r *rig) sent(req produce.Request) []string { return must(r.send(r.System, req)) }

// refused checks that a call is refused as a whole.
func (r *rig) refused(p *system.System, req produce.Request, want queue.Code) error {
	r.t.Helper()
	_, err := p.Produce.Produce(r.t.Context(), req)
	r.code(err, want)
	return err
}

func (r *rig) seal() { must(r.Delay.Seal(r.t.Context(), "t", false)) }

func (r *rig) fence(token string) uint64 { return must(r.Topics.Fence(r.t.Context(), "t", token, nil)) }

func (r *rig) split(p *system.System, seg *record.Segment) error {
	_, err := p.Scale.Split(r.t.Context(), scale.SplitRequest{Topic: "t", Segment: seg.ID})
	return err
}

func (r *rig) status(name string) topics.Status { return must(r.Topics.Status(r.t.Context(), name)) }

// backstop runs the scheduled promotion after some time.
func (r *rig) backstop(after time.Duration) {
	time.Sleep(after)
	_, _, err := r.Delay.PromoteAll(r.t.Context())
	r.code(err, "")
}

// ended checks that the seal is complete, with so many messages.
func (r *rig) ended(messages int) {
	r.t.Helper()
	st := r.status("t")
	r.equal("state, pending step and messages", []any{st.Topic.State, st.Topic.Pending, st.Messages}, []any{record.TopicSealed, "", messages})
	for _, h := range must(r.Topics.Heads(r.t.Context(), st.Map, st.Segments)) {
		r.equal("head closed", h.Sealed, true)
	}
}

func (r *rig) claim(p *system.System, wait time.Duration) consume.Claimed {
	return must(p.Consume.Claim(r.t.Context(), consume.ClaimRequest{Topic: "t", Subscription: "s", MaxMessages: 1000, Wait: wait}))
}

func receipts(c consume.Claimed) (out []queue.Receipt) {
	for _, d := range c.Deliveries {
		out = append(out, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)})
	}
	return out
}

// drain consumes up to the end, and counts the messages.
func (r *rig) drain(p *system.System) (n int) {
	r.t.Helper()
	for range 100 {
		c := r.claim(p, 0)
		if c.End {
			return n
		}
		for _, one := range receipts(c) {
			n += int(one.Hi - one.Lo)
			r.code(must(p.Consume.Ack(r.t.Context(), "t", "s", []queue.Receipt{one}))[0], "")
		}
	}
	r.t.Error("the subscription finds no end")
	return n
}

// audit lets the compactor do all that it has to, and checks that no bytes are lost or left over.
func (r *rig) audit() {
	r.t.Helper()
	for range 8 {
		time.Sleep(queue.GracePeriod + time.Minute)
		must(r.Compact.Run(r.t.Context()))
	}
	r.equal("lost and leaked", compacttest.Audit(r.records.All(), nil, queue.MillisOf(time.Now())), compacttest.Findings{})
	must(r.Check(r.t.Context(), r.records, nil, fsck.Options{}, r))
}

func (r *rig) Found(f *fsck.Finding) error { return fmt.Errorf("the check found %+v", *f) }

func (r *rig) Progress(*fsck.Summary) error { return nil }

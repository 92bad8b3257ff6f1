package engine

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// sealFixture is a system whose first process has no faults. The topic under test is "t", and its subscription is "s".
type sealFixture struct{ *testsys.System }

func withSealFixture(t *testing.T, test func(ctx context.Context, fx *sealFixture)) {
	t.Helper()
	deps := system.Deps{Profile: testsys.Profile(t), KeepSealed: 2}
	deps.Profile.HeadProducers = 2
	testsys.Simulate(t, deps, func(s *testsys.System) { test(s.T.Context(), &sealFixture{s}) })
}

// eachFault runs test once for each store call that goes through plan, and each way in which that call can fail.
func eachFault(t *testing.T, test func(ctx context.Context, fx *sealFixture, plan *fault.Plan)) {
	t.Helper()
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		withSealFixture(t, func(ctx context.Context, fx *sealFixture) { test(ctx, fx, plan) })
	}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
}

// pausingProcess starts a process that pauses before one of its store calls, and runs meanwhile during the pause.
type pausingProcess func(meanwhile func()) *testsys.Process

// eachRace runs test once for each store call of the process that it starts with slow, pausing before that call, and
// once without a pause.
func eachRace(t *testing.T, test func(ctx context.Context, fx *sealFixture, slow pausingProcess)) {
	t.Helper()
	for n, raced := 1, true; raced; n++ {
		raced = false
		t.Run(fmt.Sprint("before call ", n), func(t *testing.T) {
			withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
				test(ctx, fx, func(meanwhile func()) *testsys.Process {
					return fx.processPausedAt(fault.Rule{Nth: n}, func() { raced = true; meanwhile() })
				})
			})
		})
	}
}

func (fx *sealFixture) processPausedAt(at fault.Rule, meanwhile func()) *testsys.Process {
	at.Fault = fault.Delay
	return fx.processWith(fault.NewPlan(fault.Options{Before: func(context.Context) { meanwhile() }}, at))
}

func (fx *sealFixture) processWith(plan *fault.Plan) *testsys.Process {
	return fx.NewProcess(testsys.WithMeta(fault.Meta(fx.Records, plan)))
}

// countedProcess starts a process and caches a topic's map in it. The returned function checks the store calls that the
// process has made since the previous check; anyCalls matches everything. The process does not maintain the
// activity index, whose calls do not depend on the request.
func (fx *sealFixture) countedProcess(name string) (*testsys.Process, func(want string)) {
	plan := fault.NewPlan(fault.Options{})
	p := fx.NewProcess(testsys.WithMeta(fault.Meta(fx.Records, plan)), func(d *system.Deps) { d.Profile.ActivityIndex = false })
	must(p.Catalog.Open(fx.T.Context(), name))
	seen := len(plan.Calls())
	return p, func(want string) {
		fx.T.Helper()
		counts := make(map[string]int)
		for _, c := range plan.Calls()[seen:] {
			op, _, _ := strings.Cut(c.Op, " (")
			seen++
			counts[op]++
		}
		var got []string
		for _, op := range slices.Sorted(maps.Keys(counts)) {
			got = append(got, fmt.Sprint(counts[op], " ", op))
		}
		if want != anyCalls {
			fx.wantEqual("store calls", strings.Join(got, ", "), want)
		}
	}
}

const anyCalls = "*"

func (fx *sealFixture) cachedProcess(name string) *testsys.Process {
	p, _ := fx.countedProcess(name)
	return p
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (fx *sealFixture) wantEqual(what string, got, want any) {
	fx.T.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		fx.T.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// wantCode checks that err has one of the codes; "" stands for no error.
func (fx *sealFixture) wantCode(err error, want ...queue.Code) {
	fx.T.Helper()
	if err == nil && !slices.Contains(want, "") || err != nil && !slices.Contains(want, queue.CodeOf(err)) {
		fx.T.Errorf("got error %v, want one of the codes %q", err, want)
	}
}

func (fx *sealFixture) create(name string, segments int) []*record.Segment {
	return fx.CreateTopic(name, topics.Config{MinSegments: segments, MaxSegments: 5000, Delays: record.DelaysAllowed}).Open
}

func (fx *sealFixture) subscribe(name, dead string) {
	fx.Subscribe("t", name, topics.SubscriptionConfig{DeadLetterTopic: dead, MaxDeliveries: min(len(dead), 1)})
}

// keyed returns a request of n messages with different keys.
func keyed(n int, delay time.Duration) produce.Request {
	req := produce.Request{Topic: "t"}
	for i := range n {
		req.Messages = append(req.Messages, produce.Message{Key: fmt.Append(nil, "key", i), Body: []byte("body"), Delay: delay, HasDelay: true})
	}
	return req
}

func idempotencyModes() map[string]produce.Idempotency {
	return map[string]produce.Idempotency{"none": {}, "producer": {ProducerID: "p", Sequence: 1}, "key": {IdempotencyKey: "k", BodyHash: "00"}}
}

// send returns the IDs of the messages that were stored, and an error if any was not.
func (fx *sealFixture) send(p *testsys.Process, req produce.Request) (ids []string, _ error) {
	result, err := p.Produce.Produce(fx.T.Context(), req)
	for _, run := range result.Runs {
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

func (fx *sealFixture) mustSend(req produce.Request) []string { return must(fx.send(fx.Process, req)) }

// wantRejected checks that a request is rejected as a whole, and returns the error.
func (fx *sealFixture) wantRejected(p *testsys.Process, req produce.Request, want queue.Code) error {
	fx.T.Helper()
	_, err := p.Produce.Produce(fx.T.Context(), req)
	fx.wantCode(err, want)
	return err
}

func (fx *sealFixture) seal() { must(fx.Delay.Seal(fx.T.Context(), "t", false)) }

func (fx *sealFixture) fence(token string) uint64 {
	return must(fx.Topics.Fence(fx.T.Context(), "t", token, nil))
}

func (fx *sealFixture) split(p *testsys.Process, seg *record.Segment) error {
	_, err := p.Scale.Split(fx.T.Context(), scale.SplitRequest{Topic: "t", Segment: seg.ID})
	return err
}

// promoteAfter waits, and then runs the scheduled promotion of all topics.
func (fx *sealFixture) promoteAfter(after time.Duration) {
	time.Sleep(after)
	_, _, err := delaytest.PromoteAll(fx.T.Context(), fx.Delay)
	fx.wantCode(err, "")
}

// wantSealed checks that the seal is complete, and that the topic has the given number of messages.
func (fx *sealFixture) wantSealed(messages int) {
	fx.T.Helper()
	st := fx.Status("t")
	fx.wantEqual("state, pending step and messages", []any{st.Topic.State, st.Topic.Pending, st.Messages}, []any{record.TopicSealed, "", messages})
	for _, h := range must(fx.Catalog.Heads(fx.T.Context(), st.Map, st.Segments)) {
		fx.wantEqual("head closed", h.Sealed, true)
	}
}

func (fx *sealFixture) claim(p *testsys.Process, wait time.Duration) consume.Claimed {
	return must(p.Consume.Claim(fx.T.Context(), consume.ClaimRequest{Topic: "t", Subscription: "s", MaxMessages: 1000, Wait: wait}))
}

// drain claims and acks up to the end of the topic, and returns the number of messages.
func (fx *sealFixture) drain(p *testsys.Process) (n int) {
	fx.T.Helper()
	for range 100 {
		c := fx.claim(p, 0)
		if c.End {
			return n
		}
		for _, receipt := range testsys.Receipts(c) {
			n += int(receipt.Hi - receipt.Lo)
			p.Ack("t", "s", receipt)
		}
	}
	fx.T.Error("the subscription does not reach the end of the topic")
	return n
}

// audit runs the compactor until it has nothing left to do, and checks that no data is lost or leaked.
func (fx *sealFixture) audit() {
	fx.T.Helper()
	for range 8 {
		time.Sleep(queue.GracePeriod + time.Minute)
		must(fx.Compact.Run(fx.T.Context()))
	}
	fx.Audit()
	fx.wantEqual("fsck findings", fx.Fsck(), []string{})
}

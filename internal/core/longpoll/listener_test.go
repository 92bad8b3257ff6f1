package longpoll_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const now = queue.Millis(1_000_000)

// fixedOutcome is a store whose writes all return err.
type fixedOutcome struct {
	meta.Store
	err error
}

func (s fixedOutcome) Transact(context.Context, []meta.Op) ([]meta.Result, error) { return nil, s.err }

type countingRelay struct {
	notify.Relay
	hints int
}

func (r *countingRelay) Publish(notify.Hint) { r.hints++ }

// topic has the ID "t" and the segment "seg".
type topic struct{}

func (topic) ID() queue.TopicID                  { return "t" }
func (topic) HasSegment(id queue.SegmentID) bool { return id == "seg" }

func observed(err error) (meta.Store, *notify.Hub, *countingRelay) {
	hub, relay := notify.NewHub(), new(countingRelay)
	hub.Relay = relay
	return meta.Observe(fixedOutcome{err: err}, longpoll.Listener(hub, now.Time)), hub, relay
}

var (
	plain   = record.WakeScope{Topic: "t", Independent: true}
	ordered = record.WakeScope{Topic: "t"}
	first   = record.OffsetRange{Lo: 0, Hi: 1}
	second  = record.OffsetRange{Lo: 1, Hi: 2}

	appendOne = record.Append{Topic: "t", Segment: "seg", Refs: make([]record.Ref, 1)}
)

func ack(scope record.WakeScope) record.AckUpdate {
	return record.AckUpdate{Subscription: "s", Segment: "seg", Done: []record.OffsetRange{first}, Wake: scope}
}

func claimUntil(expires queue.Millis) []record.Claim {
	return []record.Claim{{Parts: []record.Part{{OffsetRange: first, Expires: expires}}}}
}

func retryAt(due queue.Millis) []record.Retry {
	return []record.Retry{{OffsetRange: first, NotBefore: due}}
}

func TestWritesThatWakePolls(t *testing.T) {
	soon, late := now.Add(queue.MaxWait), now.Add(time.Hour)
	rejected := func(reason meta.Reason) error { return meta.FailCondition(appendOne, &meta.Item{}, reason) }
	release := func(due queue.Millis) meta.Op {
		return record.AckUpdate{Subscription: "s", Release: retryAt(due), Wake: plain}
	}
	done := []record.OffsetRange{first}
	for name, c := range map[string]struct {
		op             meta.Op
		err            error
		awaitsCapacity bool
		wakes          bool
	}{
		"append":                         {op: appendOne, wakes: true},
		"append with an unknown outcome": {op: appendOne, err: &queue.Error{Kind: queue.KindOutcomeUnknown}, wakes: true},
		"append that arrived earlier":    {op: appendOne, err: rejected(meta.ReasonDuplicate), wakes: true},
		"append whose source is gone":    {op: appendOne, err: meta.FailCondition(appendOne, nil, meta.ReasonAbsent), wakes: true},
		"append to a sealed segment":     {op: appendOne, err: rejected(meta.ReasonSealed)},
		"throttled append":               {op: appendOne, err: &queue.Error{Kind: queue.KindThrottled}},
		"sequence barrier":               {op: record.Append{Topic: "t"}},
		"short delay":                    {op: meta.Put{Record: &record.Delayed{Topic: "t", Visible: soon}}, wakes: true},
		"long delay":                     {op: meta.Put{Record: &record.Delayed{Topic: "t", Visible: soon + 1}}},

		"ack":                                  {op: ack(plain)},
		"ack by key":                           {op: ack(ordered), wakes: true},
		"ack without a scope":                  {op: ack(record.WakeScope{}), wakes: true},
		"ack at the in-flight limit":           {op: ack(plain), awaitsCapacity: true, wakes: true},
		"release":                              {op: release(soon), wakes: true},
		"release that arrived earlier":         {op: release(now), err: rejected(meta.ReasonClaim), wakes: true},
		"long release":                         {op: release(late)},
		"long release at the in-flight limit":  {op: release(late), awaitsCapacity: true, wakes: true},
		"extension beyond the end of any poll": {op: record.AckUpdate{Extend: done, Until: late, Wake: plain}},

		"claim":                      {op: record.ClaimUpdate{To: 2, Add: claimUntil(soon), Done: []record.OffsetRange{second}, Wake: ordered}},
		"claim that skips a message": {op: record.ClaimUpdate{To: 1, AddRetries: retryAt(0), Wake: ordered}},
		"claim of an expired claim":  {op: record.ClaimUpdate{Drop: claimUntil(now), AddRetries: retryAt(now - 1), Wake: ordered}},
		"claim of a due retry":       {op: record.ClaimUpdate{DropRetries: retryAt(now), Add: claimUntil(soon), Wake: ordered}},
		"claim with an ack":          {op: record.ClaimUpdate{Drop: claimUntil(late), Done: done, Wake: plain}},
		"claim with an ack by key":   {op: record.ClaimUpdate{Drop: claimUntil(late), Done: done, Wake: ordered}, wakes: true},
		"conflict of such a claim":   {op: record.ClaimUpdate{Drop: claimUntil(late), Done: done, Wake: ordered}, err: rejected(meta.ReasonClaim)},
		"conditional release":        {op: record.ClaimUpdate{Drop: claimUntil(late), AddRetries: retryAt(now), Wake: plain}, wakes: true},
		"advanced retry":             {op: record.ClaimUpdate{DropRetries: retryAt(late), AddRetries: retryAt(now), Wake: plain}, wakes: true},
		"unchanged retry":            {op: record.ClaimUpdate{DropRetries: retryAt(soon), AddRetries: retryAt(soon), Wake: plain}},
		"split":                      {op: record.ClaimUpdate{Segment: "seg", Drop: claimUntil(late), Done: done, Split: record.Leaves{Version: 1}}},
	} {
		t.Run(name, func(t *testing.T) {
			store, hub, relay := observed(c.err)
			signal, stop, _ := hub.Watch(topic{}, 0)
			defer stop()
			stopAwaiting := hub.AwaitCapacity("s")
			if !c.awaitsCapacity {
				stopAwaiting()
			}
			_, _ = store.Transact(t.Context(), []meta.Op{c.op, c.op}) // the error is the case's
			woken := false
			select {
			case <-signal:
				woken = true
			default:
			}
			if woken != c.wakes || (relay.hints == 1) != c.wakes || relay.hints > 1 {
				t.Errorf("woken is %t with %d hints for other processes, want %t and one hint per wake-up", woken, relay.hints, c.wakes)
			}
		})
	}
}

func TestDeferredSignalsAreSentOnce(t *testing.T) {
	store, _, relay := observed(nil)
	ctx, flush := longpoll.DeferSignals(t.Context())
	write := func() { _, _ = store.Transact(ctx, []meta.Op{appendOne}) }
	for i, step := range []struct {
		do    func()
		hints int
	}{{write, 0}, {write, 0}, {flush, 1}, {write, 2}} {
		step.do()
		if relay.hints != step.hints {
			t.Fatalf("got %d hints after step %d, want %d", relay.hints, i, step.hints)
		}
	}
}

func TestListenerAllocatesNothing(t *testing.T) {
	store, _, _ := observed(nil)
	ops := []meta.Op{appendOne, ack(ordered), record.ClaimUpdate{Drop: claimUntil(now + 1), AddRetries: retryAt(now), Wake: plain}}
	ctx := t.Context()
	if n := testing.AllocsPerRun(10, func() { _, _ = store.Transact(ctx, ops) }); n != 0 {
		t.Errorf("got %v allocations per write, want none", n)
	}
}

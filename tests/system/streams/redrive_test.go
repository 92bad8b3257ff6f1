package streams

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// redriving runs a test on the topics "t", whose subscription "s" has dead letters, and "dead". Waits take no time.
func redriving(t *testing.T, cfg topics.Config, test func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.create("dead", cfg)
		r.create("t", cfg)
		r.failing("t", "s")
		test(r)
	})
}

func (r *rig) failing(topic, sub string) {
	cfg := topics.SubscriptionConfig{Ordering: record.OrderingKey, MaxDeliveries: 1, DeadLetterTopic: "dead"}
	r.ok(r.Topics.CreateSubscription(r.t.Context(), topic, sub, cfg, topics.Start{}))
}

// settle takes all that a subscription has, and rejects it for a reason, or acknowledges it. Nothing may have been delivered before.
func (r *rig) settle(topic, sub, reason string) (out []message) {
	r.t.Helper()
	for ctx := r.t.Context(); ; {
		r.pass(3 * time.Second)
		got, err := r.Consume.Claim(ctx, consume.ClaimRequest{Topic: topic, Subscription: sub, MaxMessages: 1000})
		if r.ok(err); len(got.Deliveries) == 0 {
			return out
		}
		for _, d := range got.Deliveries {
			if out = append(out, r.decode(d)...); d.Attempt != 1 {
				r.t.Fatalf("attempt %d", d.Attempt)
			}
		}
		if reason == "" {
			r.ok(r.Consume.Ack(ctx, topic, sub, receipts(got)))
		} else {
			r.ok(r.Consume.Release(ctx, topic, sub, receipts(got), consume.ReleaseOptions{DeadLetter: true, Reason: reason}))
		}
	}
}

func (r *rig) deadLetters(calls int) []message {
	r.send("t", calls)
	return r.settle("t", "s", "bug")
}

// receives holds that a subscription has these keys and bodies, in the order of each key, and no others.
func (r *rig) receives(topic, sub string, want []message) {
	r.t.Helper()
	plain := func(msgs []message) (out []message) {
		for _, m := range msgs {
			out = append(out, message{key: m.key, body: m.body})
		}
		return out
	}
	r.same(topic+"/"+sub, plain(r.settle(topic, sub, "")), plain(want))
}

func (r *rig) startRedrive(cfg record.RedriveConfig) string {
	r.t.Helper()
	begun, _, err := r.Redrive.Start(r.t.Context(), "dead", cfg)
	r.ok(err)
	return begun.ID
}

// finishes runs a redrive, and compares how "STATE MOVED/UNMATCHED/SKIPPED/LEFT REASON" begins.
func (r *rig) finishes(id, want string) {
	r.t.Helper()
	r.ok(r.Redrive.Run(r.t.Context()))
	end, err := r.Redrive.Get(r.t.Context(), "dead", id)
	r.ok(err)
	if got := fmt.Sprintf("%s %d/%d/%d/%d %s", end.State, end.Moved, end.Unmatched, end.Skipped, end.Remaining(), end.Reason); !strings.HasPrefix(got, want) {
		r.t.Fatalf("%q, want %q", got, want)
	}
}

func (r *rig) redrive(cfg record.RedriveConfig, want string) {
	r.t.Helper()
	r.finishes(r.startRedrive(cfg), want)
}

func TestRedriveGoesBackToOneSubscription(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		r.failing("t", "other")
		r.create("u", topics.Config{})
		r.failing("u", "s")
		var ofT, ofU []message
		for i := range 12 { // so that segments of the dead letters are archived
			ofT, ofU = append(ofT, r.deadLetters(5)...), append(ofU, r.send("u", 1)...)
			r.settle("u", "s", "bug")
			r.reshape("dead", i)
			r.reshape("t", i)
		}
		r.receives("t", "other", ofT)
		r.redrive(record.RedriveConfig{}, "done 216/0/0/0")
		if st, err := r.Consume.Status(r.t.Context(), "t", "other"); err != nil || st.Ready != 0 || st.HasOldest {
			t.Errorf("the other subscription: %+v, %v", st, err)
		}
		r.hours(1)
		r.same("the log", r.read("t"), ofT)
		r.receives("t", "other", nil)
		r.receives("u", "s", ofU)
		r.redrive(record.RedriveConfig{}, "done 0/0/0/0")

		r.settle("t", "s", "again")
		id := r.startRedrive(record.RedriveConfig{})
		later := r.deadLetters(2)
		r.reshape("dead", 0)
		later = append(later, r.deadLetters(2)...)
		r.finishes(id, "done 180/0/0/0")
		r.receives("t", "s", ofT)
		r.redrive(record.RedriveConfig{}, "done 12/0/0/0")
		r.receives("t", "s", later)
	})
}

func TestRedriveFilters(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		var sent []message
		for i := range 6 {
			n := fmt.Sprint(i)
			sent = append(sent, r.call("t", produce.Message{Key: []byte("k" + n), Body: []byte(n), Headers: map[string]string{"n": n}})...)
			r.settle("t", "s", "r"+n)
		}
		dead := r.read("dead")
		headers, err := queue.ParseFilter([]string{"n=4..9", queue.HeaderDeadReason + "!=r5"})
		r.ok(err)
		r.redrive(record.RedriveConfig{Filter: record.RedriveFilter{Reason: "r1", Key: []byte("k2")}}, "done 0/6/0/0")
		for i, f := range []record.RedriveFilter{{From: dead[1].at, Until: dead[2].at}, {Reason: "r2"}, {Key: []byte("k3")}, {Headers: headers.Headers}} {
			r.redrive(record.RedriveConfig{Filter: f}, fmt.Sprintf("done 1/%d/0/0", 5-i))
			r.receives("t", "s", sent[i+1:i+2])
		}
		r.receives("dead", "redrive", []message{sent[0], sent[5]})
		d, err := r.Consume.Message(r.t.Context(), "t", queue.MessageID{Segment: sent[0].id.Segment, Offset: 6})
		r.ok(err)
		if h := batch.Headers(d.Ref.Headers).Map(); len(h) != 3 || h[queue.HeaderRedriveSourceID] != dead[1].id.String() || h[queue.HeaderRedriveSubscription] != "s" {
			t.Errorf("headers: %v", h)
		}
		r.ok(r.Topics.CreateSubscription(r.t.Context(), "dead", "some", topics.SubscriptionConfig{Filter: headers}, topics.Start{}))
		r.redrive(record.RedriveConfig{Subscription: "some"}, "done 1/0/0/0")
		first, next, err := r.Redrive.List(r.t.Context(), "dead", "", 3)
		r.ok(err)
		rest, next, err := r.Redrive.List(r.t.Context(), "dead", next, 3)
		if err != nil || len(first) != 3 || len(rest) != 3 || next != "" || first[1].Unmatched != 2 {
			t.Errorf("pages of %d and %d, then %q: %v", len(first), len(rest), next, err)
		}
	})
}

func TestRedriveFindsWhatStayedInLeaves(t *testing.T) {
	for _, cfg := range []topics.SubscriptionConfig{{}, {Fair: true}, {Ordering: record.OrderingKey}} {
		redriving(t, topics.Config{}, func(r *rig) {
			r.System = system.New(system.Deps{Meta: r.store, Blob: r.blob, IDs: r.ids, Clock: r.clock, MaxCursorBytes: 150})
			r.ok(r.Topics.CreateSubscription(r.t.Context(), "dead", "look", cfg, topics.Start{}))
			sent := r.deadLetters(140)
			leaves := func() bool {
				return slices.ContainsFunc(r.store.All(), func(item meta.Item) bool { c, ok := item.Record.(*record.Cursor); return ok && c.Leaf != "" })
			}
			r.redrive(record.RedriveConfig{Filter: record.RedriveFilter{Key: []byte("k3")}}, "done 60/360/0/0")
			if !leaves() {
				t.Error("no leaves")
			}
			r.redrive(record.RedriveConfig{Filter: record.RedriveFilter{Key: []byte("k5")}}, "done 60/300/0/0")
			r.redrive(record.RedriveConfig{}, "done 300/0/0/0")
			r.receives("t", "s", sent)
			if r.receives("dead", "look", nil); leaves() {
				t.Error("leaves are left")
			}
		})
	}
}

// Two subscriptions have given up the same messages, which outlive both topics that they were in, and live by the rule of the third.
func TestRedriveToATopicOwnsItsBytes(t *testing.T) {
	for _, size := range []int{20, 5000} {
		for _, cfg := range []topics.Config{{}, {DefaultTTL: time.Hour, Retention: record.Retention{Age: time.Hour}}} {
			redriving(t, cfg, func(r *rig) {
				r.size = size
				r.failing("t", "other")
				r.create("to", topics.Config{DefaultTTL: 9 * time.Hour})
				sent := append(r.deadLetters(2), r.settle("t", "other", "bug")...)
				for _, sub := range []string{"a", "b", "late"} {
					r.failing("to", sub)
				}
				r.redrive(record.RedriveConfig{To: "to"}, "done 12/0/0/0")
				r.ok(r.Topics.Delete(r.t.Context(), "t"))
				r.ok(r.Topics.Delete(r.t.Context(), "dead"))
				r.hours(7)
				r.receives("to", "a", sent)
				r.receives("to", "b", sent)
				r.hours(2)
				r.receives("to", "late", nil)
				r.ok(r.Topics.Delete(r.t.Context(), "to"))
				r.hours(7)
				r.audit()
			})
		}
	}
}

func TestRedrivenValueReplacesNoNewerOne(t *testing.T) {
	redriving(t, topics.Config{Compaction: record.LatestPerKey}, func(r *rig) {
		r.call("t", produce.Message{Key: []byte("k"), Body: []byte("old")})
		r.settle("t", "s", "bug")
		newest := r.call("t", produce.Message{Key: []byte("k"), Body: []byte("new")})
		r.redrive(record.RedriveConfig{}, "done 1/0/0/0")
		r.settle("t", "s", "")
		r.hours(26)
		r.same("the log", r.read("t"), newest)
	})
}

func TestRedriveMeetsChanges(t *testing.T) {
	for name, c := range map[string]struct {
		to, want, gets string
		change         func(ctx context.Context, r *rig)
	}{
		"origin renamed, its name taken": {"", "done 3/0/0/0", "u", func(ctx context.Context, r *rig) {
			r.ok(r.Topics.Rename(ctx, "t", "u", false))
			r.create("t", topics.Config{})
			r.failing("t", "s")
		}},
		"origin made anew": {"", "done 3/0/0/0", "t", func(ctx context.Context, r *rig) {
			r.ok(r.Topics.Delete(ctx, "t"))
			r.create("t", topics.Config{})
			r.failing("t", "s")
		}},
		"origin has no dead letters": {"", `done 0/0/3/0 the subscription "s"`, "", func(ctx context.Context, r *rig) {
			r.ok(r.Topics.UpdateSubscription(ctx, "t", "s", wire.SubscriptionConfig{MaxDeliveries: new(0), DeadLetterTopic: new("")}))
		}},
		"claimed": {"", "done 2/0/1/0 a consumer", "", func(ctx context.Context, r *rig) {
			r.ok(r.Consume.Claim(ctx, consume.ClaimRequest{Topic: "dead", Subscription: "redrive", MaxMessages: 1}))
		}},
		"claim expired": {"", "done 3/0/0/0", "t", func(ctx context.Context, r *rig) {
			r.ok(r.Consume.Claim(ctx, consume.ClaimRequest{Topic: "dead", Subscription: "redrive", MaxMessages: 2}))
			r.pass(time.Minute)
		}},
		"origin sealed":       {"", `done 0/0/3/0 the topic "t" is sealed`, "", func(ctx context.Context, r *rig) { r.ok(r.Delay.Seal(ctx, "t", false)) }},
		"target renamed":      {"t", "done 3/0/0/0", "u", func(ctx context.Context, r *rig) { r.ok(r.Topics.Rename(ctx, "t", "u", false)) }},
		"target deleted":      {"t", `failed 0/0/0/3 the topic "t" was deleted`, "", func(ctx context.Context, r *rig) { r.ok(r.Topics.Delete(ctx, "t")) }},
		"renamed":             {"", "done 3/0/0/0", "t", func(ctx context.Context, r *rig) { r.ok(r.Topics.Rename(ctx, "dead", "d", true)) }},
		"sealed":              {"", "done 3/0/0/0", "t", func(ctx context.Context, r *rig) { r.ok(r.Delay.Seal(ctx, "dead", false)) }},
		"paused":              {"", "done 3/0/0/0", "t", func(ctx context.Context, r *rig) { r.ok(r.Topics.Pause(ctx, "dead", true)) }},
		"purged":              {"", "done 0/0/0/0", "", func(ctx context.Context, r *rig) { r.ok(r.Delay.Purge(ctx, "dead")) }},
		"subscription purged": {"", "failed 0/0/0/3", "", func(ctx context.Context, r *rig) { r.ok(r.Consume.Purge(ctx, "dead", "redrive")) }},
		"expired":             {"", "done 0/0/0/0", "", func(_ context.Context, r *rig) { r.pass(time.Hour) }},
	} {
		t.Run(name, func(t *testing.T) {
			redriving(t, topics.Config{DefaultTTL: time.Hour}, func(r *rig) {
				sent := r.deadLetters(1)
				id := r.startRedrive(record.RedriveConfig{To: c.to})
				c.change(r.t.Context(), r)
				if r.finishes(id, c.want); c.gets != "" {
					r.receives(c.gets, "s", sent)
				}
			})
		})
	}
}

func TestRedriveRefusals(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		ctx := r.t.Context()
		r.send("dead", 1)
		r.redrive(record.RedriveConfig{}, "done 0/0/3/0 the message is not a dead letter")
		if id := r.startRedrive(record.RedriveConfig{}); r.startRedrive(record.RedriveConfig{}) != id {
			t.Error("the same call started another")
		}
		r.drain("dead", "look")
		for want, cfg := range map[string]record.RedriveConfig{
			"look, redrive":        {},
			"with other settings":  {Subscription: "redrive", Rate: 1},
			"no such subscription": {Subscription: "s"},
			"must not be":          {To: "dead"},
			"rate":                 {Rate: -1},
			"filter.until":         {Filter: record.RedriveFilter{From: 2, Until: 2}},
			"filter.headers.a":     {Filter: record.RedriveFilter{Headers: queue.HeaderFilter{"a": nil}}},
		} {
			if err := errOf(r.Redrive.Start(ctx, "dead", cfg)); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%v, want %q", err, want)
			}
		}
		r.ok(r.Topics.Delete(ctx, "dead"))
		for _, want := range []int{1, 0} {
			if rep, err := r.Scale.Run(ctx); err != nil || rep.Redrives != want {
				t.Errorf("the leader finds %d, want %d: %v", rep.Redrives, want, err)
			}
			r.ok(r.Redrive.Run(ctx))
		}
	})
}

func TestRedriveKeepsItsRateUntilCanceled(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		sent := r.deadLetters(30)
		id := r.startRedrive(record.RedriveConfig{Rate: 10})
		time.Sleep(time.Until(r.clock()))
		for range 3 { // the rate holds for all of them together
			go func() { _ = system.New(system.Deps{Meta: r.store, Blob: r.blob}).Redrive.Run(r.t.Context()) }()
			time.Sleep(1100 * time.Millisecond)
		}
		r.ok(r.Redrive.Cancel(r.t.Context(), "dead", id))
		time.Sleep(time.Minute)
		r.finishes(id, "canceled 40/0/0/50")
		r.redrive(record.RedriveConfig{}, "done 50/0/0/0")
		r.receives("t", "s", sent)
	})
}

func TestRedriveStoreCalls(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		r.call("t", slices.Repeat([]produce.Message{{Body: []byte("x")}}, 320)...)
		r.settle("t", "s", "bug")
		r.startRedrive(record.RedriveConfig{})
		plan, calls := fault.NewPlan(fault.Options{}), make(map[string]int)
		r.ok(r.process(fault.Meta(r.store, plan)).Redrive.Run(r.t.Context()))
		for _, c := range plan.Calls() {
			calls[strings.Fields(c.Op)[0]]++
		}
		// Each of ten steps reads topic, cursor, head and a page, and its transaction is followed by a roll.
		if got, want := fmt.Sprint(calls), "map[get:24 query:25 transact:21]"; got != want {
			t.Errorf("%s, want %s\n%s", got, want, plan.Trace())
		}
	})
}

func TestRedriveAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		redriving(t, topics.Config{}, func(r *rig) {
			ctx, sent := r.t.Context(), r.deadLetters(1)
			r.reshape("t", 0)
			weak := r.process(fault.Meta(r.store, plan)).Redrive
			if begun, _, err := weak.Start(ctx, "dead", record.RedriveConfig{}); err == nil {
				_, _ = weak.Cancel(ctx, "dead", begun.ID)
			}
			_, _, _ = weak.Start(ctx, "dead", record.RedriveConfig{Rate: 2})
			_ = weak.Run(ctx)
			r.ok(r.Redrive.Run(ctx))
			r.redrive(record.RedriveConfig{}, "done")
			plan.Release()
			r.ok(r.Redrive.Run(ctx))
			all, _, err := r.Redrive.List(ctx, "dead", "", 10)
			r.ok(err)
			moved := uint64(0)
			for _, one := range all {
				if moved += one.Moved; one.State == record.RedriveRunning {
					t.Error("one still runs")
				}
			}
			if found := r.fsck(); moved != 3 || len(found) > 0 {
				t.Errorf("%d were counted; fsck: %v", moved, found)
			}
			r.receives("t", "s", sent)
			r.receives("dead", "redrive", nil)
		})
	}, append(fault.DefaultFaults(), fault.Throttle, fault.Late, fault.Repeat)...)
}

package engine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// withDeadLetterTopic runs test in a synctest bubble, with the topic "t" whose subscription "s" dead-letters to "dead".
func withDeadLetterTopic(t *testing.T, cfg topics.Config, test func(fx *streamFixture)) {
	faketime.Test(t, func(t *testing.T) {
		fx := newStreamFixture(t)
		fx.CreateTopic("dead", cfg)
		fx.CreateTopic("t", cfg)
		fx.subscribeWithDeadLetters("t", "s")
		test(fx)
	})
}

func (fx *streamFixture) subscribeWithDeadLetters(topic, sub string) {
	cfg := topics.SubscriptionConfig{Ordering: record.OrderingKey, MaxDeliveries: 1, DeadLetterTopic: "dead"}
	fx.Must(fx.Topics.CreateSubscription(fx.T.Context(), topic, sub, cfg, topics.Start{}))
}

// settle claims all messages of a subscription and dead-letters them with the given reason, or acks them if it is
// empty. Each must be on its first delivery attempt.
func (fx *streamFixture) settle(topic, sub, reason string) (out []message) {
	fx.T.Helper()
	for ctx := fx.T.Context(); ; {
		fx.Advance(3 * time.Second)
		got, err := fx.Consume.Claim(ctx, consume.ClaimRequest{Topic: topic, Subscription: sub, MaxMessages: 1000})
		fx.Must(err)
		if len(got.Deliveries) == 0 {
			return out
		}
		for _, d := range got.Deliveries {
			out = append(out, fx.decode(d)...)
			if d.Attempt != 1 {
				fx.T.Fatalf("got delivery attempt %d, want 1", d.Attempt)
			}
		}
		if reason == "" {
			fx.Must(fx.Consume.Ack(ctx, topic, sub, testsys.Receipts(got)))
		} else {
			fx.Must(fx.Consume.Release(ctx, topic, sub, testsys.Receipts(got), consume.ReleaseOptions{DeadLetter: true, Reason: reason}))
		}
	}
}

func (fx *streamFixture) deadLetters(batches int) []message {
	fx.send("t", batches)
	return fx.settle("t", "s", "bug")
}

// wantDelivered checks that a subscription delivers exactly these keys and bodies, in order within each key.
func (fx *streamFixture) wantDelivered(topic, sub string, want []message) {
	fx.T.Helper()
	plain := func(msgs []message) (out []message) {
		for _, m := range msgs {
			out = append(out, message{key: m.key, body: m.body})
		}
		return out
	}
	fx.wantSame(topic+"/"+sub, plain(fx.settle(topic, sub, "")), plain(want))
}

func (fx *streamFixture) startRedrive(cfg record.RedriveConfig) string {
	fx.T.Helper()
	started, _, err := fx.Redrive.Start(fx.T.Context(), "dead", cfg)
	fx.Must(err)
	return started.ID
}

// finishRedrive runs a redrive to its end. want is a prefix of "STATE MOVED/UNMATCHED/SKIPPED/REMAINING REASON".
func (fx *streamFixture) finishRedrive(id, want string) {
	fx.T.Helper()
	fx.Must(fx.Redrive.Run(fx.T.Context()))
	end, err := fx.Redrive.Get(fx.T.Context(), "dead", id)
	fx.Must(err)
	if got := fmt.Sprintf("%s %d/%d/%d/%d %s", end.State, end.Moved, end.Unmatched, end.Skipped, end.Remaining(),
		end.Reason); !strings.HasPrefix(got, want) {
		fx.T.Fatalf("got redrive result %q, want %q", got, want)
	}
}

func (fx *streamFixture) redrive(cfg record.RedriveConfig, want string) {
	fx.T.Helper()
	fx.finishRedrive(fx.startRedrive(cfg), want)
}

func TestRedriveGoesBackToOneSubscription(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		fx.subscribeWithDeadLetters("t", "other")
		fx.CreateTopic("u", topics.Config{})
		fx.subscribeWithDeadLetters("u", "s")
		var fromT, fromU []message
		for i := range 12 { // so that segments of the dead-letter topic are archived
			fromT, fromU = append(fromT, fx.deadLetters(5)...), append(fromU, fx.send("u", 1)...)
			fx.settle("u", "s", "bug")
			fx.reshape("dead", i)
			fx.reshape("t", i)
		}
		fx.wantDelivered("t", "other", fromT)
		fx.redrive(record.RedriveConfig{}, "done 216/0/0/0")
		if st, err := fx.Backlog.Status(fx.T.Context(), "t", "other"); err != nil || st.Ready != 0 || st.HasOldest {
			t.Errorf("got status %+v, %v for the other subscription, want nothing ready", st, err)
		}
		fx.compactHours(1)
		fx.wantSame("the log", fx.read("t"), fromT)
		fx.wantDelivered("t", "other", nil)
		fx.wantDelivered("u", "s", fromU)
		fx.redrive(record.RedriveConfig{}, "done 0/0/0/0")

		fx.settle("t", "s", "again")
		id := fx.startRedrive(record.RedriveConfig{})
		later := fx.deadLetters(2)
		fx.reshape("dead", 0)
		later = append(later, fx.deadLetters(2)...)
		fx.finishRedrive(id, "done 180/0/0/0")
		fx.wantDelivered("t", "s", fromT)
		fx.redrive(record.RedriveConfig{}, "done 12/0/0/0")
		fx.wantDelivered("t", "s", later)
	})
}

func TestRedriveFilters(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		var sent []message
		for i := range 6 {
			n := fmt.Sprint(i)
			sent = append(sent, fx.sendBatch("t", produce.Message{Key: []byte("k" + n), Body: []byte(n), Headers: map[string]string{"n": n}})...)
			fx.settle("t", "s", "r"+n)
		}
		dead := fx.read("dead")
		headers, err := queue.ParseFilter([]string{"n=4..9", queue.HeaderDeadReason + "!=r5"})
		fx.Must(err)
		fx.redrive(record.RedriveConfig{Filter: record.RedriveFilter{Reason: "r1", Key: []byte("k2")}}, "done 0/6/0/0")
		for i, f := range []record.RedriveFilter{{From: dead[1].at, Until: dead[2].at}, {Reason: "r2"}, {Key: []byte("k3")}, {Headers: headers.Headers}} {
			fx.redrive(record.RedriveConfig{Filter: f}, fmt.Sprintf("done 1/%d/0/0", 5-i))
			fx.wantDelivered("t", "s", sent[i+1:i+2])
		}
		fx.wantDelivered("dead", "redrive", []message{sent[0], sent[5]})
		d, err := fx.LogRead.Message(fx.T.Context(), "t", queue.MessageID{Segment: sent[0].id.Segment, Offset: 6})
		fx.Must(err)
		if h := batch.Headers(d.Ref.Headers).Map(); len(h) != 3 || h[queue.HeaderRedriveSourceID] != dead[1].id.String() ||
			h[queue.HeaderRedriveSubscription] != "s" {
			t.Errorf("got headers %v, want three, with the redrive's source ID and subscription", h)
		}
		fx.Must(fx.Topics.CreateSubscription(fx.T.Context(), "dead", "some", topics.SubscriptionConfig{Filter: headers}, topics.Start{}))
		fx.redrive(record.RedriveConfig{Subscription: "some"}, "done 1/0/0/0")
		first, next, err := fx.Redrive.List(fx.T.Context(), "dead", "", 3)
		fx.Must(err)
		rest, next, err := fx.Redrive.List(fx.T.Context(), "dead", next, 3)
		if err != nil || len(first) != 3 || len(rest) != 3 || next != "" || first[1].Unmatched != 2 {
			t.Errorf("got pages of %d and %d redrives, next cursor %q, %v; want two pages of 3", len(first), len(rest), next, err)
		}
	})
}

func TestRedriveFindsMessagesRemainingInLeaves(t *testing.T) {
	for _, cfg := range []topics.SubscriptionConfig{{}, {Fair: true}, {Ordering: record.OrderingKey}} {
		withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
			fx.Process = testsys.New(fx.Stores, system.Deps{Profile: testsys.Profile(t), MaxCursorBytes: 150}).Process
			fx.Must(fx.Topics.CreateSubscription(fx.T.Context(), "dead", "look", cfg, topics.Start{}))
			sent := fx.deadLetters(140)
			if cfg.TracksKeys() { // only messages that a claim has reached move to chains
				receipts := testsys.Receipts(fx.Claim("dead", "look", len(sent)))
				fx.Must(fx.Consume.Release(fx.T.Context(), "dead", "look", receipts, consume.ReleaseOptions{Uncounted: true}))
			}
			leaves := func() bool {
				return slices.ContainsFunc(fx.Records.All(), func(item meta.Item) bool {
					c, ok := item.Record.(*record.Cursor)
					return ok && c.Leaf != ""
				})
			}
			fx.redrive(record.RedriveConfig{Filter: record.RedriveFilter{Key: []byte("k3")}}, "done 60/360/0/0")
			if !leaves() {
				t.Error("the cursor has not split into leaves")
			}
			fx.redrive(record.RedriveConfig{Filter: record.RedriveFilter{Key: []byte("k5")}}, "done 60/300/0/0")
			fx.redrive(record.RedriveConfig{}, "done 300/0/0/0")
			fx.wantDelivered("t", "s", sent)
			fx.wantDelivered("dead", "look", nil)
			if leaves() {
				t.Error("leaves are left")
			}
		})
	}
}

// Two subscriptions have dead-lettered the same messages. After the redrive, the messages outlive both earlier topics
// and expire by the target topic's TTL.
func TestRedriveToATopicOwnsItsBytes(t *testing.T) {
	for _, size := range []int{20, 5000} {
		for _, cfg := range []topics.Config{{}, {DefaultTTL: time.Hour, Retention: record.Retention{Age: time.Hour}}} {
			withDeadLetterTopic(t, cfg, func(fx *streamFixture) {
				fx.bodySize = size
				fx.subscribeWithDeadLetters("t", "other")
				fx.CreateTopic("to", topics.Config{DefaultTTL: 9 * time.Hour})
				sent := append(fx.deadLetters(2), fx.settle("t", "other", "bug")...)
				for _, sub := range []string{"a", "b", "late"} {
					fx.subscribeWithDeadLetters("to", sub)
				}
				fx.redrive(record.RedriveConfig{To: "to"}, "done 12/0/0/0")
				fx.Must(fx.Topics.Delete(fx.T.Context(), "t"))
				fx.Must(fx.Topics.Delete(fx.T.Context(), "dead"))
				fx.compactHours(7)
				fx.wantDelivered("to", "a", sent)
				fx.wantDelivered("to", "b", sent)
				fx.compactHours(2)
				fx.wantDelivered("to", "late", nil)
				fx.Must(fx.Topics.Delete(fx.T.Context(), "to"))
				fx.compactHours(7)
				fx.audit()
			})
		}
	}
}

func TestRedrivenValueDoesNotReplaceNewerValue(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{Compaction: record.LatestPerKey}, func(fx *streamFixture) {
		fx.sendBatch("t", produce.Message{Key: []byte("k"), Body: []byte("old")})
		fx.settle("t", "s", "bug")
		newest := fx.sendBatch("t", produce.Message{Key: []byte("k"), Body: []byte("new")})
		fx.redrive(record.RedriveConfig{}, "done 1/0/0/0")
		fx.settle("t", "s", "")
		fx.compactHours(26)
		fx.wantSame("the log", fx.read("t"), newest)
	})
}

func TestRedriveAfterTopicsChange(t *testing.T) {
	for name, c := range map[string]struct {
		to, want, gets string
		change         func(ctx context.Context, fx *streamFixture)
	}{
		"origin renamed, its name taken": {"", "done 3/0/0/0", "u", func(ctx context.Context, fx *streamFixture) {
			fx.Must(fx.Topics.Rename(ctx, "t", "u", false))
			fx.CreateTopic("t", topics.Config{})
			fx.subscribeWithDeadLetters("t", "s")
		}},
		"origin recreated": {"", "done 3/0/0/0", "t", func(ctx context.Context, fx *streamFixture) {
			fx.Must(fx.Topics.Delete(ctx, "t"))
			fx.CreateTopic("t", topics.Config{})
			fx.subscribeWithDeadLetters("t", "s")
		}},
		"origin has no dead letters": {"", `done 0/0/3/0 the subscription "s"`, "", func(ctx context.Context, fx *streamFixture) {
			fx.Must(fx.Topics.UpdateSubscription(ctx, "t", "s", wire.SubscriptionConfig{MaxDeliveries: new(0), DeadLetterTopic: new("")}))
		}},
		"claimed": {"", "done 2/0/1/0 a consumer", "", func(ctx context.Context, fx *streamFixture) {
			fx.Must(fx.Consume.Claim(ctx, consume.ClaimRequest{Topic: "dead", Subscription: "redrive", MaxMessages: 1}))
		}},
		"claim expired": {"", "done 3/0/0/0", "t", func(ctx context.Context, fx *streamFixture) {
			fx.Must(fx.Consume.Claim(ctx, consume.ClaimRequest{Topic: "dead", Subscription: "redrive", MaxMessages: 2}))
			fx.Advance(time.Minute)
		}},
		"origin sealed": {"", `done 0/0/3/0 the topic "t" is sealed`, "", func(ctx context.Context, fx *streamFixture) {
			fx.Must(fx.Delay.Seal(ctx, "t", false))
		}},
		"target renamed": {"t", "done 3/0/0/0", "u", func(ctx context.Context, fx *streamFixture) { fx.Must(fx.Topics.Rename(ctx, "t", "u", false)) }},
		"target deleted": {"t", `failed 0/0/0/3 the topic "t" was deleted`, "", func(ctx context.Context, fx *streamFixture) {
			fx.Must(fx.Topics.Delete(ctx, "t"))
		}},
		"renamed": {"", "done 3/0/0/0", "t", func(ctx context.Context, fx *streamFixture) {
			fx.Must(fx.Topics.Rename(ctx, "dead", "d", true))
		}},
		"sealed": {"", "done 3/0/0/0", "t", func(ctx context.Context, fx *streamFixture) { fx.Must(fx.Delay.Seal(ctx, "dead", false)) }},
		"paused": {"", "done 3/0/0/0", "t", func(ctx context.Context, fx *streamFixture) { fx.Must(fx.Topics.Pause(ctx, "dead", true)) }},
		"purged": {"", "done 0/0/0/0", "", func(ctx context.Context, fx *streamFixture) { fx.Must(fx.Delay.Purge(ctx, "dead")) }},
		"subscription purged": {"", "failed 0/0/0/3", "", func(ctx context.Context, fx *streamFixture) {
			fx.Must(fx.Backlog.Purge(ctx, "dead", "redrive"))
		}},
		"expired": {"", "done 0/0/0/0", "", func(_ context.Context, fx *streamFixture) { fx.Advance(time.Hour) }},
	} {
		t.Run(name, func(t *testing.T) {
			withDeadLetterTopic(t, topics.Config{DefaultTTL: time.Hour}, func(fx *streamFixture) {
				sent := fx.deadLetters(1)
				id := fx.startRedrive(record.RedriveConfig{To: c.to})
				c.change(fx.T.Context(), fx)
				fx.finishRedrive(id, c.want)
				if c.gets != "" {
					fx.wantDelivered(c.gets, "s", sent)
				}
			})
		})
	}
}

func TestInvalidRedrivesAreRejected(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		ctx := fx.T.Context()
		fx.send("dead", 1)
		fx.redrive(record.RedriveConfig{}, "done 0/0/3/0 the message is not a dead letter")
		if id := fx.startRedrive(record.RedriveConfig{}); fx.startRedrive(record.RedriveConfig{}) != id {
			t.Error("repeating the request started a second redrive")
		}
		fx.drain("dead", "look")
		for want, cfg := range map[string]record.RedriveConfig{
			"look, redrive":        {},
			"with other settings":  {Subscription: "redrive", Rate: 1},
			"no such subscription": {Subscription: "s"},
			"must not be":          {To: "dead"},
			"rate":                 {Rate: -1},
			"filter.until":         {Filter: record.RedriveFilter{From: 2, Until: 2}},
			"filter.headers.a":     {Filter: record.RedriveFilter{Headers: queue.HeaderFilter{"a": nil}}},
		} {
			if err := errOf(fx.Redrive.Start(ctx, "dead", cfg)); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got error %v, want %q", err, want)
			}
		}
		fx.Must(fx.Topics.Delete(ctx, "dead"))
		for _, want := range []int{1, 0} {
			if rep, err := fx.Scale.Run(ctx); err != nil || rep.Redrives != want {
				t.Errorf("the leader found %d redrives, want %d: %v", rep.Redrives, want, err)
			}
			fx.Must(fx.Redrive.Run(ctx))
		}
	})
}

func TestRedriveKeepsItsRateUntilCanceled(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		sent := fx.deadLetters(30)
		id := fx.startRedrive(record.RedriveConfig{Rate: 10})
		time.Sleep(time.Until(fx.Now()))
		for range 3 { // the rate limit applies to all processes together
			go func() {
				_ = system.New(system.Deps{Profile: testsys.Profile(t), Meta: fx.Records, Blob: fx.Objects, IDs: fx.IDs}).Redrive.Run(fx.T.Context())
			}()
			time.Sleep(1100 * time.Millisecond)
		}
		fx.Must(fx.Redrive.Cancel(fx.T.Context(), "dead", id))
		time.Sleep(time.Minute)
		fx.finishRedrive(id, "cancelled 40/0/0/50")
		fx.redrive(record.RedriveConfig{}, "done 50/0/0/0")
		fx.wantDelivered("t", "s", sent)
	})
}

func TestRedriveStoreCalls(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		fx.sendBatch("t", slices.Repeat([]produce.Message{{Body: []byte("x")}}, 320)...)
		fx.settle("t", "s", "bug")
		fx.startRedrive(record.RedriveConfig{})
		plan, calls := fault.NewPlan(fault.Options{}), make(map[string]int)
		fx.Must(fx.processOn(fault.Meta(fx.Records, plan)).Redrive.Run(fx.T.Context()))
		for _, c := range plan.Calls() {
			calls[strings.Fields(c.Op)[0]]++
		}
		// Each of the ten steps reads the topic, the cursor, the head and a page, and a roll follows its transaction. The
		// entry of the activity index is read once.
		const want = "map[get:25 query:25 transact:21]"
		if got := fmt.Sprint(calls); got != want {
			t.Errorf("got store calls %s, want %s\n%s", got, want, plan.Trace())
		}
	})
}

func TestRedriveSurvivesEachFault_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
			ctx, sent := fx.T.Context(), fx.deadLetters(1)
			fx.reshape("t", 0)
			faulty := fx.processOn(fault.Meta(fx.Records, plan)).Redrive
			if started, _, err := faulty.Start(ctx, "dead", record.RedriveConfig{}); err == nil {
				_, _ = faulty.Cancel(ctx, "dead", started.ID)
			}
			_, _, _ = faulty.Start(ctx, "dead", record.RedriveConfig{Rate: 2})
			_ = faulty.Run(ctx)
			fx.Must(fx.Redrive.Run(ctx))
			fx.redrive(record.RedriveConfig{}, "done")
			plan.Release()
			fx.Must(fx.Redrive.Run(ctx))
			all, _, err := fx.Redrive.List(ctx, "dead", "", 10)
			fx.Must(err)
			moved := uint64(0)
			for _, run := range all {
				moved += run.Moved
				if run.State == record.RedriveRunning {
					t.Error("a redrive is still running")
				}
			}
			if found := fx.Fsck(); moved != 3 || len(found) > 0 {
				t.Errorf("got %d moved messages and fsck findings %v, want 3 and none", moved, found)
			}
			fx.wantDelivered("t", "s", sent)
			fx.wantDelivered("dead", "redrive", nil)
		})
	}, append(fault.DefaultFaults(), fault.Throttle, fault.Late, fault.Repeat)...)
}

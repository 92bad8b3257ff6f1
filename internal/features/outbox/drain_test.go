package outbox_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/features/outbox"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestExactlyOnceWithAFaultAtEachStoreCall(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, func(f *fixture) {
			f.db.enqueue(numbered(0, 10, "a", "missing", "b")...)
			_, stop := f.start(f.db, testsys.WithFaults(plan))
			time.Sleep(time.Second + time.Millisecond)
			stop()
			f.takeOver(plan)
			plan.Release()
			time.Sleep(7 * time.Second)
			f.send(numbered(10, 20, "a", "b")...)
			f.wantReceived("a", 20)
			f.wantReceived("b", 20)
			f.want("rejected", len(f.db.backup().rejected), 10)
			f.Audit()
		})
	}, append(fault.DefaultFaults(), fault.Repeat, fault.Late, fault.Throttle)...)
}

func TestExactlyOnceWithTwoDrainsAndRandomFaults(t *testing.T) {
	random := seed.Rand(t)
	faults := []fault.Fault{fault.FailBefore, fault.FailAfter, fault.Throttle, fault.Delay, fault.Late, fault.Repeat}
	for range 10 {
		simulate(t, func(f *fixture) {
			f.db.batchRows = 11
			var plans [2]*fault.Plan
			var stops [2]func()
			for i := range plans {
				var rules []fault.Rule
				for range 100 {
					rules = append(rules, fault.Rule{Nth: 1 + random.IntN(1000), Fault: faults[random.IntN(len(faults))]})
				}
				plans[i] = fault.NewPlan(fault.Options{Before: func(context.Context) { time.Sleep(7 * time.Second) }}, rules...)
				_, stops[i] = f.start(faultySource{f.db, rand.New(rand.NewPCG(random.Uint64(), 0))}, testsys.WithFaults(plans[i]))
			}
			for i := range 200 {
				f.send(numbered(2*i, 2*i+2, "a", "b")...)
				plans[random.IntN(2)].Release()
				if i%70 == 30 {
					f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: "a", Segment: f.Topic("a").Open[0].ID, Into: 2}))
				}
			}
			stops[0]()
			stops[1]()
			f.start(f.db)
			time.Sleep(20 * time.Second)
			f.wantReceived("a", 400)
			f.wantReceived("b", 400)
			f.Audit()
		})
	}
}

// lostBarrier is a store whose reads are never known to be durable.
type lostBarrier struct{ meta.Store }

func (lostBarrier) Barrier() meta.Barrier {
	return func(context.Context) error { return &queue.Error{Kind: queue.KindOutcomeUnknown} }
}

func TestRowsStayUntilTheCheckpointIsDurable(t *testing.T) {
	simulate(t, func(f *fixture) {
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Fault: fault.FailAfter})
		_, stop := f.start(f.db, testsys.WithMeta(lostBarrier{fault.Meta(f.Records, plan)}))
		f.send(numbered(0, 3, "a")...)
		stop()
		f.want("rows", len(f.db.backup().rows), 3)
		f.start(f.db)
		f.send()
		f.want("rows", len(f.db.backup().rows), 0)
		f.wantReceived("a", 3)
	})
}

func TestFailingTopicHoldsUpNoOther(t *testing.T) {
	for _, injected := range []fault.Fault{fault.Throttle, fault.Delay} {
		simulate(t, func(f *fixture) {
			f.db.batchRows = 10
			hang := fault.Options{Before: func(ctx context.Context) { <-ctx.Done() }}
			plan := fault.NewPlan(hang, fault.Rule{Op: "append", Key: record.HeadKey(f.Topic("b").Open[0].ID).PK, Fault: injected})
			f.start(f.db, testsys.WithFaults(plan))
			f.start(f.db, testsys.WithFaults(plan))
			f.send(append(numbered(0, 50, "b"), numbered(0, 50, "a")...)...)
			if injected == fault.Delay {
				time.Sleep(30 * time.Second)
			}
			f.wantReceived("a", 50)
			f.wantReceived("b", 0)
			plan.Heal()
			time.Sleep(2 * time.Minute)
			f.wantReceived("b", 50)
		})
	}
}

func TestFullTopicWaitsAndHoldsUpNoOther(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.db.batchRows = 10
		f.create("full", topics.Config{MaxBacklogBytes: 1})
		d, _ := f.start(f.db)
		f.send(append(numbered(0, 50, "full"), numbered(0, 50, "a")...)...)
		f.wantReceived("a", 50)
		f.want("stored", f.Status("full").Messages, uint64(10))
		f.want("the error names the limit", strings.Contains(f.status(d).LastError, "max_backlog_bytes"), true)
		f.Must(f.Topics.Update(f.t.Context(), "full", wire.TopicPatch{MaxBacklogBytes: new(int64)}))
		time.Sleep(10 * time.Second)
		f.wantReceived("full", 50)
	})
}

func TestStoreCalls(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.db.enqueue(numbered(0, 1, "b")...)
		f.start(f.db)
		time.Sleep(50 * time.Millisecond)
		f.WantOps("a batch", "append 1, put outbox checkpoint 1, put payload 1, transact 1", func() { f.send(numbered(1, 100, "b")...) })
		f.WantOps("ten idle seconds", "get outbox checkpoint 2, put lease 4", func() { time.Sleep(10 * time.Second) })
	})
}

func TestLeaseIsPerOutboxAndReleasedOnShutdown(t *testing.T) {
	simulate(t, func(f *fixture) {
		_, stop := f.start(f.db)
		f.send()
		other := &memorySource{ids: f.IDs, batchRows: 10}
		other.resume()
		other.enqueue(numbered(0, 5, "b")...)
		f.start(other)
		standby, _ := f.start(f.db)
		f.send()
		f.wantReceived("b", 5)
		f.want("draining", f.status(standby).Draining, false)
		stop()
		f.send(numbered(0, 5, "a")...)
		f.want("sent", f.status(standby).Sent, 5)
	})
}

func TestRejections(t *testing.T) {
	simulate(t, func(f *fixture) {
		ctx := f.t.Context()
		f.scope = "a"
		f.create("secret", topics.Config{})
		f.Must(f.Topics.MarkSealed(ctx, "secret", false))
		f.Must(f.Topics.Link(ctx, "a.sealed", "secret"))
		f.Must(f.Topics.Link(ctx, "a.link", "b"))
		f.start(f.db)
		large := make([]byte, 2<<20)
		f.send([]outboxdb.Row{
			{Topic: "a.missing"},
			{Topic: "a..b"},
			{Topic: "b"},
			{Topic: "a.sealed"},
			{Topic: "a", Key: "k", Body: []byte("0")},
			{Topic: "a", Key: "k", Body: large},
			{Topic: "a", Key: "k"},
			{Topic: "a", Key: "l", Held: true},
			{Topic: "a", Delay: new(time.Hour)},
			{Topic: "a", DedupID: "d"},
			{Topic: "a", Headers: map[string]string{"": ""}},
			{Topic: "a", Body: []byte("1")},
			{Topic: "a.link", Key: "k", Body: []byte("0")},
		}...)
		var codes []string
		for _, r := range f.db.backup().rejected {
			codes = append(codes, r.Code)
			f.want(r.Reason, strings.Contains(r.Reason, "secret"), false)
		}
		f.want("codes", codes, "[topic_not_found invalid_argument forbidden topic_sealed too_large held held invalid_argument invalid_argument invalid_argument]")
		f.wantReceived("a", 2)
		f.wantReceived("b", 1)

		f.Must(f.Topics.Rename(ctx, "a", "outside", false))
		time.Sleep(time.Minute)
		f.send(numbered(0, 1, "a", "outside")...)
		f.wantReceived("outside", 0)
	})
}

func TestDelaysAndDeduplication(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("c", topics.Config{DefaultDelay: time.Second, DedupWindow: time.Hour})
		f.start(f.db)
		rows := numbered(0, 400, "c")
		for i := range rows {
			if i < 200 {
				rows[i].Delay = new(time.Minute + time.Duration(i)*time.Millisecond)
			} else {
				rows[i].DedupID, rows[i].DeliverAt = string(rows[i].Body), new(time.Now().Add(time.Duration(i)*time.Second))
			}
		}
		f.send(append(rows, rows[200:]...)...)
		time.Sleep(58 * time.Second)
		f.wantReceived("c", 0)
		time.Sleep(240*time.Second + 500*time.Millisecond)
		f.wantReceived("c", 300)
	})
}

// Each row is in a batch of its own, and the last rows are enqueued after their time.
func TestRowsWithTheSameDeliveryTimeKeepTheirOrder(t *testing.T) {
	for name, dedup := range map[string]bool{"plain": false, "with dedup IDs": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.create("c", topics.Config{DefaultDelay: time.Minute, DedupWindow: time.Hour})
				f.start(f.db)
				at := time.Now().Add(40*time.Second + 500*time.Millisecond)
				for i, row := range numbered(0, 50, "c") {
					if i == 40 {
						f.wantReceived("c", 0)
					}
					row.DeliverAt = &at
					if dedup {
						row.DedupID = string(row.Body)
					}
					f.send(row)
				}
				f.wantReceived("c", 50)
			})
		})
	}
}

func TestPastDeliveryTimeNeedsNoDelays(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start(f.db)
		rows := numbered(0, 3, "a")
		rows[0].DeliverAt, rows[1].DeliverAt, rows[2].DeliverAt = new(time.Unix(0, 0)), new(time.Now()), new(time.Now().Add(time.Hour))
		f.send(rows...)
		f.wantReceived("a", 2)
		f.want("names the argument", strings.HasPrefix(f.db.backup().rejected[0].Reason, "deliver_at"), true)
	})
}

func TestLateRowsAreDeduplicatedByTheTimeOfEnqueuing(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("c", topics.Config{DedupWindow: 5 * time.Minute})
		for _, row := range numbered(0, 100, "c") {
			row.DedupID = "same"
			for range 2 {
				f.db.enqueue(row)
				time.Sleep(3 * time.Minute)
			}
		}
		drain, _ := f.start(f.db)
		time.Sleep(time.Minute)
		f.wantReceived("c", 100)
		f.want("duplicates", f.status(drain).Duplicates, 100)
	})
}

func TestDeduplicationScopeOfAFIFOQueue(t *testing.T) {
	for scope, want := range map[string]int{"queue": 1, "messageGroup": 2} {
		t.Run(scope, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.create("c", topics.Config{DedupWindow: time.Hour})
				f.Subscribe("c", record.SQSSubscription, topics.SubscriptionConfig{
					SQS: &record.SQSQueue{Attributes: map[string]string{"DeduplicationScope": scope}},
				})
				f.start(f.db)
				rows := numbered(0, 2, "c")
				rows[0].DedupID, rows[1].DedupID = "d", "d"
				f.send(append(rows, rows...)...)
				f.wantReceived("c", want)
			})
		})
	}
}

func TestRejectionsAndAStopAreLoggedDespiteOtherErrors(t *testing.T) {
	simulate(t, func(f *fixture) {
		_, stop := f.start(f.db)
		f.send(outboxdb.Row{Topic: "missing"})
		db := f.db.backup()
		f.send(outboxdb.Row{Topic: "missing"})
		f.db.restore(db) // until the restored heartbeat expires, the drain reports another deployment
		time.Sleep(2 * outboxdb.HeartbeatTTL)
		stop()
		for _, text := range []string{"were rejected", "another deployment drains", "the outbox has stopped"} {
			f.want(text, strings.Count(f.log.String(), text), 1)
		}
	})
}

func TestRestoreOfOneDatabaseStopsTheDrain(t *testing.T) {
	for name, c := range map[string]struct {
		restore func(f *fixture, db tables, older, newer record.OutboxCheckpoint)
		want    outbox.Cause
	}{
		"outbox":  {func(f *fixture, db tables, _, _ record.OutboxCheckpoint) { f.db.restore(db) }, outbox.OutboxBehind},
		"storage": {func(f *fixture, _ tables, older, _ record.OutboxCheckpoint) { f.PutRecord(&older) }, outbox.StorageBehind},
		"storage within the batch": {func(f *fixture, _ tables, _, newer record.OutboxCheckpoint) {
			newer.Closed = false
			f.PutRecord(&newer)
		}, outbox.StorageBehind},
		"empty storage": {func(f *fixture, _ tables, older, _ record.OutboxCheckpoint) {
			f.Must(f.Records.Apply(f.t.Context(), meta.Delete{Key: older.Key(), Kind: older.Kind()}))
		}, outbox.StorageBehind},
		"copy with a batch of its own": {func(f *fixture, db tables, _, _ record.OutboxCheckpoint) {
			db.state.Batch, db.state.Token = 2, "another"
			f.db.restore(db)
		}, outbox.Copied},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				checkpoint := func() record.OutboxCheckpoint {
					return *f.QueryAll("outbox/" + f.db.backup().state.ID)[0].Record.(*record.OutboxCheckpoint)
				}
				d, _ := f.start(f.db)
				f.send(numbered(0, 1, "a")...)
				db, older := f.db.backup(), checkpoint()
				f.send(numbered(1, 2, "a")...)
				c.restore(f, db, older, checkpoint())
				f.send(numbered(0, 3, "b")...)
				time.Sleep(outboxdb.HeartbeatTTL)
				host, _ := os.Hostname()
				stopped := f.status(d).Stopped
				f.want("cause", stopped.Cause, c.want)
				f.want("stored reason", f.db.backup().state.Stopped, stopped.Error()+" (reported by host "+host+")")
				f.wantReceived("b", 0)
				f.db.resume()
				f.send()
				f.wantReceived("b", 3)
				f.want("error", f.status(d).LastError, "")
			})
		})
	}
}

func TestServerWithOtherStorageCannotStopAnIdleOutbox(t *testing.T) {
	simulate(t, func(f *fixture) {
		_, stop := f.start(f.db)
		f.send(numbered(0, 1, "a")...)
		other := &fixture{System: testsys.New(teststore.New(f.t, teststore.Options{RealTime: true}), system.Deps{}), t: f.t}
		stray, _ := other.start(f.db)
		for range 60 {
			f.send()
			_, err := stray.Status(f.t.Context())
			f.want("names the cause", strings.Contains(fmt.Sprint(err), "another deployment drains"), true)
			f.want("stored reason", f.db.backup().state.Stopped, "")
		}
		stop()
		time.Sleep(outboxdb.HeartbeatTTL)
		f.want("cause", f.status(stray).Stopped.Cause, outbox.StorageBehind)
	})
}

func TestCopyLeavesTheRowsUntilItIsResumed(t *testing.T) {
	simulate(t, func(f *fixture) {
		dir := f.t.TempDir()
		f.Must(copyhold.MarkFolder(dir))
		f.hold = copyhold.New(copyhold.CheckFolder(dir), time.Now)
		f.db.enqueue(numbered(0, 10, "a")...)
		before := f.db.backup()
		d, _ := f.start(f.db)
		time.Sleep(time.Minute)
		f.wantReceived("a", 0)
		f.want("the outbox", f.db.backup(), before)
		f.want("the last error", f.status(d).LastError, "")

		f.Must(copyhold.ResumeFolder(dir))
		time.Sleep(copyhold.RecheckInterval + time.Second)
		f.wantReceived("a", 10)
	})
}

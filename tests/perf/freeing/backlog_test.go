package freeing

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// The compactor gets the sends of one interval. All stages of freeing them must fit into one run together, because under a
// steady load each run does every stage for some interval.
func TestLambdaKeepsUpWithAThousandSendsASecond_Slow(t *testing.T) {
	// To save CPU time, the test has fewer sends and slower stores, by this factor.
	const scale = 5
	table := storetimes.DynamoDB()
	mean := func(f storetimes.Figure) (sum time.Duration) {
		curve := f.Curve()
		for i := range 1000 {
			sum += curve.At((float64(i) + 0.5) / 1000)
		}
		return scale * sum / 1000
	}
	aws := latencies{mean(table.Read), mean(table.Write), mean(table.TransactMany), mean(storetimes.S3Standard().Put)}
	for name, tc := range map[string]struct {
		topics, segments int
		retention        topics.Retention
	}{
		"one queue":            {1, 8, topics.Retention{Age: 4 * day, Consumed: time.Hour}},
		"many queues, no age":  {100 / scale, 1, consumed},
		"merged, then deleted": {1, 1, topics.Retention{Age: 60 * day}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, lambda, aws, func(t *testing.T, f *fixture) {
				sends := int(lambda.interval / time.Millisecond / scale)
				for i := range tc.topics {
					f.createNative(fmt.Sprint("q", i), topics.Config{MinSegments: tc.segments, Retention: tc.retention}, topics.SubscriptionConfig{})
				}
				for i := range sends {
					f.Send(fmt.Sprint("q", i%tc.topics), produce.Message{Key: fmt.Append(nil, i), Body: small.Body})
					if i%1000 == 999 {
						time.Sleep(scale * time.Second)
					}
				}
				for i := range tc.topics {
					f.drain(fmt.Sprint("q", i), sends/tc.topics)
				}
				var busy time.Duration
				for _, wait := range []time.Duration{0, 4 * time.Hour, 2 * time.Hour, 62 * day, 2 * time.Hour, 2 * time.Hour} {
					time.Sleep(wait)
					f.maintain()
					busy += f.compact()
				}
				f.Records.Sweep(f.Millis())
				if left := f.stored(); left["page"]+left["payload"]+left["object"]+left["drop"] > 0 {
					t.Errorf("not everything was freed: %v", left)
				}
				t.Logf("freeing took %v", busy)
				// A run starts no step in its last 10 seconds.
				if limit := lambda.runTime - 10*time.Second; busy > limit {
					t.Errorf("freeing the sends of %v took %v, want at most %v", lambda.interval, busy, limit)
				}
			})
		})
	}
}

// sendPages gives each of n messages a page of its own, and schedules no merge.
func (f *fixture) sendPages(n int) {
	for i := range n {
		head, err := f.Produce.Log.Head(f.ctx, f.Send("q", produce.Message{Key: fmt.Append(nil, i), Body: small.Body}).Runs[0].ID.Segment)
		f.Must(err)
		f.Must(f.Produce.Log.Roll(f.ctx, head))
	}
	for _, item := range f.QueryAll(record.WorkPK(0)) {
		if work, ok := item.Record.(*record.Work); ok {
			f.Must(f.Records.Apply(f.ctx, meta.Delete{Key: work.Key(), Kind: work.Kind()}))
		}
	}
}

func TestSegmentsAreFreedConcurrently(t *testing.T) {
	const pages, roundTrip = 800, 10 * time.Millisecond
	simulate(t, lambda, lambda.uniform(roundTrip), func(t *testing.T, f *fixture) {
		f.CreateTopic("q", topics.Config{MinSegments: 4, Retention: topics.Retention{Age: time.Hour}})
		f.sendPages(pages)
		time.Sleep(2 * time.Hour)
		if roundTrips, left := int(f.compact()/roundTrip), f.stored()["page"]; roundTrips > pages/2 || left > 0 {
			t.Errorf("%d sequential round trips left %d of %d pages, want at most %d and none", roundTrips, left, pages, pages/2)
		}
	})
}

// The stores are so slow that a small backlog takes many turns.
func TestBusyTopicDoesNotHoldUpRetention(t *testing.T) {
	for name, tc := range map[string]struct {
		kind    string
		backlog func(*fixture)
	}{
		"garbage": {"drop", func(f *fixture) {
			for range 8000 {
				f.Must(f.Delay.Cancel(f.ctx, "q", f.sendDelayed(queue.DefaultMaxDelay), ""))
			}
		}},
		"purged topic": {"page", func(f *fixture) {
			f.sendPages(2000)
			f.Must(f.Delay.Purge(f.ctx, "q"))
		}},
		"purged delays": {"delayed", func(f *fixture) {
			for range 4000 {
				f.sendDelayed(queue.DefaultMaxDelay)
			}
			f.Must(f.Topics.CommitPurge(f.ctx, f.Topic("q"), true))
		}},
		"deleted topic": {"page", func(f *fixture) {
			f.sendPages(2000)
			f.Must(f.Topics.Delete(f.ctx, "q"))
			time.Sleep(10 * time.Minute)
			f.compact()
		}},
	} {
		for _, d := range deployments {
			if tc.kind == "delayed" && d == lambda {
				continue // there the leader removes them, not the compactor
			}
			t.Run(d.name+"/"+name, func(t *testing.T) {
				l := d.uniform(100 * time.Millisecond)
				l.transact = 3 * time.Second
				simulate(t, d, l, func(t *testing.T, f *fixture) {
					f.CreateTopic("q", topics.Config{Delays: record.DelaysAllowed})
					tc.backlog(f)
					time.Sleep(2 * time.Hour)
					f.CreateTopic("quiet", topics.Config{Retention: topics.Retention{Age: time.Hour}})
					id := f.Send("quiet", small).Runs[0].ID
					time.Sleep(2 * time.Hour)

					began := time.Now()
					var run sync.WaitGroup
					defer run.Wait()
					run.Go(func() { f.compact() })
					for dropped := false; !dropped; time.Sleep(time.Second) {
						head, err := f.Produce.Log.Head(f.ctx, id.Segment)
						f.Must(err)
						dropped = head.Start > id.Offset
						if time.Since(began) > 3*time.Minute {
							t.Fatal("the quiet topic still has its message after 3 minutes")
						}
					}
					if n := f.stored()[tc.kind]; n < 100 {
						t.Errorf("the quiet topic has waited until the backlog was down to %d records", n)
					}
					run.Wait()
					for range 2 {
						f.compact()
					}
					if n := f.stored()[tc.kind]; n > 1 {
						t.Errorf("%d records of the backlog are left", n)
					}
				})
			})
		}
	}
}

package result_test

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestResultInheritsOnlyKeyAndHops(t *testing.T) {
	delaying := topics.Config{DefaultDelay: time.Minute, DedupWindow: time.Hour}
	for _, uploaded := range []bool{false, true} {
		run(t, setup{results: delaying}, func(f *fixture) {
			headers := map[string]string{queue.HeaderHops: "2", "own": "x"}
			f.Send(jobs, produce.Message{Key: []byte("k"), Body: []byte("a"), Headers: headers, DedupID: "d", TTL: time.Hour})
			r := f.work(1)[0]
			r.Headers = map[string]string{"mine": "y", queue.HeaderResultSourceID: "forged"}
			if uploaded {
				f.upload(&r)
			}
			f.Must(f.ack(f.NewProcess(), r))
			got := f.drain(results)
			want := map[string]string{
				"mine": "y", queue.HeaderHops: "3",
				queue.HeaderResultSourceTopic: jobs, queue.HeaderResultSubscription: sub, queue.HeaderResultSourceID: r.JobID().String(),
			}
			if len(got) != 1 {
				t.Fatalf("uploaded %t: %d results", uploaded, len(got))
			}
			if m := got[0]; string(m.Key) != "k" || string(m.Body) != "a" || !maps.Equal(m.Headers.Map(), want) || len(m.DedupID) > 0 || m.Expires != 0 {
				t.Errorf("uploaded %t: %+v with %v", uploaded, m, m.Headers.Map())
			}
		})
	}
}

func TestResultContinuesTheTraceOfItsJobUnlessItHasItsOwn(t *testing.T) {
	const ofJob, ofHandler = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "00-0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7-01"
	for _, c := range []struct{ job, result, want string }{{ofJob, "", ofJob}, {ofJob, ofHandler, ofHandler}, {"invalid", "", ""}} {
		run(t, setup{}, func(f *fixture) {
			f.Send(jobs, produce.Message{Headers: map[string]string{"traceparent": c.job}})
			r := f.work(1)[0]
			if c.result != "" {
				r.Headers = map[string]string{"traceparent": c.result}
			}
			f.Must(f.ack(f.Process, r))
			f.Must(f.ack(f.NewProcess(), r))
			if got, _ := f.drain(results)[0].Headers.Get("traceparent"); got != c.want {
				t.Errorf("%+v: got %q", c, got)
			}
		})
	}
}

func TestEachResultHasTheKeyOfItsOwnJob(t *testing.T) {
	run(t, setup{}, func(f *fixture) {
		f.send("a", "b", "c")
		f.send("d")
		f.send("e", "f")
		all := f.work(6)
		slices.Reverse(all)
		f.Must(f.ack(f.NewProcess(), all...))
		got := f.drain(results)
		if len(got) != 6 || slices.ContainsFunc(got, func(m wire.Delivered) bool { return !bytes.Equal(m.Key, m.Body) }) {
			t.Errorf("results: %+v", got)
		}
	})
}

func TestAckUnderFaults(t *testing.T) {
	large := strings.Repeat("x", 2*queue.InlinePayloadBytes)
	testsys.EachProfile(t, func(t *testing.T) {
		for _, kind := range []string{"one claim", "two claims", "object", "upload"} {
			t.Run(kind, func(t *testing.T) {
				fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
					run(t, setup{}, func(f *fixture) {
						f.send("a", "b")
						var all []result.Result
						if kind == "two claims" {
							all = f.work(1)
						}
						all = append(all, f.work(2)...)
						if kind == "object" {
							all[0].Body = []byte(large)
						}
						want := []string{string(all[0].Body), string(all[1].Body)}
						if kind == "upload" {
							f.upload(&all[0])
						}
						p := f.NewProcess(testsys.WithFaults(plan))
						errs, _ := p.Results.Ack(f.t.Context(), jobs, sub, all)
						f.wantConsistent(plan, all, errs)
						f.Must(f.ack(f.NewProcess(), all...))
						plan.Release()
						f.wantBodies(results, want...)
						time.Sleep(time.Hour)
						f.wantBodies(jobs)
						f.wantBodies(dead)
					})
				}, fault.FailBefore, fault.FailAfter, fault.CrashAfter, fault.Late)
			})
		}
	})
}

// wantConsistent requires a result for each job that has left its claim, and that errs have told the truth about that.
func (f *fixture) wantConsistent(plan *fault.Plan, all []result.Result, errs []error) {
	f.t.Helper()
	done := 0
	for i, r := range all {
		expiries, err := f.Consume.Expiries(f.t.Context(), jobs, sub, []queue.Receipt{r.Receipt})
		f.Must(err)
		acked := expiries[0] == 0
		if acked {
			done++
		}
		if errs != nil && !plan.Crashed() && !queue.Is(errs[i], queue.KindOutcomeUnknown) && acked != (errs[i] == nil) {
			f.t.Errorf("job %d: acknowledged is %t, and the error %v", i, acked, errs[i])
		}
	}
	head, err := f.Consume.Log.Head(f.t.Context(), f.Topic(results).Open[0].ID)
	f.Must(err)
	if int(head.Next) != done {
		f.t.Errorf("%d results for %d acknowledged jobs", head.Next, done)
	}
}

func TestJobHasAResultOrADeadLetter(t *testing.T) {
	deadLetter := func(f *fixture, p *testsys.Process, r result.Result) {
		f.Must(p.Consume.Release(f.t.Context(), jobs, sub, []queue.Receipt{r.Receipt}, consume.ReleaseOptions{DeadLetter: true}))
	}
	testsys.EachProfile(t, func(t *testing.T) {
		run(t, setup{}, func(f *fixture) {
			f.send("a")
			r := f.work(1)[0]
			f.wantNotStored(f.ack(f.beforeTransaction(func() { deadLetter(f, f.Process, r) }), r), "dead letter")
			f.wantBodies(results)
			f.wantBodies(dead, "a")

			f.send("b")
			r = f.work(1)[0]
			deadLetter(f, f.beforeTransaction(func() { f.Must(f.ack(f.Process, r)) }), r)
			f.wantBodies(results, "b")
			f.wantBodies(dead)
		})
	})
}

// beforeTransaction returns a process that calls hook before its first transaction on a cursor.
func (f *fixture) beforeTransaction(hook func()) *testsys.Process {
	return f.NewProcess(testsys.WithMeta(&hookedStore{Store: f.Meta, hook: hook}))
}

type hookedStore struct {
	meta.Store
	hook func()
}

func (s *hookedStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	switch ops[0].(type) {
	case record.AckUpdate, record.ClaimUpdate:
		if hook := s.hook; hook != nil {
			s.hook = nil
			hook()
		}
	}
	return s.Store.Transact(ctx, ops)
}

// failingStore fails each transaction with the failed condition of another record than the cursor.
type failingStore struct{ meta.Store }

func (failingStore) Transact(_ context.Context, ops []meta.Op) ([]meta.Result, error) {
	return nil, &meta.ConditionFailed{Op: "check", Key: meta.Key{PK: "other"}, Index: len(ops) - 1, Reason: meta.ReasonVersion}
}

func TestConflictOfAnotherRecordAsksForARepeat(t *testing.T) {
	run(t, setup{}, func(f *fixture) {
		f.send("a")
		r := f.work(1)[0]
		f.wantCode(f.ack(f.NewProcess(testsys.WithMeta(failingStore{f.Meta})), r), queue.CodeThrottled)
		f.Must(f.ack(f.Process, r))
		f.wantBodies(results, "a")
	})
}

func TestExpiredClaimStoresAResultUntilItIsTakenOver(t *testing.T) {
	run(t, setup{}, func(f *fixture) {
		f.send("a", "b")
		first := f.work(2)
		time.Sleep(time.Hour)
		f.Must(f.ack(f.Process, first[0]))
		second := f.work(1)[0]
		f.wantCode(f.ack(f.Process, first[1]), queue.CodeClaimLost)
		second.Body = []byte("second")
		f.Must(f.ack(f.Process, second))
		f.wantBodies(results, string(first[0].Body), "second")
	})
}

func TestResultsOfAKeyKeepTheirOrder(t *testing.T) {
	run(t, setup{sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}}, func(f *fixture) {
		for i := range 4 {
			f.Send(jobs, produce.Message{Key: []byte("k"), Body: []byte(strconv.Itoa(i))})
		}
		var got string
		for all := f.work(4); len(all) > 0; all = f.work(4) {
			f.upload(&all[len(all)/2])
			f.Must(f.ack(f.Process, all...))
		}
		for _, m := range f.drain(results) {
			got += string(m.Body)
		}
		if got != "0123" {
			t.Errorf("the results are in the order %q", got)
		}
	})
}

func TestAckFollowsSplitsOfBothTopics(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		run(t, setup{}, func(f *fixture) {
			split := func(topic string) {
				for _, seg := range f.Topic(topic).Open {
					f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: topic, Segment: seg.ID, Into: queue.MaxSplit}))
				}
			}
			var keys []string
			for i := range 400 {
				keys = append(keys, fmt.Sprint("key", i))
			}
			f.send(keys[:300]...)
			split(jobs)
			f.send(keys[300:]...)
			// The results then go to more segments than one transaction can append to.
			p := f.beforeTransaction(func() { split(results); split(results) })
			for all := f.work(len(keys)); len(all) > 0; all = f.work(len(keys)) {
				f.Must(f.ack(p, all...))
			}
			f.wantBodies(results, keys...)
		})
	})
}

func TestInvalidResultFailsAlone(t *testing.T) {
	run(t, setup{results: topics.Config{MaxMessageBytes: 1024}}, func(f *fixture) {
		f.send("a", "b")
		f.Send(jobs, produce.Message{Headers: map[string]string{queue.HeaderHops: strconv.Itoa(result.MaxHops)}})
		all := f.work(3)
		all[0].Body = make([]byte, 1025)
		errs, err := f.Results.Ack(f.t.Context(), jobs, sub, all)
		f.Must(err)
		f.wantCode(errs[0], queue.CodeTooLarge)
		f.wantCode(errs[2], queue.CodeInvalidArgument)
		f.wantBodies(results, string(all[1].Body))
	})
}

func TestResultNeedsAResultTopic(t *testing.T) {
	run(t, setup{}, func(f *fixture) {
		setTopic := func(name string) {
			f.Must(f.NewProcess().Topics.UpdateSubscription(f.t.Context(), jobs, sub, wire.SubscriptionConfig{ResultTopic: &name}))
		}
		f.send("a")
		r := f.work(1)[0]
		setTopic("")
		f.Restart()
		f.wantCode(f.ack(f.Process, r), queue.CodeNoResultTopic)
		setTopic(results) // the process has cached the subscription without it
		f.Must(f.ack(f.Process, r))
		f.wantBodies(results, "a")
	})
}

func TestAckIsCountedOnceAndEndsAnAsynchronousJob(t *testing.T) {
	var acknowledged, produced, ended int
	deps := system.Deps{
		Finished: func(_ *record.Subscription, n, _ int) { acknowledged += n },
		Produced: func(_ queue.TopicID, n int) { produced += n },
	}
	run(t, setup{deps: deps}, func(f *fixture) {
		f.send("a", "b", "c")
		all := append(f.work(1), f.work(1)...)
		last := f.work(1)
		f.Must(f.Topics.EditTrigger(f.t.Context(), f.Topic(jobs), sub, func(s *record.Subscription) error {
			config := record.TriggerConfig{Function: "handler", Mode: queue.TriggerAsync, JobTimeout: time.Hour}
			s.Trigger = &record.Trigger{ID: f.IDs.ID(), TriggerConfig: config}
			return nil
		}))
		f.Consume.JobsEnded = func(_ context.Context, _ *catalog.Map, _ *record.Subscription, retried bool) {
			if !retried {
				ended++
			}
		}
		produced = 0
		for _, request := range [][]result.Result{all, last, all, last} {
			f.Must(f.ack(f.Process, request...))
		}
		if acknowledged != 3 || produced != 3 || ended != 4 {
			t.Errorf("%d acknowledged, %d produced and %d reports to the dispatcher; want 3, 3 and 4", acknowledged, produced, ended)
		}
	})
}

func TestConcurrentAcksShareATransaction(t *testing.T) {
	run(t, setup{}, func(f *fixture) {
		keys := strings.Fields("a b c d e f")
		f.send(keys...)
		var all []result.Result
		for range keys {
			all = append(all, f.work(1)...)
		}
		release := make(chan struct{})
		p := f.beforeTransaction(func() { <-release })
		calls := f.Count(func() {
			var acks sync.WaitGroup
			for _, r := range append(all, all[1]) { // one worker has repeated its ack
				acks.Go(func() {
					if err := f.ack(p, r); err != nil {
						t.Error(err)
					}
				})
				synctest.Wait()
			}
			close(release)
			acks.Wait()
		})
		if got := calls.Ops("append"); got != 3 {
			t.Errorf("%d appends, want one attempt each for the first ack, the next five and the repeat: %s", got, teststore.Ops(calls))
		}
		f.wantBodies(results, keys...)
	})
}

package result_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// cacheLifetimes is long enough for a process to notice a change of a topic or of its backlog.
const cacheLifetimes = 5 * time.Second

func (f *fixture) wantBlocked(want string) {
	f.t.Helper()
	time.Sleep(cacheLifetimes)
	m := f.Topic(jobs)
	if got, err := f.Results.Blocked(f.t.Context(), m, m.Subscriptions[sub]); got != want || err != nil {
		f.t.Errorf("blocked: %q, %v; want %q", got, err, want)
	}
	if claimed := f.Claim(jobs, sub, 1); !claimed.Paused || len(claimed.Deliveries) > 0 {
		f.t.Errorf("a claim has returned %+v", claimed)
	}
}

// wantResumed requires that a long poll which is waiting gets a job soon after free.
func (f *fixture) wantResumed(free func()) {
	f.t.Helper()
	claimed := make(chan consume.Claimed)
	go func() {
		got, _ := f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: jobs, Subscription: sub, Wait: queue.MaxWait, MaxMessages: 1})
		claimed <- got
	}()
	time.Sleep(time.Second)
	free()
	freed := time.Now()
	if got := <-claimed; len(got.Deliveries) != 1 || time.Since(freed) > cacheLifetimes {
		f.t.Errorf("after %v, the long poll has returned %+v", time.Since(freed), got)
	}
}

func TestFullResultTopicAcceptsResultsAndStopsDeliveries(t *testing.T) {
	const limit = 1 << 20
	testsys.EachProfile(t, func(t *testing.T) {
		run(t, setup{results: topics.Config{MaxBacklogBytes: limit}}, func(f *fixture) {
			f.send("a", "b", "c")
			all := f.work(2)
			filler := produce.Message{Body: make([]byte, limit*2/3)}
			f.Send(results, filler, filler)
			f.wantBlocked(wire.ResultTopicFull)
			f.upload(&all[1])
			f.Must(f.ack(f.Process, all...))
			f.wantResumed(func() {
				if n := len(f.drain(results)); n != 4 {
					t.Errorf("the result topic has %d messages, want 4", n)
				}
			})
		})
	})
}

func TestUnusableResultTopicKeepsJobsInTheirClaims(t *testing.T) {
	breakers := map[string]func(*fixture, *testsys.Process){
		wire.DeadLetterSealed:  func(f *fixture, p *testsys.Process) { f.Must(p.Delay.Seal(f.t.Context(), results, false)) },
		wire.DeadLetterDeleted: func(f *fixture, p *testsys.Process) { f.Must(p.Topics.Delete(f.t.Context(), results)) },
		wire.DeadLetterFenced:  func(f *fixture, p *testsys.Process) { f.Must(p.Topics.Fence(f.t.Context(), results, "writer", nil)) },
	}
	testsys.EachProfile(t, func(t *testing.T) {
		for reason, makeUnusable := range breakers {
			run(t, setup{sub: topics.SubscriptionConfig{VisibilityTimeout: time.Hour}}, func(f *fixture) {
				f.send("a", "b", "c")
				all := f.work(2)
				f.Must(f.ack(f.Process, all[0]))
				makeUnusable(f, f.NewProcess())
				for range 2 { // first with the topic in the cache
					err := f.ack(f.Process, all[1])
					f.wantCode(err, queue.CodeResultTopicUnavailable)
					if !strings.Contains(err.Error(), reason) || strings.Contains(err.Error(), results) {
						t.Errorf("the error must say %q, and not name the topic: %v", reason, err)
					}
					f.wantBlocked(reason)
				}
				if repeat := f.ack(f.Process, all[0]); reason == wire.DeadLetterDeleted {
					f.wantCode(repeat, queue.CodeResultUnconfirmed)
				} else {
					f.Must(repeat)
				}
				receiptErr, err := f.Results.Upload(f.t.Context(), f.Consume, jobs, sub, all[1].Receipt, 0, nil)
				f.Must(err)
				f.wantCode(receiptErr, queue.CodeResultTopicUnavailable)

				f.wantResumed(func() {
					if reason != wire.DeadLetterDeleted {
						f.Must(f.Topics.Delete(f.t.Context(), results))
					}
					f.createResultTopic(topics.Config{})
				})
				f.Must(f.ack(f.Process, all[1]))
				f.wantBodies(results, string(all[1].Body))
			})
		}
	})
}

func TestRequestsWithoutResultsIgnoreAnUnusableResultTopic(t *testing.T) {
	run(t, setup{sub: topics.SubscriptionConfig{VisibilityTimeout: time.Hour}}, func(f *fixture) {
		f.send("a", "b", "c")
		all, ctx := f.work(3), f.t.Context()
		f.Must(f.Topics.Delete(ctx, results))
		f.wantBlocked(wire.DeadLetterDeleted)
		receipt := func(i int) []queue.Receipt { return []queue.Receipt{all[i].Receipt} }
		mustAll := func(errs []error, err error) {
			t.Helper()
			f.Must(errors.Join(append(errs, err)...))
		}
		mustAll(f.Consume.Extend(ctx, jobs, sub, receipt(0), time.Hour))
		mustAll(f.Consume.Ack(ctx, jobs, sub, receipt(0)))
		mustAll(f.Consume.Release(ctx, jobs, sub, receipt(1), consume.ReleaseOptions{}))
		claimed, err := f.Consume.Claim(ctx, consume.ClaimRequest{Topic: jobs, Subscription: sub, Ack: receipt(2)})
		mustAll(claimed.Acked, err)
	})
}

func TestBlockedSubscriptionStillReportsItsEnd(t *testing.T) {
	run(t, setup{}, func(f *fixture) {
		f.send("a")
		r := f.work(1)[0]
		f.Must(f.Delay.Seal(f.t.Context(), jobs, false))
		f.Must(f.Topics.Delete(f.t.Context(), results))
		f.wantBlocked(wire.DeadLetterDeleted)
		f.Ack(jobs, sub, r.Receipt)
		if claimed := f.Claim(jobs, sub, 1); !claimed.End || claimed.Paused {
			t.Errorf("a claim has returned %+v", claimed)
		}
	})
}

func TestResultsMayUsePartOfTheDiskReserve(t *testing.T) {
	const reserve = 64 << 20
	var free atomic.Int64
	free.Store(4 * reserve)
	disk := diskspace.New("", diskspace.Options{Reserve: reserve, Measure: func(string) (int64, int64, error) { return 1 << 30, free.Load(), nil }})
	run(t, setup{deps: system.Deps{Disk: disk}}, func(f *fixture) {
		f.send("a", "b")
		all := f.work(2)
		setFree := func(bytes int64) {
			free.Store(bytes)
			disk.Usage()
		}
		setFree(reserve - 1)
		if _, err := f.TrySend(produce.Request{Topic: jobs, Messages: []produce.Message{{}}}); !queue.Is(err, queue.KindFull) {
			t.Fatalf("a send: %v", err)
		}
		f.Must(f.ack(f.Process, all[0]))
		setFree(0)
		f.wantCode(f.ack(f.Process, all[1]), queue.CodeResultTopicUnavailable)
		f.Ack(jobs, sub, all[1].Receipt)
	})
}

func TestRefusedResultsCountUntilTheyAreStoredOrGivenUp(t *testing.T) {
	const reserve = 1 << 20
	var free atomic.Int64
	free.Store(1 << 30)
	disk := diskspace.New("", diskspace.Options{Reserve: reserve, Measure: func(string) (int64, int64, error) { return 1 << 30, free.Load(), nil }})
	run(t, setup{deps: system.Deps{Disk: disk}, sub: topics.SubscriptionConfig{VisibilityTimeout: time.Hour}}, func(f *fixture) {
		f.send("a", "b", "c")
		all, ctx := f.work(3), f.t.Context()
		wantRefused := func(want uint64) {
			f.t.Helper()
			m, workers, err := f.Consume.Views.OpenToConsume(ctx, jobs, sub)
			f.Must(err)
			if got, err := f.Results.Refused(ctx, m, workers); got != want || err != nil {
				f.t.Errorf("got %d refused results, %v; want %d", got, err, want)
			}
		}
		free.Store(reserve/2 + 10<<10)
		disk.Usage()
		all[0].Body = make([]byte, 20<<10)
		for range 2 {
			f.wantCode(f.ack(f.Process, all[0]), queue.CodeResultTopicUnavailable)
		}
		receiptErr, err := f.Results.Upload(ctx, f.Consume, jobs, sub, all[1].Receipt, 0, func(u produce.Uploader) error {
			_, err := u.StartMultipart(ctx, 100<<20, "")
			return err
		})
		f.Must(err)
		f.wantCode(receiptErr, queue.CodeResultTopicUnavailable)
		f.Must(f.ack(f.Process, all[2])) // a smaller result fits
		wantRefused(2)

		free.Store(1 << 30)
		f.Must(f.ack(f.Process, all[0]))
		wantRefused(1)
		time.Sleep(time.Minute)
		wantRefused(0)
	})
}

package compact_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func numbered(prefix string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint(prefix, i))
	}
	return keys
}

func (q *jobQueue) batchOf(size int, keys ...string) (jobs []produce.Message) {
	for _, key := range keys {
		jobs = append(jobs, q.job(key, size))
	}
	return jobs
}

func TestFinishedJobsAreFreedBehindAPostponedOne(t *testing.T) {
	for name, send := range map[string]func(q *jobQueue){
		"alone": func(q *jobQueue) {
			q.sendEach(largeJob, "before")
			q.sendEach(17, "slow")
			q.sendEach(largeJob, "a", "b")
		},
		"small, in many pages": func(q *jobQueue) {
			q.sendEach(17, "slow")
			q.sendEach(1000, numbered("a", 10*queue.RollRefs-1)...)
		},
		"uploaded": func(q *jobQueue) {
			q.sendEach(17, "slow")
			q.Must(q.submit("q", q.upload("q", string(q.job("k", largeJob).Body))))
		},
		"in one batch": func(q *jobQueue) { q.Send("q", append(q.batchOf(largeJob, "a", "b", "c"), q.job("slow", 17))...) },
		"in one batch with a larger job": func(q *jobQueue) {
			q.Send("q", q.job("a", largeJob), q.job("slow", 3*largeJob))
		},
		"small, in one batch": func(q *jobQueue) { q.Send("q", append(q.batchOf(1000, numbered("a", 99)...), q.job("slow", 17))...) },
	} {
		t.Run(name, func(t *testing.T) {
			onEachProfile(t, func(q *jobQueue) {
				send(q)
				q.finishAllBut("workers", "slow")
				q.wait(freeingTime)
				q.wantJobs("slow")
				q.wantState("slow", wire.JobPending)
				q.Audit()
			})
		})
	}
}

func TestFinishedJobsStayForTheirRetention(t *testing.T) {
	config := wire.JobQueueConfig{Topic: wire.TopicConfig{Retention: &wire.Retention{Consumed: new((10 * time.Hour).Seconds())}}}
	withJobQueue(t, testsys.Profile(t), config, func(q *jobQueue) {
		q.sendEach(17, "slow")
		q.sendEach(largeJob, "old")
		q.finishAllBut("workers", "slow")
		q.wait(freeingTime)
		q.sendEach(largeJob, "young")
		q.finishAllBut("workers")
		q.wait(10*time.Hour - 10*time.Minute)
		q.wantJobs("slow", "young")
		q.wait(freeingTime)
		q.wantJobs("slow")
	})
}

func TestJobThatEndsLateIsFreed(t *testing.T) {
	onEachProfile(t, func(q *jobQueue) {
		q.Send("q", append(q.batchOf(largeJob, "a", "b", "c"), q.job("slow", 17))...)
		receipts := q.take("q", "workers")
		q.release("q", "workers", receipts["slow"], forAMonth)
		const pause = freeingTime + time.Hour
		left := []string{"a", "b", "c", "slow"}
		for i, key := range left[:3] {
			q.release("q", "workers", receipts[key], consume.ReleaseOptions{Delay: time.Duration(i+1) * pause, HasDelay: true})
		}
		q.wait(freeingTime)
		for len(left) > 1 {
			q.wait(pause - freeingTime)
			q.finishAllBut("workers")
			q.wait(freeingTime)
			left = left[1:]
			q.wantJobs(left...)
		}
	})
}

func TestJobsAreFreedLongAfterThePostponedOneWasSent(t *testing.T) {
	onEachProfile(t, func(q *jobQueue) {
		q.sendEach(17, "slow")
		q.finishAllBut("workers", "slow")
		q.wait(20 * time.Hour)
		q.sendEach(largeJob, "a", "b")
		q.finishAllBut("workers")
		q.wait(freeingTime)
		q.wantJobs("slow")
	})
}

func TestFinishedJobsAreFreedFromObjectsOfOtherRefs(t *testing.T) {
	t.Run("another segment", func(t *testing.T) {
		testsys.EachProfile(t, func(t *testing.T) {
			config := wire.JobQueueConfig{Topic: wire.TopicConfig{Scaling: &wire.Scaling{MinSegments: new(4)}}}
			withJobQueue(t, testsys.Profile(t), config, func(q *jobQueue) {
				q.Send("q", append(q.batchOf(largeJob, numbered("a", 8)...), q.job("slow", 17))...)
				q.finishAllBut("workers", "slow")
				q.wait(freeingTime)
				q.wantJobs("slow")
			})
		})
	})
	t.Run("a dead letter", func(t *testing.T) {
		onEachProfile(t, func(q *jobQueue) {
			q.Send("q", q.job("a", largeJob), q.job("failed", 17))
			q.fail("failed")
			q.wait(freeingTime)
			q.wantReadable("q.dead", "failed")
			q.wantOnly("failed")
		})
	})
	t.Run("a delayed job", func(t *testing.T) {
		onEachProfile(t, func(q *jobQueue) {
			delayed := q.job("delayed", 17)
			delayed.Delay, delayed.HasDelay = 2*freeingTime, true
			q.Send("q", q.job("a", largeJob), delayed)
			q.finishAllBut("workers")
			q.wait(freeingTime)
			q.wantOnly("delayed")
			q.wait(freeingTime + 10*time.Minute)
			q.wantReadable("q", "delayed")
		})
	})
	t.Run("a merge", func(t *testing.T) {
		withBucket := system.PostgreSQL()
		withBucket.LocalBodies = false
		withJobQueue(t, withBucket, wire.JobQueueConfig{}, func(q *jobQueue) {
			q.sendEach(17, "slow")
			q.sendEach(largeJob, numbered("a", 2*queue.RollRefs-2)...)
			q.sendEach(17, "slower")
			q.scheduleMerge("q")
			q.wait(freeingTime)
			if q.Compact.Totals.Merged.Load() == 0 {
				q.T.Fatal("nothing was merged")
			}
			q.finishAllBut("workers", "slow", "slower")
			q.wait(freeingTime)
			q.wantJobs("slow", "slower")
		})
	})
}

func TestNeededJobsAreNotFreed(t *testing.T) {
	earliest := topics.Start{Kind: topics.StartEarliest}
	for name, hold := range map[string]func(q *jobQueue) (release func()){
		"by another subscription": func(q *jobQueue) func() {
			q.Must(q.Topics.CreateSubscription(q.T.Context(), "q", "audit", topics.SubscriptionConfig{}, earliest))
			return func() { q.finishAllBut("audit") }
		},
		"by a reader group": func(q *jobQueue) func() {
			q.PutRecord(&record.ReaderGroup{Topic: q.Topic("q").ID(), Name: "readers"})
			return func() { q.Must(q.Readers.Delete(q.T.Context(), "q", "readers")) }
		},
		"by a fork": func(q *jobQueue) func() {
			q.Must(q.Topics.Fork(q.T.Context(), "q", "copy", topics.Start{Kind: topics.StartLatest}))
			return func() {
				q.wantReadable("copy", "slow", "a")
				q.Must(q.Topics.Delete(q.T.Context(), "copy"))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			onEachProfile(t, func(q *jobQueue) {
				q.sendEach(17, "slow")
				q.sendEach(largeJob, "a")
				release := hold(q)
				q.finishAllBut("workers", "slow")
				q.wait(freeingTime)
				q.wantJobs("slow", "a")
				release()
				q.wait(2 * freeingTime)
				q.wantJobs("slow")
			})
		})
	}
}

func TestJobsAfterAForkAreFreed(t *testing.T) {
	onEachProfile(t, func(q *jobQueue) {
		q.sendEach(17, "slow")
		q.sendEach(largeJob, "a")
		q.Must(q.Topics.Fork(q.T.Context(), "q", "copy", topics.Start{Kind: topics.StartLatest}))
		q.sendEach(largeJob, "b")
		q.finishAllBut("workers", "slow")
		q.wait(freeingTime)
		q.wantReadable("copy", "slow", "a")
		q.wantOnly("slow", "a")
		if got, want := q.Status("copy").Bytes, uint64(q.bytesOf("slow", "a")); got != want {
			q.T.Errorf("the fork counts %d bytes, want %d", got, want)
		}
	})
}

func TestOtherTopicsFreeOnlyFromTheStart(t *testing.T) {
	withJobQueue(t, testsys.Profile(t), wire.JobQueueConfig{}, func(q *jobQueue) {
		q.CreateTopic("t", withRetention(topics.Retention{Consumed: time.Hour}))
		q.Subscribe("t", "sub", topics.SubscriptionConfig{})
		q.Send("t", q.job("slow", 17))
		q.Send("t", q.job("a", largeJob))
		q.Ack("t", "sub", q.take("t", "sub")["a"])
		q.wait(freeingTime)
		q.wantReadable("t", "slow", "a")
	})
}

func TestCancelledJobsAreFreedUnlessTheyRun(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		config := wire.JobQueueConfig{Subscription: wire.SubscriptionConfig{VisibilityTimeout: new((12 * time.Hour).Seconds())}}
		withJobQueue(t, testsys.Profile(t), config, func(q *jobQueue) {
			q.sendEach(largeJob, "running")
			running := q.take("q", "workers")["running"]
			q.sendEach(largeJob, "cancelled", "waiting")
			q.ids["cancelled"] = queue.MessageID{Segment: running.Segment, Offset: 1}
			for _, key := range []string{"running", "cancelled"} {
				q.Must(q.JobQueues.Cancel(q.T.Context(), "q", q.ids[key].String()))
			}
			q.wait(freeingTime)
			q.wantJobs("running", "waiting")
			q.wantState("cancelled", wire.JobCancelled)
			m := q.Topic("q")
			e, err := q.Backlog.Examine(q.T.Context(), m, m.Subscriptions["workers"], backlog.StatusReads)
			q.Must(err)
			if e.Status.Ready != 1 || e.Progress.ExpiredUnread != 0 || e.Progress.RetentionHold.Bytes != 0 {
				q.T.Errorf("got %d ready jobs and %+v", e.Status.Ready, e.Progress)
			}
			q.Ack("q", "workers", running)
			q.wait(freeingTime)
			q.wantJobs("waiting")
			if got := slices.Collect(maps.Keys(q.take("q", "workers"))); !slices.Equal(got, []string{"waiting"}) {
				q.T.Errorf("claimed %q", got)
			}
		})
	})
}

func TestRequestsAboutFreedJobs(t *testing.T) {
	for name, sub := range map[string]wire.SubscriptionConfig{
		"default": {}, "a limit per key": {MaxInFlightPerKey: new(2)}, "ordered": {Ordering: new("key")},
	} {
		t.Run(name, func(t *testing.T) {
			config := wire.JobQueueConfig{Topic: wire.TopicConfig{MaxBacklogBytes: new(int64(10 * largeJob))}, Subscription: sub}
			withJobQueue(t, testsys.Profile(t), config, testRequestsAboutFreedJobs)
		})
	}
}

func testRequestsAboutFreedJobs(q *jobQueue) {
	slow := numbered("slow", 200) // enough for leaves
	q.sendEach(17, slow...)
	q.finishAllBut("workers", slow...)
	receipts := make(map[string]queue.Receipt)
	for _, key := range numbered("a", 20) {
		time.Sleep(2 * time.Second)
		q.sendEach(largeJob, key)
		maps.Copy(receipts, q.finishAllBut("workers"))
	}
	q.wait(freeingTime)
	q.wantReadable("q", slow...)

	q.Restart()
	q.wantState("a7", wire.JobSucceeded)
	q.Ack("q", "workers", receipts["a7"])
	if got, err := q.JobQueues.Cancel(q.T.Context(), "q", q.ids["a7"].String()); err != nil || got.Cancelled {
		q.T.Errorf("the cancel of a freed job: %+v, %v", got, err)
	}

	q.Must(q.Topics.Seek(q.T.Context(), "q", "workers", topics.Start{Kind: topics.StartEarliest}))
	time.Sleep(5 * time.Second)
	q.sendEach(17, "new") // the backlog has no freed bytes
	if got := len(q.finishAllBut("workers")); got != len(slow)+1 {
		q.T.Errorf("a seek has replayed %d jobs, want %d", got, len(slow)+1)
	}
	q.wait(freeingTime)
	q.wantJobs()
}

func TestSizeLimitDoesNotCountFinishedJobs(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		config := wire.JobQueueConfig{Topic: wire.TopicConfig{Retention: &wire.Retention{Bytes: new(int64(7 * largeJob / 2))}}}
		withJobQueue(t, testsys.Profile(t), config, func(q *jobQueue) {
			q.sendEach(17, "slow")
			q.sendEach(largeJob, "a", "b", "c")
			q.finishAllBut("workers", "slow")
			time.Sleep(2 * time.Hour) // without a pass, so that the old jobs are in the tail when it grows
			q.sendEach(largeJob, "d")
			q.finishAllBut("workers")
			q.wait(freeingTime)
			q.wantJobs("slow")
		})
	})
}

// The sizes that a process remembers are outdated by a pass that both moves the start and frees later jobs.
func TestBacklogIsExactAfterFreeing(t *testing.T) {
	config := wire.JobQueueConfig{Topic: wire.TopicConfig{MaxBacklogBytes: new(int64(100 * largeJob))}}
	withJobQueue(t, testsys.Profile(t), config, func(q *jobQueue) {
		for _, key := range []string{"first", "slow", "a", "b", "slower", "c"} {
			time.Sleep(2 * time.Second)
			q.sendEach(largeJob, key)
		}
		q.finishAllBut("workers", "slow", "slower")
		time.Sleep(2 * time.Hour)
		q.Must(q.Compact.Run(q.T.Context()))
		if got, err := q.Quota.Usage(q.T.Context(), q.Topic("q")); err != nil || got.Bytes != 2*largeJob {
			q.T.Errorf("the backlog has %d bytes, %v; want %d", got.Bytes, err, 2*largeJob)
		}
	})
}

func TestFinishedJobsAreFreedOnAFullDisk(t *testing.T) {
	for name, c := range map[string]struct {
		free int64
		want []string
	}{
		"results have used half of the reserve": {fullDisk / 2, []string{"slow"}},
		"no room for a copy":                    {0, []string{"slow", "shared"}},
	} {
		t.Run(name, func(t *testing.T) {
			withJobQueue(t, system.Embedded(), wire.JobQueueConfig{}, func(q *jobQueue) {
				q.Send("q", q.job("slow", 17), q.job("shared", largeJob))
				q.sendEach(largeJob, "a", "b")
				q.finishAllBut("workers", "slow")
				q.wait(55 * time.Minute)
				q.free = c.free
				for range 7 * time.Minute / compact.ReclaimInterval {
					time.Sleep(compact.ReclaimInterval)
					q.Must(q.Compact.Reclaim(q.T.Context()))
				}
				q.wantJobs(c.want...)
			})
		})
	}
}

func TestSeekDuringTheFreeingKeepsItsJobs(t *testing.T) {
	withJobQueue(t, testsys.Profile(t), wire.JobQueueConfig{}, func(q *jobQueue) {
		q.sendEach(17, "slow")
		q.sendEach(largeJob, "a")
		q.finishAllBut("workers", "slow")
		time.Sleep(2 * time.Hour)
		store := &stallingStore{Store: q.Records, match: record.Truncate{}.Name(), meanwhile: func() {
			q.Must(q.Topics.Seek(q.T.Context(), "q", "workers", topics.Start{Kind: topics.StartEarliest}))
		}}
		q.Must(q.NewProcess(testsys.WithMeta(store)).Compact.Run(q.T.Context()))
		if !store.stalled {
			q.T.Fatal("the pass has not tried to free anything")
		}
		q.wait(freeingTime)
		q.wantJobs("slow", "a")
	})
}

func TestFreeingSurvivesFaults_Slow(t *testing.T) {
	for name, profile := range map[string]system.Profile{"embedded": system.Embedded(), "lambda": system.Lambda()} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				withJobQueue(t, profile, wire.JobQueueConfig{}, func(q *jobQueue) {
					q.Send("q", q.job("slow", 17), q.job("shared", largeJob))
					q.sendEach(largeJob, "a")
					q.finishAllBut("workers", "slow")
					time.Sleep(2 * time.Hour)
					_, _ = q.NewProcess(testsys.WithFaults(plan)).Compact.Run(q.T.Context())
					for range 6 {
						time.Sleep(30 * time.Minute)
						q.Must(q.Compact.Run(q.T.Context()))
					}
					q.wantJobs("slow")
					q.Audit()
				})
			})
		})
	}
}

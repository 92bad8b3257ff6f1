package jobqueue_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/simcluster"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestWaitingJobsNeverStart(t *testing.T) {
	for name, c := range map[string]struct {
		prepare  func(*fixture) string
		attempts uint32
	}{
		"new":     {func(f *fixture) string { return f.submit(1, "k")[0] }, 0},
		"delayed": {func(f *fixture) string { return f.send(delayed(""), delayed(""))[1] }, 0},
		"edited": {func(f *fixture) string {
			id := f.send(delayed(""), delayed(""))[1]
			parsed, _ := queue.ParseDelayedID(id)
			f.Must(f.Delay.Edit(f.t.Context(), f.name, parsed, delay.Edit{Delay: new(2 * time.Hour)}))
			return id
		}, 0},
		"promoted": {func(f *fixture) string {
			id := f.send(delayed(""), delayed(""))[1]
			f.Advance(time.Hour)
			f.Must(f.Delay.Maintain(f.t.Context(), f.Topic(f.name)))
			return id
		}, 0},
		"retrying": {func(f *fixture) string {
			id := f.submit(1, "k")[0]
			f.want("release", f.release(consume.ReleaseOptions{}, f.claim(1)[0].Receipt), "ok")
			return id
		}, 1},
		"postponed": {func(f *fixture) string {
			id := f.submit(1, "k")[0]
			f.want("release", f.release(consume.ReleaseOptions{Uncounted: true, HasDelay: true, Delay: time.Hour}, f.claim(1)[0].Receipt), "ok")
			return id
		}, 0},
		"in an expired claim": {func(f *fixture) string {
			id := f.submit(1, "k")[0]
			f.claim(1)
			f.Advance(time.Minute)
			return id
		}, 1},
		"redriven": {func(f *fixture) string {
			id := f.submit(1, "k")[0]
			f.want("reject", f.reject(f.claim(1)[0].Receipt), "ok")
			f.Must(f.Redrive.RetryJob(f.t.Context(), f.name, id))
			return id
		}, 0},
		"before a split": {func(f *fixture) string {
			id := f.submit(1, "k")[0]
			f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: f.name, Segment: f.messageID(id).Segment, Into: 2}))
			return id
		}, 0},
		"after a rename": {func(f *fixture) string {
			id := f.submit(1, "k")[0]
			f.Must(f.Topics.Rename(f.t.Context(), f.name, "renamed", false))
			f.name = "renamed"
			return id
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, settings{}, func(f *fixture) {
				id := c.prepare(f)
				f.in(f.NewProcess()).cancel(id, id)
				f.Advance(150 * time.Minute)
				want := map[string]string{"delayed": "1 succeeded, ", "edited": "1 succeeded, ", "promoted": "1 succeeded, "}[name]
				f.want("jobs that ran", len(f.work(10)), strings.Count(want, "succeeded"))
				f.wantCounts(want + "1 cancelled")
				job := f.job(id)
				f.want("status", []any{job.State, job.JobDetails}, []any{wire.JobCancelled, record.JobDetails{Key: "k", Attempts: c.attempts}})
			})
		})
	}
}

func delayed(name string) produce.Message {
	return produce.Message{Key: []byte("k"), Delay: time.Hour, HasDelay: true, DedupID: name}
}

func TestRoutesOfDelayedMessagesCancelJobs(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		expiring := delayed("")
		expiring.TTL = time.Minute + time.Hour
		ids := f.send(delayed(""), delayed("named"), delayed("replaced"), expiring)
		parsed, _ := queue.ParseDelayedID(ids[0])
		f.Must(f.Delay.Cancel(f.t.Context(), f.name, parsed, ""))
		f.Must(f.Named.Cancel(f.t.Context(), f.name, "named", nil, ""))
		f.Must(f.Named.Replace(f.t.Context(), f.name, delayed("replaced"), ""))
		for _, id := range ids[:3] {
			f.want("state", f.job(id).State, wire.JobCancelled)
		}
		f.Advance(2 * time.Hour)
		parsed, _ = queue.ParseDelayedID(ids[3])
		f.Must(f.Delay.Cancel(f.t.Context(), f.name, parsed, ""))
		f.want("state of the expired job", f.job(ids[3]).State, wire.JobRemoved)
		f.wantCounts("3 cancelled")
	})
}

func TestCancelSaysThatItCameTooLate(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := f.submit(3, "")
		jobs := f.claim(3)
		f.want("outcomes", []string{f.succeed(jobs[0].Receipt), f.ack(jobs[1].Receipt), f.reject(jobs[2].Receipt)}, "[ok ok ok]")
		ids = append(ids, f.submit(1, "")...)
		f.Must(f.Backlog.Purge(f.t.Context(), f.name, workers))
		for i, state := range []string{wire.JobSucceeded, wire.JobSucceeded, wire.JobDeadLettered, wire.JobRemoved} {
			f.wantCancel(ids[i], wire.CancelResult{State: state})
		}
		f.wantCounts("2 succeeded, 1 dead, 1 removed")

		_, err := f.tryCancel(queue.MessageID{Segment: f.messageID(ids[0]).Segment, Offset: 4}.String())
		f.want("a job that has not been sent", queue.CodeOf(err), queue.CodeMessageNotFound)
		_, err = f.JobQueues.Cancel(f.t.Context(), "jobs.dead", ids[0])
		f.want("another topic", queue.CodeOf(err), queue.CodeNotJobQueue)
		f.want("marks", f.records(meta.KindCancelMarks), 0)
	})
}

func TestRunningJobKeepsItsPlaceUntilItIsSettled(t *testing.T) {
	for name, c := range map[string]struct {
		settle func(*fixture, queue.Receipt) string
		want   string
	}{
		"ack":         {func(f *fixture, r queue.Receipt) string { return f.ack(r) }, "ok"},
		"release":     {func(f *fixture, r queue.Receipt) string { return f.release(consume.ReleaseOptions{}, r) }, "ok"},
		"result":      {func(f *fixture, r queue.Receipt) string { return f.succeed(r) + " " + f.succeed(r) }, "job_cancelled job_cancelled"},
		"dead letter": {func(f *fixture, r queue.Receipt) string { return f.reject(r) }, "job_cancelled"},
		"expiry":      {func(f *fixture, _ queue.Receipt) string { f.Advance(30 * time.Second); return "" }, ""},
		"operator": {func(f *fixture, _ queue.Receipt) string {
			changed, err := f.change(backlog.ActionRelease)
			return fmt.Sprint(changed.Changed, err)
		}, "1 <nil>"},
	} {
		for _, backlogSize := range []int{2, 200} { // the larger one moves to a chain
			t.Run(fmt.Sprint(name, backlogSize), func(t *testing.T) {
				runOnEachProfile(t, settings{MaxInFlightPerKey: new(1), MaxDeliveries: new(1)}, func(f *fixture) {
					ids := f.submit(backlogSize, "k")
					receipt := f.wantClaim(ids[0])[0].Receipt
					f.wantClaim()
					f.in(f.NewProcess()).cancelRunning(ids[0], ids[0])
					f.wantCounts(fmt.Sprint(backlogSize-1, " waiting, 1 stopping, 1 cancelled"))
					for range 3 {
						f.Advance(20 * time.Second)
						f.want("extension", f.extend(receipt), "job_cancelled")
						f.wantClaim()
					}
					uploadErr, err := f.Results.Upload(f.t.Context(), f.Consume, f.name, workers, receipt, 0, nil)
					f.want("upload", codes([]error{uploadErr}, err), "job_cancelled")

					f.want(name, c.settle(f, receipt), c.want)
					f.in(f.NewProcess()).wantClaim(ids[1])
					f.want("a late extension", f.extend(receipt), "claim_lost")
					f.want("results and dead letters", f.stored(wire.ResultsSuffix)+f.stored(wire.DeadLettersSuffix), 0)
					f.cancel(ids[0])
					f.want("attempts", f.job(ids[0]).Attempts, 1)
				})
			})
		}
	}
}

func TestOtherJobsOfAClaimAreUntouched(t *testing.T) {
	eachProfile(t, func(t *testing.T) {
		for _, interval := range []time.Duration{0, 50 * time.Millisecond} {
			runWith(t, system.Deps{Profile: testsys.Profile(t).WithCommitInterval(interval)}, settings{}, func(f *fixture) {
				ids := f.submit(6, "")
				r := receiptsOf(f.claim(6)...)
				f.cancelRunning(ids[1], ids[4])
				firstThree := r[0]
				firstThree.Hi = r[2].Hi
				f.want("check", codes(f.Consume.CheckCancels(f.t.Context(), f.name, workers, r)), "ok job_cancelled ok ok job_cancelled ok")
				f.Advance(20 * time.Second)
				f.want("extension", f.extend(firstThree, r[3], r[4], r[5]), "job_cancelled ok job_cancelled ok")
				f.Advance(20 * time.Second)
				f.wantClaim()

				f.want("result", f.succeed(r[3]), "ok")
				f.want("the dead letter of a job that has succeeded", f.reject(r[3]), "claim_lost")
				f.want("results", f.succeed(r[4], r[5]), "job_cancelled ok")
				claimed, err := f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: f.name, Subscription: workers, Ack: []queue.Receipt{firstThree}})
				f.want("piggybacked ack", codes(claimed.Acked, err), "ok")
				f.wantCounts("4 succeeded, 2 cancelled")
			})
		}
	})
}

func TestResultOfAnExpiredClaimIsRefused(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		id := f.submit(1, "")[0]
		receipt := f.claim(1)[0].Receipt
		f.Advance(time.Minute)
		f.cancel(id)
		f.want("results", []string{f.extend(receipt), f.succeed(receipt), f.ack(receipt)}, "[claim_lost job_cancelled ok]")
		f.wantCounts("1 cancelled")
	})
}

// Many small claims, retries and floods put the jobs into all kinds of cursor records.
func TestOrderAndFairnessAreUntouched(t *testing.T) {
	for name, config := range map[string]settings{
		"fair": {}, "unfair": {Fair: new(false)}, "ordered": {Ordering: new("key")}, "limited": {MaxInFlightPerKey: new(2)},
	} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, config, func(f *fixture) {
				busy, quiet := f.submit(1500, "busy"), f.submit(2, "quiet")
				cancelled := append(every(7, busy[:700]), quiet[1])
				f.cancel(cancelled...)
				jobs := f.claim(10)
				if name != "unfair" && !slices.Contains(idsOf(jobs), quiet[0]) {
					f.t.Fatalf("the first claim has %v, and not the quiet key's job", idsOf(jobs))
				}
				deferred := every(7, busy[700:])
				f.cancel(deferred...)
				f.wantCounts(fmt.Sprintf("%d waiting, %d running, 216 cancelled", 1502-216-len(jobs), len(jobs)))
				f.Ack(f.name, workers, receiptsOf(jobs...)...)

				f.Restart()
				ran, want := append(idsOf(jobs), f.work(50)...), without(busy, append(cancelled, deferred...))
				if name != "ordered" {
					ran, want = sorted(ran), sorted(want)
				}
				f.want("the busy key's jobs", without(ran, quiet[:1]), want)
				f.wantCounts("1286 succeeded, 216 cancelled")
			})
		})
	}
}

func TestJobsInLeaves(t *testing.T) {
	runOnEachProfile(t, settings{Fair: new(false)}, func(f *fixture) {
		ids := f.submit(300, "")
		var running []queue.Receipt
		for i := range 150 {
			if receipt := f.claim(1)[0].Receipt; i%2 == 0 {
				running = append(running, receipt)
			} else {
				f.want("release", f.release(consume.ReleaseOptions{HasDelay: true, Delay: time.Minute}, receipt), "ok")
			}
		}
		seg := f.messageID(ids[0]).Segment
		f.Must(consumetest.Distribute(f.t.Context(), f.Consume.Cursors, f.workers(), seg, 4, record.OffsetRange{Lo: 150, Hi: 250}))
		if n := f.records(meta.KindCursor); n < 27 {
			f.t.Fatalf("the cursor has only %d records", n)
		}
		f.cancelRunning(ids[0], ids[100])
		f.cancel(ids[1], ids[101], ids[151], ids[251])
		f.skip(every(3, ids[2:100])...)
		f.skip(every(3, ids[152:250])...)
		f.want("acks", f.ack(running...), strings.TrimSpace(strings.Repeat("ok ", 75)))
		f.Advance(time.Minute)
		f.work(20)
		f.wantCounts("228 succeeded, 72 cancelled")
		f.want("findings", f.Fsck(), "[]")
	})
}

func TestOperators(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := f.submit(cursors.MaxScanSkips+10, "")
		last := ids[len(ids)-1]
		f.claim(3)
		preview, err := f.Backlog.ChangePending(f.t.Context(), backlog.PendingChange{
			Topic: f.name, Subscription: workers, Action: backlog.ActionSkip, IDs: []queue.MessageID{f.messageID(last)}, DryRun: true,
		})
		f.want("a dry run", []any{preview.Changed, err, f.job(last).State}, "[1 <nil> pending]")
		f.skip(ids[0], ids[5], last)
		f.want("state", f.job(last).State, wire.JobCancelled)

		f.Restart()
		changed, err := f.change(backlog.ActionSkip, ids[0], ids[5])
		f.want("a second skip", []any{changed.Changed, len(changed.Unchanged), err}, "[0 2 <nil>]")
		changed, err = f.change(backlog.ActionSkip)
		f.want("a skip of all", []any{changed.Changed, err}, "[2 <nil>]")
		f.wantCounts("10005 waiting, 3 stopping, 5 cancelled")

		changed, err = f.change(backlog.ActionDeadLetter, ids[0], ids[5])
		f.want("a dead letter, which only ends the claim", []any{changed.Changed, len(changed.Unchanged), err, f.stored(".dead")}, "[1 1 <nil> 0]")
		f.wantCounts("10005 waiting, 2 stopping, 5 cancelled")
	})
}

func TestSkipKeepsOtherSubscriptionsFair(t *testing.T) {
	for name, config := range map[string]topics.SubscriptionConfig{
		"fair": {Fair: true}, "ordered": {Fair: true, Ordering: record.OrderingKey}, "limited": {Fair: true, MaxInFlightPerKey: 100},
	} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, settings{}, func(f *fixture) {
				f.name = "plain"
				f.CreateTopic(f.name, topics.Config{})
				f.Subscribe(f.name, workers, config)
				f.submit(5000, "busy")
				quiet := f.submit(2, "quiet")
				quiet = append(quiet, f.submit(1, "later")...)
				f.skip(quiet[1])
				first := append(idsOf(f.claim(50)), idsOf(f.claim(50))...)
				f.want("the quiet jobs that the first claims lack", without(quiet, first), quiet[1:2])
			})
		})
	}
}

func TestCancelOutlastsASeek(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := f.submit(3, "")
		f.cancel(ids[0])
		f.work(10)
		f.seek()
		f.cancel(ids[0], ids[1])
		f.Restart()
		f.want("jobs that ran", f.work(10), ids[2:])
		f.wantCounts("1 succeeded, 1 cancelled, 1 removed")
	})
}

func TestEndIsAnnouncedWithoutAWorker(t *testing.T) {
	for name, config := range map[string]settings{"fair": {}, "ordered": {Ordering: new("key")}} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, config, func(f *fixture) {
				ids, later := f.submit(3000, "k"), f.send(delayed(""))
				f.Ack(f.name, workers, f.claim(1)[0].Receipt)
				f.Must(f.Delay.Seal(f.t.Context(), f.name, false))
				f.cancel(later...)
				f.skip(ids[2:]...)
				visit := func() int {
					f.Advance(time.Minute)
					f.Restart()
					f.Must(f.Delay.Maintain(f.t.Context(), f.Topic(f.name)))
					for again := true; again; { // as the leader does
						next, err := f.Completion.Visit(f.t.Context(), f.Topic(f.name))
						f.Must(err)
						again = next == queue.Millis(f.Now().UnixMilli())
					}
					return f.stored(wire.CompletionSuffix)
				}
				f.want("announcements while a job waits", visit(), 0)
				f.cancel(ids[1])
				f.want("announcements", visit(), 1)
				f.want("totals", f.workers().Round.Totals, record.Totals{Succeeded: 1, Cancelled: 3000})
			})
		})
	}
}

func TestCancelWakesWaits(t *testing.T) {
	run(t, settings{Ordering: new("key")}, func(f *fixture) {
		ids := f.submit(2, "k")
		f.release(consume.ReleaseOptions{HasDelay: true, Delay: time.Hour}, f.claim(1)[0].Receipt)
		var waits sync.WaitGroup
		var job lookup.Outcome
		var claimed consume.Claimed
		waits.Go(func() { job, _ = f.Lookup.GetJob(f.t.Context(), f.name, ids[0], 20*time.Second) })
		waits.Go(func() {
			claimed, _ = f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: f.name, Subscription: workers, Wait: 20 * time.Second})
		})
		f.Advance(10123 * time.Millisecond)
		began := f.Now()
		f.cancel(ids[0])
		waits.Wait()
		f.want("the results of the waits", []any{job.State, idsOf(f.messagesOf(claimed))}, []any{wire.JobCancelled, ids[1:]})
		if waited := f.Now().Sub(began); waited > 10*time.Millisecond {
			f.t.Errorf("the waits ended %v after the cancel", waited)
		}
	})
}

func TestRecordsAreFreed(t *testing.T) {
	compact := func(f *fixture) {
		for range 4 {
			f.Advance(2 * time.Hour)
			f.Must(f.Maintenance.Run(f.t.Context(), maintenance.Options{}))
			f.Must(f.Compact.Run(f.t.Context()))
		}
	}
	for name, c := range map[string]struct {
		remove func(*fixture)
		want   string
	}{
		"not while the jobs wait": {func(*fixture) {}, "[4 1]"},
		"retention":               {func(f *fixture) { f.work(1000) }, "[1 1]"}, // the last block is still being filled
		"subscription":            {func(f *fixture) { f.Must(f.Topics.DeleteSubscription(f.t.Context(), f.name, workers)) }, "[0 0]"},
		"topic":                   {func(f *fixture) { f.Must(f.Topics.Delete(f.t.Context(), f.name)) }, "[0 0]"},
	} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, settings{}, func(f *fixture) {
				ids := f.submit(3500, "")
				receipt := f.claim(1)[0].Receipt
				f.want("progress", []string{f.report(receipt, "1"), f.ack(receipt)}, "[ok ok]")
				f.cancel(every(100, ids[1:])...)
				c.remove(f)
				compact(f)
				f.want("marks and progress", []int{f.records(meta.KindCancelMarks), f.records(meta.KindJobProgress)}, c.want)
				f.Records.Sweep(f.Millis().Add(7 * 24 * time.Hour))
				f.want("progress after a week", f.records(meta.KindJobProgress), 0)
			})
		})
	}
}

func TestForwardedRequests(t *testing.T) {
	runWith(t, system.Deps{Profile: system.PostgreSQL()}, settings{}, func(f *fixture) {
		cluster := simcluster.Start(f.t, simcluster.Options{Servers: 2, Deps: func(int) system.Deps {
			return system.Deps{Meta: f.Meta, Blob: f.Blob, Presigner: teststore.Presigner{}, Profile: system.PostgreSQL()}
		}})
		defer cluster.Stop()
		f.Advance(time.Minute)
		for _, server := range cluster.Servers {
			p := f.NewProcess()
			p.System = server.System
			at := f.in(p)
			ids := f.submit(3, "")
			f.cancel(ids[0])
			jobs := at.wantClaim(ids[1:]...)
			f.cancelRunning(ids[1])
			f.want("requests", []string{at.ack(jobs[0].Receipt), at.report(jobs[1].Receipt, "7")}, "[ok ok]")
			f.Advance(time.Minute)
			jobs = at.wantClaim(ids[2])
			f.want("progress", progressOf(jobs), "[7]")
			f.want("ack", at.ack(jobs[0].Receipt), "ok")
		}
		calls := cluster.TakeCalls()
		f.want("forwarded claims and acks", []int{calls[ownership.MethodClaim], calls[ownership.MethodAck]}, "[2 2]")
		f.wantCounts("2 succeeded, 4 cancelled")
	})
}

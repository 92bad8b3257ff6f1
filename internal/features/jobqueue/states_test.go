package jobqueue_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const lookupTime = 7 * day

// state returns the state of a job with its reason or phase, and checks that the status of its message agrees.
func (f *fixture) state(id string) string {
	f.t.Helper()
	job, err := f.Lookup.GetJob(f.t.Context(), f.name, id, 0)
	if queue.CodeOf(err) == queue.CodeMessageNotFound {
		job.State, err = wire.OutcomeUnknown, nil
	}
	f.Must(err)
	msg, err := f.Lookup.MessageStatus(f.t.Context(), f.name, workers, id)
	f.Must(err)
	outcome := strings.NewReplacer(wire.JobSucceeded, wire.OutcomeAcknowledged, wire.JobPending, "").Replace(job.State)
	f.want("the message of job "+id, []any{msg.Outcome.Kind, msg.State == backlog.MessageFinished}, []any{outcome, outcome != ""})
	return strings.TrimSpace(job.State + " " + cmp.Or(job.Phase, job.Reason))
}

func (f *fixture) wantStates(ids []string, want ...string) {
	f.t.Helper()
	var got []string
	for _, id := range ids {
		got = append(got, f.state(id))
	}
	f.want("the states", strings.Join(got, ", "), strings.Join(want, ", "))
}

// compactAfter lets time pass, and the compactor drop what it can.
func (f *fixture) compactAfter(d time.Duration) {
	f.t.Helper()
	f.Advance(d)
	f.Must(f.Maintenance.Run(f.t.Context(), maintenance.Options{CheckInterval: time.Minute}))
	f.Advance(time.Hour)
	f.Must(f.Compact.Run(f.t.Context()))
}

func (f *fixture) purge() {
	f.t.Helper()
	f.Must(f.Backlog.Purge(f.t.Context(), f.name, workers))
}

// The queue is older than its lookup time, so its age says nothing about that of a job.
func TestRemovedJobIsToldFromAForgottenOne(t *testing.T) {
	for name, c := range map[string]struct {
		remove func(*fixture)
		reason string
	}{
		"purge":              {(*fixture).purge, wire.RemovedPurged},
		"purge of the topic": {func(f *fixture) { f.Must(f.Delay.Purge(f.t.Context(), f.name)) }, wire.RemovedPurged},
		"seek": {func(f *fixture) {
			f.Must(f.Topics.Seek(f.t.Context(), f.name, workers, topics.Start{Kind: topics.StartLatest}))
		}, wire.RemovedSkipped},
		"expiry": {func(f *fixture) { f.Advance(time.Hour) }, wire.RemovedExpired},
	} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, settings{}, func(f *fixture) {
				ids := f.submit(1, "")
				f.work(1)
				f.compactAfter(30 * day)
				ids = append(ids, f.submit(1, "")...)
				f.work(1)
				job := produce.Message{Body: []byte("x")}
				if c.reason == wire.RemovedExpired {
					job.TTL = time.Minute
				}
				ids = append(ids, f.send(job)...)
				f.Advance(time.Second)
				c.remove(f)
				f.wantStates(ids, "unknown", "succeeded", "removed "+c.reason)

				f.Advance(time.Second)
				f.want("the jobs that run afterwards", f.submit(4, ""), sorted(f.work(1)))
				f.compactAfter(day)
				f.Restart()
				f.want("the stored jobs", f.stored(""), 0)
				f.wantStates(ids, "unknown", "succeeded", "removed "+c.reason)
				f.compactAfter(lookupTime)
				f.wantStates(ids, "unknown", "unknown", "unknown")
			})
		})
	}
}

func TestJobFromAfterASeekIsRemovedBesideAReplayedOne(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := f.submit(1, "")
		f.want("the rejection", f.reject(f.claim(1)[0].Receipt), "ok")
		f.Advance(time.Second)
		f.seek()
		f.cancel(ids[0])
		f.Advance(time.Second)
		ids = append(ids, f.submit(1, "")...)
		f.Advance(time.Second)
		f.purge()
		f.wantStates(ids, "cancelled", "removed purged")
	})
}

func TestFailureIsKnownAsLongAsItsDeadLetter(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := append(f.submit(2, ""), f.send(delayed(""))...)
		f.Advance(time.Hour)
		for jobs := f.claim(3); len(jobs) > 0; jobs = f.claim(3) {
			f.reject(receiptsOf(jobs...)...)
		}
		f.compactAfter(300 * day)
		f.wantStates(ids, "dead_lettered rejected", "dead_lettered rejected", "dead_lettered rejected")
		f.want("the topic of the dead letter", f.job(ids[2]).Failure.DeadLetterTopic, "jobs.dead")

		f.Must(f.Redrive.RetryJob(f.t.Context(), f.name, ids[0]))
		f.work(1)
		f.Must(f.Delay.Purge(f.t.Context(), "jobs.dead"))
		f.wantStates(ids, "succeeded", "unknown", "unknown")
	})
}

func TestRecordOfAFailureExpires(t *testing.T) {
	for age, want := range map[time.Duration]time.Duration{0: 366 * day, day: lookupTime, 20 * day: 20 * day} {
		run(t, settings{}, func(f *fixture) {
			f.Must(f.Topics.Update(f.t.Context(), "jobs.dead", wire.TopicPatch{Retention: &wire.Retention{Age: new(age.Seconds())}}))
			id := f.messageID(f.submit(1, "")[0])
			f.reject(f.claim(1)[0].Receipt)
			index, _, err := meta.Fetch[*record.JobIndex](f.t.Context(), f.Records, record.CancelledJobKey(f.workers(), id))
			f.Must(err)
			f.want("the lifetime", index.Expires.Sub(index.Written), want)
		})
	}
}

// The dead letter stays stored, and its record outlasts that of the success.
func TestOutdatedFailureNeverReturns(t *testing.T) {
	for name, runAgain := range map[string]func(*fixture, string){
		"seek": func(f *fixture, _ string) { f.seek() },
		"retry": func(f *fixture, id string) {
			f.Subscribe("jobs.dead", "slow", topics.SubscriptionConfig{})
			f.Must(f.Topics.Update(f.t.Context(), f.name, wire.TopicPatch{Retention: &wire.Retention{Age: new(day.Seconds())}}))
			f.Must(f.Redrive.RetryJob(f.t.Context(), f.name, id))
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, settings{Fair: new(false)}, func(f *fixture) {
				id := f.submit(2, "")[1] // the replay's record has the key of the first job
				jobs := f.claim(2)
				f.want("the handlers", []string{f.ack(jobs[0].Receipt), f.reject(jobs[1].Receipt)}, "[ok ok]")
				f.Advance(time.Second)
				runAgain(f, id)
				f.work(2)
				f.wantStates([]string{id}, "succeeded")
				f.compactAfter(30 * day)
				f.deleteExpiredOutcomes()
				f.wantStates([]string{id}, "unknown")
			})
		})
	}
}

// deleteExpiredOutcomes does what a store does in its own time.
func (f *fixture) deleteExpiredOutcomes() {
	for item, err := range meta.ScanAll(f.t.Context(), f.Records) {
		f.Must(err)
		if index, ok := item.Record.(*record.JobIndex); ok && index.Expires <= f.Millis() {
			f.Must(f.Records.Apply(f.t.Context(), meta.Delete{Key: index.Key(), Kind: index.Kind()}))
		}
	}
}

func TestRemovedJobHasItsTimes(t *testing.T) {
	const m = time.Minute
	purgeTopic := func(f *fixture) { f.Must(f.Delay.Purge(f.t.Context(), f.name)) }
	seek := func(f *fixture) {
		f.Must(f.Topics.Seek(f.t.Context(), f.name, workers, topics.Start{Kind: topics.StartLatest}))
	}
	for name, c := range map[string]struct {
		job      produce.Message
		removals []func(*fixture)
		ended    time.Duration
	}{
		"purge":                  {removals: []func(*fixture){(*fixture).purge}, ended: 10 * m},
		"repeated purge":         {removals: []func(*fixture){(*fixture).purge, (*fixture).purge}, ended: 10 * m},
		"seek":                   {removals: []func(*fixture){seek}, ended: 10 * m},
		"purge of the topic":     {removals: []func(*fixture){purgeTopic}, ended: 10 * m},
		"either of two":          {removals: []func(*fixture){seek, purgeTopic}},
		"expiry":                 {job: produce.Message{TTL: 3 * m}, ended: 3 * m},
		"purge of a delayed job": {job: delayed(""), removals: []func(*fixture){purgeTopic}, ended: 10 * m},
	} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, settings{}, func(f *fixture) {
				f.submit(1, "")
				f.purge() // it precedes the job
				f.Advance(m)
				start, id := f.Millis(), f.send(c.job, produce.Message{TTL: 5 * time.Hour})[0]
				f.Advance(10 * m)
				for _, remove := range c.removals {
					remove(f)
					f.Advance(10 * m)
				}
				job := f.job(id)
				got := []any{job.State, job.Submitted.Sub(start).Round(m), cmp.Or(job.Ended, start).Sub(start).Round(m)}
				f.want("the state, the submit and the end", got, []any{wire.JobRemoved, "0s", c.ended})
			})
		})
	}
}

func TestSuccessNeverBecomesARemoval(t *testing.T) {
	for name, loseRecord := range map[string]func(*fixture, []string){
		"longer lookup time": func(f *fixture, _ []string) {
			f.Must(f.Topics.UpdateSubscription(f.t.Context(), f.name, workers, settings{ResultLookup: new((30 * day).Seconds())}))
			f.compactAfter(lookupTime)
		},
		"seek over a freed job": func(f *fixture, _ []string) {
			f.compactAfter(lookupTime + day)
			f.seek()
		},
		"new subscription": func(f *fixture, _ []string) {
			f.Must(f.Topics.DeleteSubscription(f.t.Context(), f.name, workers))
			config := wire.JobQueueConfig{Subscription: settings{Start: new(wire.Position)}}
			f.Must(f.JobQueues.Create(f.t.Context(), f.name, jobqueue.Request{JobQueueConfig: config, Start: topics.Start{Kind: topics.StartLatest}}))
		},
		"replay of a neighbor": func(f *fixture, ids []string) {
			f.Must(f.Topics.Seek(f.t.Context(), f.name, workers, topics.Start{Kind: topics.StartMessage, Message: f.messageID(ids[1])}))
			f.want("the replayed jobs", f.work(10), ids[1:])
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, settings{Fair: new(false)}, func(f *fixture) {
				f.submit(1, "")
				f.work(1)
				ids := f.submit(2, "") // they share the record of the second
				f.work(10)
				f.wantStates(ids, "succeeded", "succeeded")
				f.Advance(time.Second)
				loseRecord(f, ids)
				f.wantStates(ids[:1], "unknown")
			})
		})
	}
}

// The placeholder of freed jobs has the time of the last one.
func TestFreedSuccessBehindAPostponedJobIsNotRemoved(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		f.submit(1, "")
		f.want("the postponement", f.release(consume.ReleaseOptions{Uncounted: true, HasDelay: true, Delay: 30 * day}, f.claim(1)[0].Receipt), "ok")
		var ids []string
		for range 3 {
			ids = append(ids, f.send(produce.Message{Body: make([]byte, 300<<10)})...)
			f.work(1)
			f.compactAfter(3 * day)
		}
		f.wantStates(ids, "unknown", "succeeded", "succeeded")
	})
}

func TestRunningJobStaysPendingThroughAPurge(t *testing.T) {
	runOnEachProfile(t, settings{Fair: new(false)}, func(f *fixture) {
		ids := f.submit(6, "")
		r := receiptsOf(f.claim(5)...)
		f.purge()
		const running = "pending running"
		f.wantStates(ids, running, running, running, running, running, "removed purged")
		f.cancelRunning(ids[1])
		f.wantCancel(ids[5], wire.CancelResult{State: wire.JobRemoved})
		f.want("the handlers", []string{f.succeed(r[0]), f.succeed(r[1]), f.release(consume.ReleaseOptions{}, r[2])}, "[ok job_cancelled ok]")
		f.Advance(time.Minute)
		f.want("the ack of an expired claim", f.ack(r[3]), "ok")
		f.wantStates(ids[:5], "succeeded", "cancelled", "removed purged", "succeeded", "removed purged")
		f.want("the result of a job that was called removed", f.succeed(r[4]), "claim_lost")
		f.wantClaim()
		f.wantStates(ids[3:5], "succeeded", "removed purged")
		f.wantCounts("2 succeeded, 1 cancelled, 3 removed")
	})
}

// A late result comes at each step of the lookup that takes a purged job out of its expired claim.
func TestLookupOfAPurgedJobRacesWithItsLateResult(t *testing.T) {
	eachProfile(t, func(t *testing.T) {
		ends := make(map[string]bool)
		for n, more := 1, true; more; n++ {
			run(t, settings{}, func(f *fixture) {
				id := f.submit(1, "k")[0]
				receipt := f.claim(1)[0].Receipt
				f.purge()
				f.Advance(time.Minute)
				var seen, stored string
				late := func(f *fixture) { stored = f.succeed(receipt) }
				more = f.interleave(n, func(f *fixture) { seen = f.job(id).State }, late)
				if !more {
					late(f)
				}
				end := f.job(id).State
				ends[end] = true
				f.want("whether the result was accepted", stored == "ok", end == wire.JobSucceeded)
				if seen != wire.JobPending {
					f.want("the earlier state", seen, end)
				}
			})
		}
		if !ends[wire.JobSucceeded] || !ends[wire.JobRemoved] {
			t.Errorf("only the states %v have occurred", ends)
		}
	})
}

func TestJobRunsOnInAPurgedSegmentThatIsSealed(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := f.submit(3, "")
		r := receiptsOf(f.claim(3)...)
		f.Must(f.Consume.Extend(f.t.Context(), f.name, workers, r, 3*time.Hour))
		f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: f.name, Segment: r[0].Segment}))
		f.Must(f.Delay.Purge(f.t.Context(), f.name))
		f.compactAfter(time.Minute)
		f.wantStates(ids, "pending running", "pending running", "pending running")
		f.cancelRunning(ids[1])
		f.want("the ack", f.ack(r[0]), "ok")
		f.Advance(day)
		f.wantStates(ids, "succeeded", "cancelled", "removed purged")
	})
}

func TestJobsOfACancelledBackfillAreCancelled(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		f.name = "list"
		f.Must(f.JobQueues.Create(f.t.Context(), f.name, jobqueue.Request{JobQueueConfig: wire.JobQueueConfig{Backfill: &wire.BackfillConfig{Jobs: 2}}}))
		ids := f.submit(2, "")
		f.want("the first job", f.ack(f.claim(1)[0].Receipt), "ok")
		f.Must(f.Topics.Update(f.t.Context(), f.name, wire.TopicPatch{Attributes: map[string]*string{record.BackfillCancelled: new("true")}}))
		f.Advance(time.Minute)
		f.purge()
		f.want("the end", f.job(ids[1]).Ended, f.workers().Modified)
		f.wantStates(ids, "succeeded", "cancelled")
		f.wantCounts("1 succeeded, 1 cancelled")
		_, err := f.Topics.Seek(f.t.Context(), f.name, workers, topics.Start{})
		f.want("a seek backwards", queue.CodeOf(err), queue.CodeConflict)
	})
}

func TestStatusHasTheTimes(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		start := f.Millis()
		wantTimes := func(id string, want ...time.Duration) {
			f.t.Helper()
			job, got := f.job(id), make([]time.Duration, 3)
			for i, at := range []queue.Millis{job.Submitted, job.Started, job.Ended} {
				if at != 0 {
					got[i] = at.Sub(start).Round(time.Minute)
				}
			}
			f.want("the times of the submit, the start and the end", got, want)
		}
		const m = time.Minute
		f.Advance(m)
		ids := f.send(delayed(""), delayed(""))
		f.Advance(m)
		f.cancel(ids[1])
		wantTimes(ids[0], m, 0, 0)
		wantTimes(ids[1], m, 0, 2*m)

		f.Advance(60 * m)
		job := f.claim(1)[0]
		f.Advance(20 * time.Second)
		f.want("the extension", f.extend(job.Receipt), "ok")
		f.Advance(20 * time.Second)
		wantTimes(ids[0], m, 62*m, 0)
		f.want("the rejection", f.reject(job.Receipt), "ok")
		wantTimes(ids[0], m, 0, 63*m)
		letter := f.job(ids[0]).Failure
		f.want("the dead letter", []any{letter.DeadLetterTopic, letter.DeadLetter.ID}, []any{"jobs.dead", f.Topic("jobs.dead").Open[0].ID + "-0"})

		f.Advance(5 * m)
		f.Must(f.Redrive.RetryJob(f.t.Context(), f.name, ids[0]))
		job = f.claim(1)[0]
		wantTimes(ids[0], m, 68*m, 0)
		f.want("the result", f.succeed(job.Receipt), "ok")
		f.compactAfter(day)
		wantTimes(ids[0], m, 0, 68*m)
	})
}

func TestStatusOfADelayedMessageWithoutLookups(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		f.name = "plain"
		f.CreateTopic(f.name, topics.Config{Delays: record.DelaysAllowed, MaxDelay: day})
		f.Subscribe(f.name, workers, topics.SubscriptionConfig{})
		id := f.send(produce.Message{Delay: time.Hour, HasDelay: true})[0]
		status, err := f.Lookup.MessageStatus(f.t.Context(), f.name, workers, id)
		f.want("the status", []any{status.State, status.NextAttempt, err}, []any{backlog.PendingWaiting, f.Millis().Add(time.Hour), nil})
		f.Advance(time.Hour)
		f.claim(1)
		if _, err = f.Lookup.MessageStatus(f.t.Context(), f.name, workers, id); !strings.Contains(fmt.Sprint(err), "cannot know") {
			f.t.Errorf("got %v after the promotion", err)
		}
	})
}

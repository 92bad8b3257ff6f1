package lookup_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func delayedAndKeyed(m *produce.Message) {
	keyed(m)
	delayed(m)
}

func TestDelayedIDWorksBeforeAndAfterPromotion(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.split(f.jobs, 4)
		ids := f.send(numbered(20, delayedAndKeyed)...)
		if out := f.get(ids[7]); out.State != wire.JobPending || out.Job != (queue.MessageID{}) {
			f.t.Errorf("before it is due: %+v", out)
		}
		f.wait(time.Hour)
		f.want(ids[7], wire.JobPending)
		f.promote()
		f.wantIndexRecords(1)
		out := f.get(ids[7])
		if out.State != wire.JobPending || out.Job == (queue.MessageID{}) {
			f.t.Errorf("after its promotion: %+v", out)
		}
		f.wait(3 * lookupTime) // the lookup time begins when the job finishes
		f.want(ids[7], wire.JobPending)
		f.work(20)
		f.wantResults(ids)
		f.want(out.Job.String(), "7")
	})
}

func TestChangedDelayedJobs(t *testing.T) {
	for _, located := range []bool{true, false} {
		t.Run(fmt.Sprint("located=", located), func(t *testing.T) {
			runOnEachProfile(t, func(f *fixture) {
				ctx := f.t.Context()
				const cancelled, earlier, later, rewritten = 0, 1, 2, 3
				ids := f.send(numbered(6, delayed)...)
				f.Must(f.Delay.Cancel(ctx, f.jobs, f.delayedID(ids[cancelled]), ""))
				f.Must(f.Delay.Edit(ctx, f.jobs, f.delayedID(ids[earlier]), delay.Edit{Delay: new(time.Minute)}))
				f.Must(f.Delay.Edit(ctx, f.jobs, f.delayedID(ids[later]), delay.Edit{Delay: new(80 * time.Minute)}))
				f.Must(f.Delay.Edit(ctx, f.jobs, f.delayedID(ids[later]), delay.Edit{Delay: new(90 * time.Minute)}))
				f.Must(f.Delay.Edit(ctx, f.jobs, f.delayedID(ids[rewritten]), delay.Edit{Body: new([]byte("edited"))}))
				steps := func() {
					f.wantFinished(ids[cancelled], "cancelled")
					f.wait(time.Minute)
					f.work(10)
					f.want(ids[earlier], "1")
					f.want(ids[rewritten], wire.JobPending)
					f.promote()
					f.work(10)
					f.want(ids[later], wire.JobPending)
					f.promote()
					f.work(10)
				}
				if located {
					steps()
				} else {
					f.withoutOffsets(steps)
				}
				f.wantFinished(ids[cancelled], "cancelled")
				for i, want := range []string{"1", "2", "edited", "4", "5"} {
					f.want(ids[i+1], want)
				}
			})
		})
	}
}

func TestDelayedJobsThatNeverRun(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		ctx := f.t.Context()
		replace := func(body string) string {
			res, err := f.Named.Replace(ctx, f.jobs, produce.Message{Body: []byte(body), DedupID: "report", Delay: time.Hour, HasDelay: true}, "")
			f.Must(err)
			return res.Delayed.String()
		}
		replaced, replacement := replace("old"), replace("new")
		f.wantFinished(replaced, "replaced")
		f.promote()
		f.work(1)
		f.want(replacement, "new")

		expired := f.send(produce.Message{Delay: time.Minute, HasDelay: true, TTL: 2 * time.Minute})[0]
		f.wait(10 * time.Minute)
		f.wantFinished(expired, "expired while it was delayed")
		f.promote()
		f.wantFinished(expired, "has expired or was purged")

		purged := f.send(numbered(1, delayed)...)[0]
		f.Must(f.Delay.Purge(ctx, f.jobs))
		f.wantFinished(purged, "purged")
		f.promote()
		f.wantFinished(purged, "purged")

		sealed := f.send(numbered(40, delayed)...)
		f.Must(f.Delay.Seal(ctx, f.jobs, true))
		for _, id := range sealed {
			f.want(id, wire.JobDeadLettered)
		}
	})
}

// The index records take room in the transactions of a promotion, which then has to promote entries in more parts.
func TestPromotionsThatExceedATransaction(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.split(f.jobs, 4) // or the limit of one append would end each part first
		var single []string
		for _, job := range numbered(120, delayed) {
			single = append(single, f.send(job)...)
		}
		gaps := f.send(numbered(300, delayedAndKeyed)...)
		for _, id := range gaps {
			if id := f.delayedID(id); id.Index%2 == 0 {
				f.Must(f.Delay.Cancel(f.t.Context(), f.jobs, id, ""))
			}
		}
		f.promote()
		f.work(100)
		f.wantResults(single)
		for i, id := range gaps {
			if f.delayedID(id).Index%2 == 0 {
				f.wantFinished(id, "cancelled")
			} else {
				f.want(id, fmt.Sprint(i))
			}
		}
	})
}

func TestPromotionRecordsFollowTheRetention(t *testing.T) {
	run(t, func(f *fixture) {
		f.jobs = "short-lived"
		config := jobsConfig()
		config.Retention = record.Retention{Age: 2 * time.Hour}
		f.CreateTopic(f.jobs, config)
		f.Subscribe(f.jobs, worker, f.workerConfig())
		f.Subscribe(f.jobs, "plain", topics.SubscriptionConfig{})
		f.send(numbered(1, delayed)...)
		f.promote()
		f.wait(2*time.Hour + queue.MaxVisibilityTimeout + lookupTime - time.Minute)
		f.wantIndexRecords(1)
		f.wait(time.Minute)
		f.wantIndexRecords(0)
	})
}

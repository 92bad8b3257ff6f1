package jobqueue_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// recorded is a process whose store calls are recorded.
type recorded struct {
	*fixture
	plan *fault.Plan
}

func (f *fixture) record() recorded {
	plan := fault.NewPlan(fault.Options{})
	return recorded{f.faulty(plan), plan}
}

// calls returns the names of the store calls that the process makes during do.
func (r recorded) calls(do func()) (names []string) {
	before := len(r.plan.Calls())
	do()
	for _, call := range r.plan.Calls()[before:] {
		names = append(names, call.Op)
	}
	return names
}

func (r recorded) wantCalls(what, want string, do func()) {
	r.t.Helper()
	if got := strings.Join(r.calls(do), "; "); got != want {
		r.t.Errorf("%s:\ngot  %s\nwant %s", what, got, want)
	}
}

func TestClaimOfAJobQueueMakesOneMoreRead(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		f.CreateTopic("plain", topics.Config{})
		f.Subscribe("plain", workers, topics.SubscriptionConfig{Fair: true})
		for name, more := range map[string]string{"plain": "", "jobs": "; get all"} {
			r := f.record()
			r.name = name
			r.submit(100, "")
			r.Ack(name, workers, r.claim(1)[0].Receipt)
			var jobs []wire.Delivered
			r.wantCalls(name+": new jobs", "get; get; take"+more, func() { jobs = r.claim(99) })
			r.wantCalls(name+": an empty poll", "get; get", func() { r.claim(1) })
			r.wantCalls(name+": an extension", "settle", func() { r.extend(receiptsOf(jobs...)...) })
			r.release(consume.ReleaseOptions{HasDelay: true}, receiptsOf(jobs...)...)
			r.wantCalls(name+": redeliveries", "get; get; take"+more, func() { jobs = r.claim(99) })
			if name == "jobs" {
				r.wantCalls("a check", "get all", func() { f.Must(r.Consume.CheckCancels(f.t.Context(), name, workers, receiptsOf(jobs...))) })
				r.wantCalls("progress", "get; put job progress", func() { r.report(jobs[0].Receipt, "1") })
			}
		}
	})
}

func TestFindingAResultDoesNotReadIt(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		id := f.submit(1, "")[0]
		large := []result.Result{{Receipt: f.claim(1)[0].Receipt, Body: make([]byte, 1<<20)}}
		f.want("the ack", codes(f.Results.Ack(f.t.Context(), f.name, workers, large)), "ok")
		r := f.record()
		r.wantCalls("the search", "get; query; query; get; query; get all; get", func() {
			f.Must(r.JobQueues.WithMessage(f.t.Context(), "jobs.results", id, func(message queue.MessageID) error {
				if message.String() == id {
					return &queue.Error{Kind: queue.KindNotFound, Code: queue.CodeMessageNotFound}
				}
				return nil
			}, nil))
		})
	})
}

func TestNewJobsReadNoProgress(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		r := f.record()
		r.submit(1000, "")
		r.claim(1)
		r.wantCalls("a large claim", "get; get; take; get all", func() { r.claim(999) })
	})
}

func TestRedeliveriesReadTheirProgressInFullCalls(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		r := f.record()
		r.submit(299, "")
		r.release(consume.ReleaseOptions{HasDelay: true}, receiptsOf(r.claim(299)...)...)
		r.wantCalls("one block of marks and 299 jobs", "get; get; take; get all; get all; get all", func() { r.claim(299) })
	})
}

// mark writes the marks that the cancels of some of a segment's jobs would leave.
func (f *fixture) mark(seg queue.SegmentID, jobs int, cancelled func(queue.Offset) bool) {
	sub := f.workers()
	for first := queue.Offset(0); first < queue.Offset(jobs); first += record.CancelBlock {
		marks := record.NewCancelMarks(sub, queue.MessageID{Segment: seg, Offset: first})
		for off := first; off < min(first+record.CancelBlock, queue.Offset(jobs)); off++ {
			if cancelled(off) {
				marks.Requested.Add(off)
				marks.Confirmed.Add(off)
			}
		}
		f.PutRecord(marks)
	}
}

// fill sends a million jobs, and returns their segment.
func (f *fixture) fill() queue.SegmentID {
	jobs := make([]produce.Message, 1000)
	for range 1000 {
		f.Send(f.name, jobs...)
	}
	f.want("segments", len(f.Topic(f.name).Open), 1)
	return f.Topic(f.name).Open[0].ID
}

func TestStoreCallsInABacklogOfAMillion(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		f.Must(f.Topics.Update(f.t.Context(), f.name, wire.TopicPatch{Scaling: &wire.Scaling{MaxSegments: new(1)}}))
		seg := f.fill()
		f.workOnce(1)

		// measure returns the mean and the most calls of claims, in one process or each in a new one.
		measure := func(size, claims int, cold bool) (mean float64, most int) {
			r := f.record()
			r.workOnce(size)
			for range claims {
				if cold {
					r = f.record()
				}
				var jobs []wire.Delivered
				n := len(r.calls(func() { jobs = r.claim(size) }))
				mean, most = mean+float64(n)/float64(claims), max(most, n)
				f.Ack(f.name, workers, receiptsOf(jobs...)...)
			}
			return mean, most
		}
		loads := []struct {
			size, claims int
			cold         bool
			mean         float64
			most         int
		}{{size: 1, claims: 100, cold: true}, {size: 100, claims: 30, cold: true}, {size: 1, claims: 1100}, {size: 100, claims: 30}}
		for i := range loads {
			l := &loads[i]
			l.mean, l.most = measure(l.size, l.claims, l.cold)
		}
		random := seed.Rand(f.t)
		f.mark(seg, 1_000_000, func(off queue.Offset) bool { return off%10 != 5 && random.IntN(9) == 0 })
		for _, l := range loads {
			mean, most := measure(l.size, l.claims, l.cold)
			f.t.Logf("claims of %d, new processes %t: %.1f calls and at most %d; with cancels %.1f and %d", l.size, l.cold, l.mean, l.most, mean, most)
			if mean > 2*l.mean || most > 2*l.most {
				f.t.Error("the cancels more than double the calls")
			}
		}

		for _, off := range []queue.Offset{20_005, 500_005, 900_005} {
			r := f.record()
			const lookup = "get; query; get all; get; get; query; get object; "
			const want = lookup + "get; put cancel marks; get all; transact (put cancel marks, put job index, add jobs)"
			r.wantCalls(fmt.Sprint("a cancel at ", off), want, func() { r.cancel(queue.MessageID{Segment: seg, Offset: off}.String()) })
		}
	})
}

// workOnce claims and acknowledges once.
func (f *fixture) workOnce(size int) { f.Ack(f.name, workers, receiptsOf(f.claim(size)...)...) }

func TestClaimPassesWholeBlocksOfCancels(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		ids := f.submit(20_001, "")
		f.mark(f.messageID(ids[0]).Segment, 20_000, func(queue.Offset) bool { return true })
		r := f.record()
		var jobs []wire.Delivered
		if n := len(r.calls(func() { jobs = r.claim(1) })); n > 150 {
			f.t.Errorf("%d store calls", n)
		}
		f.want("claimed", idsOf(jobs), ids[20_000:])
	})
}

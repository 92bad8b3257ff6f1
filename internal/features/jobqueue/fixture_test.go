package jobqueue_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const workers = wire.JobQueueSubscription

// fixture has a job queue, whose claims last 30 seconds.
type fixture struct {
	*testsys.System
	t    *testing.T
	name string
}

type settings = wire.SubscriptionConfig

func run(t *testing.T, config settings, test func(*fixture)) {
	t.Helper()
	runWith(t, system.Deps{Profile: testsys.Profile(t)}, config, test)
}

// eachProfile runs a test as a server with a data folder, and as functions.
func eachProfile(t *testing.T, test func(*testing.T)) {
	t.Helper()
	t.Run("profile=embedded", test)
	t.Run("profile=lambda", test)
}

func runOnEachProfile(t *testing.T, config settings, test func(*fixture)) {
	t.Helper()
	eachProfile(t, func(t *testing.T) { run(t, config, test) })
}

func runWith(t *testing.T, deps system.Deps, config settings, test func(*fixture)) {
	t.Helper()
	testsys.Simulate(t, deps, func(s *testsys.System) {
		f := &fixture{s, s.T.(*testing.T), "jobs"}
		config.VisibilityTimeout = new(30.0)
		f.Must(f.JobQueues.Create(f.t.Context(), f.name, jobqueue.Request{JobQueueConfig: wire.JobQueueConfig{Subscription: config}}))
		test(f)
	})
}

// in returns the fixture for another process.
func (f *fixture) in(p *testsys.Process) *fixture {
	s := *f.System
	s.Process = p
	return &fixture{&s, f.t, f.name}
}

func (f *fixture) faulty(plan *fault.Plan) *fixture {
	return f.in(f.NewProcess(testsys.WithFaults(plan)))
}

func (f *fixture) want(what string, got, want any) {
	f.t.Helper()
	if fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", want) {
		f.t.Fatalf("%s:\ngot  %+v\nwant %+v", what, got, want)
	}
}

// send returns the ID that the send has given each job.
func (f *fixture) send(jobs ...produce.Message) []string {
	f.t.Helper()
	ids := make([]string, len(jobs))
	for _, r := range f.Send(f.name, jobs...).Runs {
		for i := range r.Count {
			ids[r.First+i] = queue.MessageID{Segment: r.ID.Segment, Offset: r.ID.Offset + queue.Offset(i)}.String()
			if d := r.Delayed; d != nil {
				ids[r.First+i] = queue.DelayedID{Visible: d.Visible, Entry: d.Entry, Index: d.Index + uint32(i)}.String()
			}
		}
	}
	return ids
}

// submit sends n jobs with a key, which may be empty.
func (f *fixture) submit(n int, key string) (ids []string) {
	f.t.Helper()
	for jobs := range slices.Chunk(slices.Repeat([]produce.Message{{Key: []byte(key), Body: []byte("x")}}, n), 1000) {
		ids = append(ids, f.send(jobs...)...)
	}
	return ids
}

func (f *fixture) messageID(id string) queue.MessageID {
	f.t.Helper()
	parsed, err := queue.ParseMessageID(id)
	f.Must(err)
	return parsed
}

func (f *fixture) messagesOf(claimed consume.Claimed) (jobs []wire.Delivered) {
	for _, d := range claimed.Deliveries {
		framing.EachMessage(framing.FromDelivery(&d), func(m wire.Delivered, err error) {
			f.Must(err)
			jobs = append(jobs, m)
		})
	}
	return jobs
}

// claim claims up to limit jobs, and continues while the response is empty and has More.
func (f *fixture) claim(limit int) []wire.Delivered {
	f.t.Helper()
	for {
		if claimed := f.Claim(f.name, workers, limit); len(claimed.Deliveries) > 0 || !claimed.More {
			return f.messagesOf(claimed)
		}
	}
}

// wantClaim expects that a claim returns exactly the given jobs.
func (f *fixture) wantClaim(ids ...string) []wire.Delivered {
	f.t.Helper()
	jobs := f.claim(100)
	f.want("claimed", slices.Sorted(slices.Values(idsOf(jobs))), slices.Sorted(slices.Values(ids)))
	return jobs
}

func idsOf(jobs []wire.Delivered) (ids []string) {
	for _, job := range jobs {
		ids = append(ids, job.ID.String())
	}
	return ids
}

func receiptsOf(jobs ...wire.Delivered) (receipts []queue.Receipt) {
	for _, job := range jobs {
		receipts = append(receipts, job.Receipt)
	}
	return receipts
}

// codes returns the results of a request with receipts as "ok" or their codes.
func codes(errs []error, err error) string {
	if err != nil {
		return "request: " + string(queue.CodeOf(err))
	}
	texts := slices.Repeat([]string{"ok"}, len(errs))
	for i, err := range errs {
		if err != nil {
			texts[i] = string(queue.CodeOf(err))
		}
	}
	return strings.Join(texts, " ")
}

func (f *fixture) ack(receipts ...queue.Receipt) string {
	return codes(f.Consume.AckAtIssuers(f.t.Context(), f.name, workers, receipts))
}

func (f *fixture) succeed(receipts ...queue.Receipt) string {
	var results []result.Result
	for _, r := range receipts {
		results = append(results, result.Result{Receipt: r, Body: []byte("result")})
	}
	return codes(f.Results.Ack(f.t.Context(), f.name, workers, results))
}

func (f *fixture) release(opts consume.ReleaseOptions, receipts ...queue.Receipt) string {
	return codes(f.Consume.Release(f.t.Context(), f.name, workers, receipts, opts))
}

func (f *fixture) reject(receipts ...queue.Receipt) string {
	return f.release(consume.ReleaseOptions{DeadLetter: true}, receipts...)
}

func (f *fixture) extend(receipts ...queue.Receipt) string {
	return codes(f.Consume.Extend(f.t.Context(), f.name, workers, receipts, 30*time.Second))
}

func (f *fixture) report(receipt queue.Receipt, value string) string {
	receipts := []queue.Receipt{receipt}
	return codes(f.Consume.WithProgress(f.t.Context(), f.name, workers, receipts, consume.Progress{receipt: []byte(value)}, func() ([]error, error) {
		return f.Consume.ConfirmClaims(f.t.Context(), f.name, workers, receipts, 0)
	}))
}

// work acknowledges all jobs that can be claimed now, and returns them in the order of their delivery.
func (f *fixture) work(batch int) (ids []string) {
	f.t.Helper()
	for jobs := f.claim(batch); len(jobs) > 0; jobs = f.claim(batch) {
		f.Ack(f.name, workers, receiptsOf(jobs...)...)
		ids = append(ids, idsOf(jobs)...)
	}
	return ids
}

func (f *fixture) tryCancel(id string) (wire.CancelResult, error) {
	return f.JobQueues.Cancel(f.t.Context(), f.name, id)
}

// cancel cancels jobs that are not running.
func (f *fixture) cancel(ids ...string) {
	f.t.Helper()
	for _, id := range ids {
		f.wantCancel(id, wire.CancelResult{Cancelled: true, State: wire.JobCancelled})
	}
}

func (f *fixture) cancelRunning(ids ...string) {
	f.t.Helper()
	for _, id := range ids {
		f.wantCancel(id, wire.CancelResult{Cancelled: true, Running: true, State: wire.JobCancelled})
	}
}

func (f *fixture) wantCancel(id string, want wire.CancelResult) {
	f.t.Helper()
	got, err := f.tryCancel(id)
	f.Must(err)
	f.want("the cancel of "+id, got, want)
}

// change applies an operator's action.
func (f *fixture) change(action backlog.PendingAction, ids ...string) (backlog.PendingChanged, error) {
	req := backlog.PendingChange{Topic: f.name, Subscription: workers, Action: action, All: len(ids) == 0}
	for _, id := range ids {
		req.IDs = append(req.IDs, f.messageID(id))
	}
	return f.Backlog.ChangePending(f.t.Context(), req)
}

// skip cancels many jobs at once, as an operator.
func (f *fixture) skip(ids ...string) {
	f.t.Helper()
	for chunk := range slices.Chunk(ids, backlog.MaxPendingIDs) {
		changed, err := f.change(backlog.ActionSkip, chunk...)
		f.Must(err)
		f.want("skipped", changed, backlog.PendingChanged{Changed: uint64(len(chunk))})
	}
}

func (f *fixture) job(id string) lookup.Outcome {
	f.t.Helper()
	job, err := f.Lookup.GetJob(f.t.Context(), f.name, id, 0)
	f.Must(err)
	return job
}

func (f *fixture) workers() *record.Subscription { return f.Topic(f.name).Subscriptions[workers] }

// wantCounts compares the subscription's status and totals, without their zeros.
func (f *fixture) wantCounts(want string) {
	f.t.Helper()
	m := f.Topic(f.name)
	st, err := f.Backlog.StatusOf(f.t.Context(), m, m.Subscriptions[workers], backlog.StatusReads)
	f.Must(err)
	round, err := f.Completion.Round(f.t.Context(), m, m.Subscriptions[workers], &st)
	f.Must(err)
	names := []string{"waiting", "running", "stopping", "succeeded", "dead", "cancelled", "removed"}
	var got []string
	for i, n := range []uint64{
		st.Ready + st.Delayed, st.InFlight - st.Stopping, st.Stopping,
		round.Totals.Succeeded, round.Totals.DeadLettered, round.Totals.Cancelled, round.Totals.Removed,
	} {
		if n > 0 {
			got = append(got, fmt.Sprint(n, " ", names[i]))
		}
	}
	f.want("counts", strings.Join(got, ", "), want)
}

func (f *fixture) stored(suffix string) int { return int(f.Status("jobs" + suffix).Messages) }

func (f *fixture) records(kind meta.Kind) (n int) {
	for item, err := range meta.ScanAll(f.t.Context(), f.Records) {
		f.Must(err)
		if item.Record.Kind() == kind {
			n++
		}
	}
	return n
}

func (f *fixture) seek() {
	f.t.Helper()
	f.Must(f.Topics.Seek(f.t.Context(), f.name, workers, topics.Start{Kind: topics.StartEarliest}))
}

// every returns each nth ID, from the first on.
func every(n int, ids []string) (chosen []string) {
	for i := 0; i < len(ids); i += n {
		chosen = append(chosen, ids[i])
	}
	return chosen
}

func without(ids, others []string) []string {
	excluded := make(map[string]bool)
	for _, id := range others {
		excluded[id] = true
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return excluded[id] })
}

func sorted(ids []string) []string { return slices.Sorted(slices.Values(ids)) }

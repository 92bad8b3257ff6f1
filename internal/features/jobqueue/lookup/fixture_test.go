package lookup_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	worker     = wire.JobQueueSubscription
	lookupTime = 24 * time.Hour
)

// fixture has a topic of jobs, whose subscription worker has a result topic with lookups and the dead-letter topic "failed".
// The result of a job has the job's body.
type fixture struct {
	*testsys.System
	t             *testing.T
	jobs, results string
}

func jobsConfig() topics.Config {
	return topics.Config{Delays: record.DelaysAllowed, MaxDelay: queue.MaxMaxDelay}
}

func (f *fixture) workerConfig() topics.SubscriptionConfig {
	return topics.SubscriptionConfig{ResultTopic: f.results, ResultLookup: lookupTime, MaxDeliveries: 1, DeadLetterTopic: "failed"}
}

func run(t *testing.T, test func(*fixture)) {
	t.Helper()
	runWith(t, system.Deps{Profile: testsys.Profile(t)}, test)
}

func runOnEachProfile(t *testing.T, test func(*fixture)) {
	t.Helper()
	testsys.EachProfile(t, func(t *testing.T) { run(t, test) })
}

func runWith(t *testing.T, deps system.Deps, test func(*fixture)) {
	t.Helper()
	testsys.Simulate(t, deps, func(s *testsys.System) {
		f := &fixture{s, s.T.(*testing.T), "jobs", "results"}
		f.CreateTopic(f.jobs, jobsConfig())
		f.CreateTopic(f.results, topics.Config{})
		f.CreateTopic("failed", topics.Config{})
		f.Subscribe(f.jobs, worker, f.workerConfig())
		test(f)
	})
}

// numbered returns jobs whose bodies are their numbers. edit, unless nil, changes each one.
func numbered(n int, edit func(*produce.Message)) []produce.Message {
	jobs := make([]produce.Message, n)
	for i := range jobs {
		jobs[i].Body = fmt.Append(nil, i)
		if edit != nil {
			edit(&jobs[i])
		}
	}
	return jobs
}

func keyed(m *produce.Message) { m.Key = m.Body }

func delayed(m *produce.Message) { m.Delay, m.HasDelay = time.Hour, true }

// send returns the ID that the send has given each job.
func (f *fixture) send(jobs ...produce.Message) []string {
	f.t.Helper()
	ids := make([]string, len(jobs))
	for _, r := range f.Send(f.jobs, jobs...).Runs {
		for i := range r.Count {
			ids[r.First+i] = queue.MessageID{Segment: r.ID.Segment, Offset: r.ID.Offset + queue.Offset(i)}.String()
			if d := r.Delayed; d != nil {
				ids[r.First+i] = queue.DelayedID{Visible: d.Visible, Entry: d.Entry, Index: d.Index + uint32(i)}.String()
			}
		}
	}
	return ids
}

func (f *fixture) delayedID(id string) queue.DelayedID {
	f.t.Helper()
	parsed, err := queue.ParseDelayedID(id)
	f.Must(err)
	return parsed
}

// claim claims up to limit jobs, and returns their results.
func (f *fixture) claim(limit int) []result.Result {
	f.t.Helper()
	return f.resultsOf(f.Claim(f.jobs, worker, limit))
}

func (f *fixture) resultsOf(claimed consume.Claimed) (results []result.Result) {
	f.t.Helper()
	for _, d := range claimed.Deliveries {
		framing.EachMessage(framing.FromDelivery(&d), func(m wire.Delivered, err error) {
			f.Must(err)
			results = append(results, result.Result{Receipt: m.Receipt, Body: append([]byte(nil), m.Body...)})
		})
	}
	return results
}

func (f *fixture) ack(results ...result.Result) {
	f.t.Helper()
	errs, err := f.Results.Ack(f.t.Context(), f.jobs, worker, results)
	f.Must(err)
	for _, err := range errs {
		f.Must(err)
	}
}

// work gives all available jobs their results, in batches.
func (f *fixture) work(batch int) {
	f.t.Helper()
	for results := f.claim(batch); len(results) > 0; results = f.claim(batch) {
		f.ack(results...)
	}
}

// withoutOffsets runs do in a process that cannot add the offsets to its index records.
func (f *fixture) withoutOffsets(do func()) {
	f.Restart(testsys.WithMeta(refusingOffsets{f.Meta}))
	do()
	f.Restart()
}

func (f *fixture) fail(jobs ...result.Result) {
	f.t.Helper()
	var receipts []queue.Receipt
	for _, job := range jobs {
		receipts = append(receipts, job.Receipt)
	}
	errs, err := f.Consume.Release(f.t.Context(), f.jobs, worker, receipts, consume.ReleaseOptions{})
	f.Must(err)
	for _, err := range errs {
		f.Must(err)
	}
}

// split splits a topic's first segment in another process, so that the next commit finds its map stale.
func (f *fixture) split(topic string, into int) {
	f.t.Helper()
	f.Must(f.NewProcess().Scale.Split(f.t.Context(), scale.SplitRequest{Topic: topic, Segment: f.Topic(topic).Open[0].ID, Into: into}))
}

// wait lets time pass, and removes the records that expire.
func (f *fixture) wait(d time.Duration) {
	f.Advance(d)
	f.Records.Sweep(f.Millis())
}

// promote waits until delayed jobs are due, and promotes them.
func (f *fixture) promote() {
	f.t.Helper()
	f.wait(time.Hour)
	f.Must(delaytest.PromoteAll(f.t.Context(), f.Delay))
}

func (f *fixture) request(id string) lookup.Request {
	return lookup.Request{ResultTopic: f.results, Topic: f.jobs, Subscription: worker, ID: id}
}

func (f *fixture) get(id string) lookup.Outcome {
	f.t.Helper()
	out, err := f.Lookup.Get(f.t.Context(), f.request(id))
	f.Must(err)
	return out
}

func (f *fixture) faulty(plan *fault.Plan) *testsys.Process {
	return f.NewProcess(testsys.WithFaults(plan))
}

// describe returns the body of an outcome's result, or else its state and detail.
func describe(out lookup.Outcome) (text string) {
	if out.Result == nil {
		return strings.TrimSpace(out.State + " " + out.Detail)
	}
	framing.EachMessage(framing.FromDelivery(out.Result), func(m wire.Delivered, err error) {
		text = string(m.Body)
		if source, _ := m.Headers.Get(queue.HeaderResultSourceID); err != nil || source != out.Job.String() {
			text = fmt.Sprintf("the result of %s for job %s: %v", source, out.Job, err)
		}
	})
	return text
}

// want checks the state of a job that is not finished, or the body of its result.
func (f *fixture) want(id, want string) {
	f.t.Helper()
	if got := describe(f.get(id)); got != want {
		f.t.Fatalf("job %s: got %q, want %q", id, got, want)
	}
}

func (f *fixture) wantFinished(id, inDetail string) {
	f.t.Helper()
	if out := f.get(id); out.State != wire.JobFinished || !strings.Contains(out.Detail, inDetail) {
		f.t.Fatalf("job %s: got %q, want it finished with %q", id, describe(out), inDetail)
	}
}

// wantResults checks that the jobs of numbered have their results.
func (f *fixture) wantResults(ids []string) {
	f.t.Helper()
	for i, id := range ids {
		f.want(id, fmt.Sprint(i))
	}
}

func (f *fixture) indexRecords() (records []*record.JobIndex) {
	f.t.Helper()
	for item, err := range meta.ScanAll(f.t.Context(), f.Records) {
		f.Must(err)
		if rec, ok := item.Record.(*record.JobIndex); ok {
			records = append(records, rec)
		}
	}
	return records
}

func (f *fixture) wantIndexRecords(n int) {
	f.t.Helper()
	if got := f.indexRecords(); len(got) != n {
		f.t.Fatalf("there are %d index records, want %d", len(got), n)
	}
}

func (f *fixture) wantUnknown(id string) {
	f.t.Helper()
	if out, err := f.Lookup.Get(f.t.Context(), f.request(id)); queue.CodeOf(err) != queue.CodeMessageNotFound {
		f.t.Fatalf("job %s: got %q and %v, want it to be unknown", id, describe(out), err)
	}
}

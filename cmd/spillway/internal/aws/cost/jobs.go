package cost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A workload with an asynchronous trigger is priced from two runs. The usual one gives the cost of producing and storing the
// messages. A second one replaces its workers: it runs the dispatcher, and starts, extends and acknowledges each job as an SDK does.
// The other running jobs are in that run too, because their claims make the reads larger.

const (
	// measuredJobs is the size of the sample, unless its bodies exceed runBytes.
	measuredJobs       = 200
	measuredExtensions = 50
	// maxStepJobs bounds the jobs that one dispatcher of the sample starts, and warmUpSteps the steps that fill the trigger's concurrency.
	maxStepJobs, warmUpSteps = 50, 50
	// maxSampleTime keeps a sample within the job timeout, so that no claim expires.
	maxSampleTime = queue.MaxJobTimeout / 2
	// awakeSeconds is how soon a send or a settle must follow the previous one to find the dispatcher still running. It is
	// fitted to the model of Lambda, with which TestJobPriceMatchesEstimate compares the result.
	awakeSeconds = 0.2
	// awakePolls is how often a dispatcher that stays awake reads the head or its lease in a second.
	awakePolls = 20
)

func (w *Workload) checkJobs() error {
	switch {
	case !w.Async && (w.RunningJobs > 0 || w.Extensions > 0):
		return errors.New("--running-jobs, --extensions: apply only to --trigger-mode async")
	case !w.Async:
	case w.HandlerTime == 0:
		return errors.New("--trigger-mode async: needs the duration of a job, as in --handler-time 10m")
	case w.Server || w.Forwards > 0 || w.Delayed > 0 || w.Replays > 0 || w.Claim > 0 || w.Groups == 0:
		return errors.New("--trigger-mode async: the estimate is for the functions, and for subscriptions that have only the trigger; " +
			"leave out --server, --forwards, --delayed, --replays, --claim and --groups 0")
	case w.HandlerTime > time.Duration(w.Extensions+1)*queue.MaxJobTimeout:
		return fmt.Errorf("--extensions: a job must extend its claim at least every %g hours", queue.MaxJobTimeout.Hours())
	case w.runningJobs() > queue.MaxRunningJobs:
		return fmt.Errorf("--rate, --handler-time: %d jobs would run at once, but a trigger allows %d; lower --rate, or give --running-jobs instead",
			w.runningJobs(), queue.MaxRunningJobs)
	}
	return nil
}

// runningJobs returns the average number of running jobs of one subscription, by Little's law.
func (w *Workload) runningJobs() int { return int(math.Round(w.Rate * w.HandlerTime.Seconds())) }

// jobsPerWake returns how many jobs become startable at once: those of a produce call, or the one that a settle makes room for.
func (w *Workload) jobsPerWake() int {
	if w.RunningJobs > 0 || w.LimitPerKey > 0 {
		return 1
	}
	return w.callMessages()
}

// wakingShare returns the share of these events that find no dispatcher running, if they come at random times.
func (w *Workload) wakingShare() float64 {
	return math.Exp(-awakeSeconds * w.Rate / float64(w.jobsPerWake()))
}

// jobUsage is the result of running the jobs of one subscription.
type jobUsage struct {
	// consume is the usage of the dispatchers, and of the starts and acks of the jobs.
	consume FunctionUsage
	jobs    int64
	// extend is the usage of some extensions, and progress that of the given number of reports.
	extend, progress FunctionUsage
	reports          int64
	// pendingPolls and lastPolls are the usage of some requests of callers that wait for results.
	pendingPolls, lastPolls FunctionUsage
	// leader is what the running jobs add to the cost of each run of the leader.
	leader float64
}

// usageWithJobs returns the usage of a workload with an asynchronous trigger.
func (e *Estimator) usageWithJobs(ctx context.Context, w Workload) (*Usage, error) {
	key := w.withoutPrices()
	key.HandlerTime, key.Async, key.RunningJobs = w.HandlerTime, true, w.RunningJobs
	if w.LimitPerKey > 0 { // the keys' places bound the running jobs, and a backlog keeps them in use
		key.LimitPerKey, key.keys = w.limitOfSample()
		key.Keyed, key.Segments, key.RunningJobs = true, 1, key.LimitPerKey*key.keys
		key.HandlerTime = time.Duration(float64(key.RunningJobs) / key.Rate * float64(time.Second))
	}
	jobs, err := e.jobs.get(key, func() (*jobUsage, error) { return measureJobs(ctx, key) })
	if err != nil {
		return nil, fmt.Errorf("run asynchronous jobs: %w", err)
	}
	return e.usageWith(ctx, w, jobs)
}

// usageWith returns the usage of the usual run, with a sample of jobs in place of its workers.
func (e *Estimator) usageWith(ctx context.Context, w Workload, jobs *jobUsage) (*Usage, error) {
	stored, err := e.usage(ctx, w)
	if err != nil {
		return nil, err
	}
	u := *stored
	u.Consume, u.Jobs, u.jobs = jobs.consume, jobs.jobs, jobs
	return &u, nil
}

// runs returns the sample as runs that only consume. stored is the usage of the usual run.
func (u *jobUsage) runs(w Workload, stored *Usage) []topicRun {
	jobs, extensions := *stored, *stored
	jobs.Consume, jobs.Messages = u.consume, u.jobs
	extensions.Consume, extensions.Messages = u.extend, u.extend.Calls
	runs := []topicRun{
		{workload: w, usage: &jobs, consumed: float64(w.Groups)},
		{workload: w, usage: &extensions, consumed: float64(w.Groups) * w.extensionsPerJob()},
	}
	if u.reports == 0 {
		return runs
	}
	reports := *stored
	reports.Consume, reports.Messages = u.progress, u.reports
	return append(runs, topicRun{workload: w, usage: &reports, consumed: w.reportsPerJob()})
}

// part prices what the sample's requests do not show: the time in which dispatchers are woken, hand jobs over and stay
// awake, and the leader's look at the running jobs.
func (u *jobUsage) part(w Workload) Part {
	a := w.Stack.assumptions()
	second, waking, perWake := a.APIGB*lambdaGBs, w.wakingShare(), float64(w.jobsPerWake())
	invoking := 2 * waking / perWake * a.InvokeMillis / 1000 * second // first the dispatcher, then its targets in parallel
	awakeTime := (1 - waking) * min(1/w.Rate, awakeSeconds/perWake)
	awake := awakeTime * (second + awakePolls*w.Stack.storePrices().ReadUnits/million)
	leader := u.leader * leaderRuns * min(1, w.Rate*w.HandlerTime.Seconds()) / w.monthlyMillions()
	total := float64(w.Groups) * (million*(invoking+awake) + leader)
	return Part{Name: "dispatching and watching jobs", Consume: total, Total: total}
}

// jobRun is a sample of jobs. It is also the trigger's target.
type jobRun struct {
	*simulation
	random *rand.Rand
	// running is ordered by the jobs' ends, and started counts all jobs so far.
	running []runningJob
	started int
	// sends counts the produce calls, and interval is the time from one job to the next.
	sends    int
	interval time.Duration

	mu sync.Mutex // guards events, to which the dispatcher's calls append
	// events has the receipts of the jobs that were handed over, and have not started yet.
	events []queue.Receipt
}

type runningJob struct {
	receipt queue.Receipt
	// end is the value of jobRun.started at which the job is due to end.
	end float64
}

// Deliver implements trigger.Target.
func (r *jobRun) Deliver(_ context.Context, b trigger.Batch) trigger.Result {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = append(r.events, b.Messages[0].Receipt)
	return trigger.Result{}
}

// measureJobs runs as many jobs at once as the workload does, replaces them once, and then meters some more.
func measureJobs(ctx context.Context, w Workload) (*jobUsage, error) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
	defer cancel()
	size, measured := w.Size, min(max(runBytes/w.Size, 4), measuredJobs)
	if w.byReference() {
		measured = measuredJobs
	}
	w.Batch = min(w.callMessages(), maxStepJobs, measured)
	stepJobs := min(float64(w.jobsPerWake())/w.wakingShare(), maxStepJobs, float64(measured))
	warmUp := 2 * w.runningJobs()
	r, err := newJobRun(ctx, w, maxSampleTime/time.Duration(warmUp+measured+maxStepJobs))
	if err != nil {
		return nil, err
	}
	if err := r.sendUntil(ctx, 1); err != nil {
		return nil, err
	}
	idleLeader, err := r.leaderRunCost(ctx)
	if err != nil {
		return nil, err
	}
	if !w.byReference() {
		r.Size = 1 // the bodies of running jobs are not read again
	}
	if err := r.runUntil(ctx, warmUp, max(stepJobs, float64(w.runningJobs())/warmUpSteps)); err != nil {
		return nil, err
	}
	r.Size = size
	u, first := new(jobUsage), r.started
	if u.consume, err = r.consume.usageOf(func() error { return r.runUntil(ctx, first+measured, stepJobs) }); err != nil {
		return nil, err
	}
	u.jobs = int64(r.started - first)
	if u.extend, err = r.consume.usageOf(func() error { return r.extendSome(ctx) }); err != nil {
		return nil, err
	}
	busyLeader, err := r.leaderRunCost(ctx)
	u.leader = max(0, busyLeader-idleLeader)
	return u, err
}

func newRandom() *rand.Rand { return rand.New(rand.NewPCG(1, 1)) } // #nosec G404 -- repeatable

func newJobRun(ctx context.Context, w Workload, maxInterval time.Duration) (*jobRun, error) {
	w.Groups, w.API, w.Producers = 1, Native, 0
	r := &jobRun{
		simulation: newSimulation(w), interval: time.Duration(min(1/w.Rate, maxInterval.Seconds()) * float64(time.Second)),
		random: newRandom(),
	}
	if err := r.prepare(ctx); err != nil {
		return nil, err
	}
	r.consume.Triggers.Target = func(trigger.Config) (trigger.Target, error) { return r, nil }
	r.consume.Triggers.NoJobPace = true
	err := r.addTrigger(ctx, r.topic.Subscriptions[groupName(0)], trigger.Config{
		Function: "handler", Mode: queue.TriggerAsync, JobTimeout: queue.MaxJobTimeout, Concurrency: cmp.Or(w.RunningJobs, queue.MaxRunningJobs),
	})
	return r, err
}

// runUntil takes steps of stepJobs jobs on average, until the given number of jobs have started.
func (r *jobRun) runUntil(ctx context.Context, started int, stepJobs float64) error {
	for goal := float64(r.started); r.started < started; {
		goal += stepJobs
		if n := int(goal) - r.started; n > 0 {
			if err := r.replaceJobs(ctx, n); err != nil {
				return err
			}
		}
	}
	return nil
}

// replaceJobs ends n jobs, unless there is room for n more, and runs one dispatcher that starts new ones.
//
// The clock stands still during a dispatch, so the dispatcher must never wait to count the running jobs again. It would if it
// reached its concurrency without having counted at its start. So a backlog fills the concurrency in the first step, and other
// loads stay below it.
func (r *jobRun) replaceJobs(ctx context.Context, n int) error {
	r.now = r.now.Add(time.Duration(n) * r.interval)
	running := cmp.Or(r.RunningJobs, min(r.runningJobs(), queue.MaxRunningJobs-2*maxStepJobs))
	for len(r.running) > max(0, running-n) {
		r.unacked[0] = []queue.Receipt{r.running[0].receipt}
		if err := r.ack(ctx, 0); err != nil {
			return err
		}
		r.running = r.running[1:]
	}
	waiting := n
	if r.RunningJobs > 0 { // a backlog remains after the dispatcher has used up the concurrency
		waiting = r.RunningJobs - len(r.running) + 1
	}
	if r.LimitPerKey > 0 {
		waiting += r.RunningJobs * jobsPerPlace
	}
	if err := r.sendUntil(ctx, r.started+waiting); err != nil {
		return err
	}
	r.consume.usage.Calls++
	if err := r.consume.Triggers.Dispatch(ctx, trigger.Event{TopicID: r.topic.ID(), Topic: topicName, Subscription: groupName(0)}); err != nil {
		return err
	}
	if len(r.events) == 0 {
		return errors.New("the dispatcher started no job")
	}
	slices.SortFunc(r.events, func(a, b queue.Receipt) int {
		return cmp.Or(cmp.Compare(a.Segment, b.Segment), cmp.Compare(a.Lo, b.Lo))
	})
	for _, receipt := range r.events {
		if err := r.start(ctx, receipt); err != nil {
			return err
		}
	}
	r.events = nil
	return nil
}

// sendUntil makes produce calls until the topic has got at least this many messages.
func (r *jobRun) sendUntil(ctx context.Context, messages int) error {
	for ; r.sends*r.callMessages() < messages; r.sends++ {
		if err := r.send(ctx, r.sends); err != nil {
			return err
		}
	}
	return nil
}

// start starts a job that takes from a half to one and a half times the mean.
func (r *jobRun) start(ctx context.Context, receipt queue.Receipt) error {
	byReference := r.byReference() || r.Size > queue.MaxInlineJobBytes
	if byReference {
		r.consume.usage.ClientGets += transferRequests(int64(r.Size))
	}
	r.consume.countCall(callOverhead, callOverhead)
	results, err := r.consume.Consume.Start(ctx, consume.StartRequest{
		Topic: topicName, Subscription: groupName(0), Receipts: []queue.Receipt{receipt}, Token: r.ids.ID(),
		Visibility: queue.MaxJobTimeout, References: byReference,
	})
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	job := runningJob{results[0].Receipt, float64(r.started) + float64(r.runningJobs())*(0.5+r.random.Float64())}
	i, _ := slices.BinarySearchFunc(r.running, job, func(a, b runningJob) int { return cmp.Compare(a.end, b.end) })
	r.running = slices.Insert(r.running, i, job)
	r.started++
	return results[0].Err
}

// extendSome extends measuredExtensions random jobs, as far apart as the workload's jobs start.
func (r *jobRun) extendSome(ctx context.Context) error {
	for range measuredExtensions {
		r.now = r.now.Add(min(r.interval, time.Minute))
		r.consume.countCall(callOverhead, callOverhead)
		job := r.running[r.random.IntN(len(r.running))]
		results, err := r.consume.Consume.Extend(ctx, topicName, r.subscriptionName(), []queue.Receipt{job.receipt}, queue.MaxJobTimeout)
		if err = errors.Join(append(results, err)...); err != nil {
			return fmt.Errorf("extend: %w", err)
		}
	}
	return nil
}

// usageOf returns what the function uses during run. It resets the function's counts of calls.
func (f *function) usageOf(run func() error) (FunctionUsage, error) {
	before := f.meter.Snapshot()
	f.usage, f.table.extra = FunctionUsage{}, ExtraRequests{}
	err := run()
	u := f.used()
	u.Meter = u.Meter.Sub(before)
	return u, err
}

// leaderRunCost returns the cost of a run of a leader that has seen the topic before.
func (r *jobRun) leaderRunCost(ctx context.Context) (float64, error) {
	used, err := r.measure(r.function(), time.Minute, 1, 1, func(f *function) error { return f.tick(ctx, r.Stack, newRunLog("leader", r.Stack)) })
	if err != nil {
		return 0, err
	}
	return r.Stack.leaderCost(used), nil
}

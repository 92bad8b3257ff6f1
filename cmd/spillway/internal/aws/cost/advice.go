package cost

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// AdvisedInterval is the commit interval of the process that Advise prices, unless the workload has its own.
const AdvisedInterval = 100 * time.Millisecond

// The ways to run Spillway.
const (
	Functions = "functions"
	// FunctionsWithLongPolls is Functions without a poll pause, so that every worker always waits in a long poll.
	FunctionsWithLongPolls = "functions with long polls"
	OneProcess             = "one process"
)

const tooLarge = "not priced: the load is too large to simulate"

// Option is the monthly cost of a workload on Spillway or on another service, including fixed costs.
type Option struct {
	Name    string  `json:"name"`
	Monthly float64 `json:"usd_per_month"`
	// Unavailable says why the option has no price.
	Unavailable string `json:"unavailable,omitempty"`
}

// Advice compares the ways to run a workload.
type Advice struct {
	// Stack, RecoveryDays and CommitIntervalMillis are the settings with which Spillway is priced.
	Stack                Stack   `json:"stack"`
	RecoveryDays         int     `json:"recovery_days"`
	CommitIntervalMillis float64 `json:"commit_interval_ms"`
	// Async means that an asynchronous trigger replaces the workers.
	Async bool `json:"async,omitempty"`
	// Spillway lists Functions, FunctionsWithLongPolls and OneProcess.
	Spillway []Option `json:"spillway"`
	// Others lists SQS (FIFO for a FIFO queue), SNS with SQS, and Kinesis in its cheaper mode.
	Others []Option `json:"others"`
	// CheapestSpillway and CheapestOther are the cheapest available options of the two lists.
	CheapestSpillway Option `json:"cheapest_spillway"`
	CheapestOther    Option `json:"cheapest_other"`
}

// Advise prices a month of the workload on the functions, on one process and on other services. The workload must have
// passed Check; its fields Server and Processes make no difference.
func (e *Estimator) Advise(ctx context.Context, w Workload) (*Advice, error) {
	w.CommitInterval = cmp.Or(w.CommitInterval, AdvisedInterval)
	w.Processes = 0
	var process Option
	var processErr error
	var running sync.WaitGroup
	running.Go(func() { process, processErr = e.processOption(ctx, w) })
	functions, err := e.functionsOption(ctx, Functions, w, w.Stack.PollPause)
	longPolls, longPollsErr := e.functionsOption(ctx, FunctionsWithLongPolls, w, 0)
	running.Wait()
	if err := errors.Join(err, longPollsErr, processErr); err != nil {
		return nil, err
	}
	a := &Advice{
		Stack: w.Stack, RecoveryDays: w.RecoveryDays, CommitIntervalMillis: millis(w.CommitInterval), Async: w.Async,
		Spillway: []Option{functions, longPolls, process}, Others: otherOptions(w),
	}
	a.CheapestSpillway, a.CheapestOther = cheapest(a.Spillway), cheapest(a.Others)
	return a, nil
}

// functionsOption prices the functions with the given poll pause.
func (e *Estimator) functionsOption(ctx context.Context, name string, w Workload, pause time.Duration) (Option, error) {
	w.Server, w.CommitInterval, w.Stack.PollPause = false, 0, pause
	if valid := w.Check() == nil; !valid {
		return Option{Name: name, Unavailable: tooLarge}, nil
	}
	if overload(w) != "" {
		return Option{Name: name, Unavailable: "cannot carry the load"}, nil
	}
	b, err := e.functionsBill(ctx, w)
	if errors.Is(err, ErrCapacity) {
		return Option{Name: name, Unavailable: err.Error()}, nil
	} else if err != nil {
		return Option{}, err
	}
	return Option{Name: name, Monthly: b.TotalPerMillion() * w.totalMillions()}, nil
}

func (e *Estimator) processOption(ctx context.Context, w Workload) (Option, error) {
	w.Server, w.Producers, w.PiggybackAcks = true, 0, false
	if w.API != SQS {
		w.Segments = w.ScaledSegments()
	}
	if w.Forwards > 0 {
		return Option{Name: OneProcess, Unavailable: "not priced with forwards"}, nil
	}
	if w.Async {
		return Option{Name: OneProcess, Unavailable: "not priced with asynchronous jobs"}, nil
	}
	if w.JobQueue {
		return Option{Name: OneProcess, Unavailable: "not priced with a job queue"}, nil
	}
	if w.LimitPerKey > 0 {
		return Option{Name: OneProcess, Unavailable: "not priced with a limit per key"}, nil
	}
	if w.Topics > 1 {
		return Option{Name: OneProcess, Unavailable: "not priced with several topics"}, nil
	}
	if w.Delayed > 0 {
		return Option{Name: OneProcess, Unavailable: "not priced with delayed messages"}, nil
	}
	if valid := w.Check() == nil; !valid {
		return Option{Name: OneProcess, Unavailable: tooLarge}, nil
	}
	b, err := e.OfServer(ctx, w)
	if errors.Is(err, ErrCapacity) {
		return Option{Name: OneProcess, Unavailable: err.Error()}, nil
	} else if err != nil {
		return Option{}, err
	}
	return Option{Name: OneProcess, Monthly: b.PerMillion * w.monthlyMillions()}, nil
}

func otherOptions(w Workload) []Option {
	rivals := make(map[string]Option)
	for _, r := range Rivals(w) {
		option := Option{Name: r.Name, Monthly: r.PerMillion * w.totalMillions()}
		if r.Beyond {
			option.Unavailable = "the load exceeds its limits"
		}
		rivals[r.Name] = option
	}
	kinesis := cheapest([]Option{rivals[kinesisOnDemandName], rivals[kinesisProvisionedName]})
	if w.API == SQS && w.Keyed {
		return []Option{rivals[sqsFIFO], {Name: snsWithSQS, Unavailable: "not priced for FIFO queues"}, kinesis}
	}
	return []Option{rivals[sqsStandard], rivals[snsWithSQS], kinesis}
}

// cheapest returns the first of the cheapest available options, or the first option if none is available.
func cheapest(options []Option) Option {
	available := slices.DeleteFunc(slices.Clone(options), func(o Option) bool { return o.Unavailable != "" })
	if len(available) == 0 {
		return options[0]
	}
	return slices.MinFunc(available, func(a, b Option) int { return cmp.Compare(a.Monthly, b.Monthly) })
}

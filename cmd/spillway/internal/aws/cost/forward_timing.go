package cost

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/lambdacpu"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The behaviour of the fan-out dispatcher, as in internal/features/trigger and internal/core/produce.
// TestLambdaPriceMatchesEstimate compares this model with the real dispatcher.
const (
	// After a commit that it has found by itself, the dispatcher polls for lingerMillis, at least minPollMillis apart.
	lingerMillis, minPollMillis = 400, 30
	// transactionDestinations is the most destinations of one transaction.
	transactionDestinations = meta.MaxTransactOps - 2
	// concurrentRequests is how many small objects it reads, and how many destinations it appends to, at once.
	concurrentRequests, smallObjectBytes = 32, 64 << 10
	// Identical copies share a payload record of up to sharedBytesPerTopic for each, and up to maxSharedBytes.
	sharedBytesPerTopic, maxSharedBytes = 4 << 10, 32 << 10
	// compressedShare is about what compression leaves of random text.
	compressedShare = 0.85
)

const (
	// wakeMillis is the assumed time from a commit until a woken dispatcher starts.
	wakeMillis = 50
	// timedSteps is the length of a simulation of the dispatcher's timing.
	timedSteps = 2048
)

// dispatcherLatencies returns the assumptions for a dispatcher. It waits for the slowest of several concurrent requests,
// so these are about the 90th percentiles of tests/support/storetimes rather than medians.
func dispatcherLatencies() Assumptions {
	a := Assumed()
	a.ReadMillis, a.WriteMillis, a.PutMillis = 11, 11, 54
	return a
}

// Dispatching is what the fan-out dispatcher does in an average step. A step forwards the messages that have arrived to all
// destinations, so the steps of a busy topic are larger, and its messages cheaper.
type Dispatching struct {
	// Calls is the number of produce calls whose messages the step forwards.
	Calls float64 `json:"produce_calls"`
	// Events counts the invocations, and Starts those that do not find another dispatcher at work.
	Events float64 `json:"events"`
	Starts float64 `json:"starts"`
	// Polls counts the reads of the head by a dispatcher that stays awake.
	Polls  float64 `json:"polls"`
	Millis float64 `json:"ms"`
	// MemoryMiB is that of the function in which the dispatcher runs.
	MemoryMiB int `json:"memory_mib"`
	// busyMillis is the part of Millis in which the CPU works on the step.
	busyMillis float64
}

// dispatcherTiming is the result of a simulation of the dispatcher.
type dispatcherTiming struct {
	mean Dispatching
	// calls has the sorted numbers of produce calls in all steps.
	calls []int
	// gaps has the time between the ends of each step and of the one before it, as a multiple of the mean.
	gaps []float64
}

// simulateDispatcher lets produce calls arrive at random times. It models only the timing, so it needs no stores.
func simulateDispatcher(w Workload) dispatcherTiming {
	timing := simulateDispatcherIn(w, w.Stack.memoryMiB())
	// One busy second moves the dispatcher, and only a calm period brings it back.
	if timing.mean.busyMillis >= (lambdacpu.Saturated+lambdacpu.LowLoad)/2*timing.mean.Millis {
		return simulateDispatcherIn(w, w.Stack.busyDispatcherMiB())
	}
	return timing
}

// maxStepCalls returns the most produce calls of one step.
func (w *Workload) maxStepCalls() int {
	return max(1, min(defaultMaxMessages, maxCallBytes/w.Size)/w.forwardedCallMessages())
}

func simulateDispatcherIn(w Workload, memoryMiB int) dispatcherTiming {
	const share = 1.0 / timedSteps
	var mean Dispatching
	var steps []int
	var gaps []float64
	a := dispatcherLatencies()
	// A dispatcher reads the lease, the topic, the head and the position, and takes the lease. Before it exits, it releases
	// the lease and reads the topic and the head again.
	startMillis, exitMillis := a.CallMillis+5*a.ReadMillis+a.WriteMillis, a.WriteMillis+2*a.ReadMillis
	w.Batch = w.forwardedCallMessages()
	maxCalls := w.maxStepCalls()
	mean.MemoryMiB = memoryMiB
	random := rand.New(rand.NewPCG(4, 4)) // #nosec G404 -- a run must be reproducible

	now, nextCall := 0.0, float64(lingerMillis)
	lingering := false // it has written the awake mark, so that commits send no events
	for range timedSteps {
		began, previousEnd := now, now
		for lingering && now < min(nextCall, began+lingerMillis) {
			now += max(minPollMillis, (now-began)/3)
			mean.Polls += share
		}
		asleep := now+exitMillis < nextCall
		if asleep {
			mean.Millis += share * (now - began + exitMillis)
			mean.Starts += share
			began = nextCall + wakeMillis
			now = began + startMillis
		} else {
			mean.Polls += share
			now = max(now, nextCall) + a.ReadMillis
		}
		calls := 0
		for ; nextCall <= now && calls < maxCalls; calls++ {
			nextCall += random.ExpFloat64() * 1000 * float64(w.Batch) / w.Rate
		}
		if asleep || !lingering {
			mean.Events += share * float64(calls)
		}
		lingering = !asleep
		waiting, busy := a.stepMillis(w, calls, memoryMiB)
		now += waiting + busy
		mean.busyMillis += share * busy
		mean.Millis += share * (now - began)
		mean.Calls += share * float64(calls)
		steps = append(steps, calls)
		gaps = append(gaps, now-previousEnd)
	}
	slices.Sort(steps)
	for i := range gaps {
		gaps[i] /= share * now
	}
	return dispatcherTiming{mean: mean, calls: steps, gaps: gaps}
}

// stepMillis returns the time to read the bodies of some produce calls, store their copies and commit them. The
// dispatcher spends it waiting for the stores, or with its CPU busy.
func (a Assumptions) stepMillis(w Workload, calls, memoryMiB int) (waiting, busy float64) {
	rounds := func(requests int) float64 { return ceil(float64(requests), parallel.Limit) }
	stored := func(messages, size int) float64 {
		if w.API == SQS || w.Compressible {
			return compressedShare * float64(messages*size)
		}
		return float64(messages * size)
	}
	// phase adds requests whose waiting overlaps with the CPU time of all but one of them.
	share := lambdacpu.Share(memoryMiB)
	phase := func(requests, bytes, latency float64) {
		each := millis(lambdacpu.StoreRequest+lambdacpu.Transfer(int(bytes))) / min(share, 1)
		busy += requests * each
		waiting += max(latency-(requests-1)*each, min(latency, a.ReadMillis))
	}
	switch bytes := stored(w.Batch, w.Size); {
	case bytes > smallObjectBytes:
		phase(float64(calls), bytes, rounds(calls)*(a.GetMillis+bytes/1e6*a.MillisPerMB))
	case bytes > queue.InlinePayloadBytes:
		phase(float64(calls), bytes, ceil(float64(calls), concurrentRequests)*a.GetMillis)
	case calls <= parallel.Limit:
		phase(float64(calls), 0, a.ReadMillis)
	default:
		reads := ceil(float64(calls), meta.MaxGetKeys)
		phase(reads, 0, rounds(int(reads))*a.ReadMillis)
	}
	perMessage := time.Duration(w.Forwards) * lambdacpu.Copy(w.Size, w.Envelopes)
	if w.Envelopes && !w.Keyed {
		perMessage += lambdacpu.Signature
	}
	busy += float64(calls*w.Batch) * millis(perMessage) / share

	forwards := float64(w.Forwards)
	parts := ceil(forwards, transactionDestinations)
	switch bytes := stored(calls*w.Batch, w.deliveredSize()); {
	case !w.Envelopes && bytes <= float64(min(w.Forwards*sharedBytesPerTopic, maxSharedBytes)):
		phase(parts, 0, parts*a.WriteMillis)
	case bytes <= queue.InlinePayloadBytes:
		phase(forwards, 0, rounds(w.Forwards)*a.WriteMillis)
	default:
		phase(forwards, bytes, rounds(w.Forwards)*(a.PutMillis+bytes/1e6*a.MillisPerMB))
	}
	phase(2*parts, 0, 2*parts*a.WriteMillis) // the position, before and after the appends
	phase(forwards, 0, ceil(forwards, concurrentRequests)*a.WriteMillis)
	return waiting, busy
}

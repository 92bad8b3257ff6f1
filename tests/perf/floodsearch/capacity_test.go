package floodsearch_test

import (
	"cmp"
	"math"
	"sort"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/pkg/client"
)

const (
	// roundTrip is an uncontended request: the way to the function and back, and a few store calls.
	roundTrip = 50 * time.Millisecond
	// workerStartup is the mean time until a worker has started, including a cold start of its function. Setting a trigger
	// first waits for the functions' caches.
	workerStartup   = 700 * time.Millisecond
	triggerStartup  = workerStartup + catalog.CacheTTL
	defaultHandlers = 8
	sqsBatch        = 10
	// keyedJobPace is the documented jobs a second of an asynchronous trigger with an order or a limit, in one segment.
	keyedJobPace = 50
	// nativeRetryDelay is the default backoff after a first failure.
	nativeRetryDelay = time.Second
)

// subscriptions returns the number of subscriptions or queues, each of which has its own workers.
func subscriptions(l lambdasim.Load) int {
	if l.API == "sns" {
		return l.Queues
	}
	return l.Topics * l.Queues
}

// jobSeconds returns how long a job occupies a handler. A Consumer acks with its next claim, whereas an SQS worker needs
// a second request. An asynchronous job is also dispatched, queued and started.
func jobSeconds(l lambdasim.Load) float64 {
	switch {
	case l.Trigger != nil && l.Trigger.Mode == client.TriggerAsync:
		return (l.Work + 4*roundTrip).Seconds()
	case l.API != "native" || l.Trigger != nil || l.Results:
		return (l.Work + 2*roundTrip).Seconds()
	}
	return (l.Work + roundTrip).Seconds()
}

// handlers returns the number of jobs that all consumers together can run at once.
func handlers(l lambdasim.Load) int {
	switch {
	case l.Trigger != nil:
		return l.Trigger.Concurrency
	case l.API == "native":
		return subscriptions(l) * l.Workers * cmp.Or(l.Handlers, defaultHandlers)
	}
	return subscriptions(l) * l.Workers * sqsBatch
}

// handlerRate returns the jobs a second that all handlers together allow.
func handlerRate(l lambdasim.Load) float64 {
	rate := float64(handlers(l)) / jobSeconds(l)
	if l.Trigger != nil && l.Trigger.Mode == client.TriggerAsync && l.JobsPerKey() > 0 {
		return min(rate, keyedJobPace)
	}
	return rate
}

// keyRate returns the jobs a second that one key with an order or a limit allows, over all subscriptions.
func keyRate(l lambdasim.Load) float64 {
	retryDelay := l.SQSVisibility()
	if l.API == "native" {
		retryDelay = nativeRetryDelay
	}
	return float64(subscriptions(l)*l.JobsPerKey()) / (jobSeconds(l) + retryDelay.Seconds()*l.Fail/(1-l.Fail))
}

// keyShares returns each key's expected fraction of the messages, in descending order.
func keyShares(l lambdasim.Load) []float64 {
	shares, total := make([]float64, l.Keys), 0.0
	for i := range shares {
		shares[i] = math.Pow(float64(i+1), -l.Zipf)
		total += shares[i]
	}
	for i := range shares {
		shares[i] *= (1 - l.HotKey) / total
	}
	shares[0] += l.HotKey
	return shares
}

// sustainableRate returns the highest jobs a second at which neither the handlers nor the busiest key fall behind.
func sustainableRate(l lambdasim.Load) float64 {
	if l.JobsPerKey() == 0 {
		return handlerRate(l)
	}
	return min(handlerRate(l), keyRate(l)/keyShares(l)[0])
}

// allowedRate returns the throughput that a load's handlers and keys allow.
func allowedRate(l lambdasim.Load) float64 {
	if l.Backlog == 0 {
		return min(l.Rate*float64(l.Queues), sustainableRate(l)) * (1 - l.Poison)
	}
	var keyJobs []float64
	if l.JobsPerKey() > 0 {
		for _, share := range keyShares(l) {
			keyJobs = append(keyJobs, share*float64(l.Backlog*l.Queues))
		}
	}
	return allowedBacklogRate(l, keyJobs)
}

// drawnRate is allowedRate for the keys that a backlog has actually drawn.
func drawnRate(r *lambdasim.Result) float64 {
	var keyJobs []float64
	for _, messages := range r.BacklogKeys {
		keyJobs = append(keyJobs, float64(messages*subscriptions(r.Load)))
	}
	return allowedBacklogRate(r.Load, keyJobs)
}

// allowedBacklogRate returns the rate up to 90% of a backlog. keyJobs has the jobs of each key, in the scale of keyRate.
func allowedBacklogRate(l lambdasim.Load, keyJobs []float64) float64 {
	done := func(perKey float64) (sum float64) {
		for _, jobs := range keyJobs {
			sum += min(jobs, perKey)
		}
		return sum
	}
	target := 0.9 * float64(l.Backlog*l.Queues) * (1 - l.Poison)
	seconds := target / handlerRate(l)
	if l.JobsPerKey() > 0 {
		// Keys advance in parallel, so the time depends on how many jobs of each key it takes to reach 90%.
		enough := 0.9 * done(math.Inf(1))
		perKey := sort.Search(l.Backlog*subscriptions(l), func(n int) bool { return done(float64(n)) >= enough })
		seconds = max(seconds, float64(perKey)/keyRate(l))
	}
	if l.Trigger != nil {
		return target / (triggerStartup.Seconds() + seconds)
	}
	return target / (workerStartup.Seconds() + seconds)
}

const limitFlag = `-subscription {"max_in_flight_per_key":2}`

func TestAllowedRate(t *testing.T) {
	const backlog, triggered = "-backlog 1000000 -workers 10 -work 950ms ", "-backlog 1000000 "
	for flags, want := range map[string]float64{
		backlog:                                               80,
		backlog + "-handlers 1 -work 0s":                      200,
		backlog + "-queues 3":                                 240,
		backlog + "-api sqs -work 900ms":                      100,
		backlog + "-keys 5":                                   80,
		backlog + "-keys 5 -ordered":                          5,
		backlog + "-keys 5 -ordered -fail 0.2":                4,
		backlog + "-keys 1000 -ordered -hot-key 0.4":          3,
		backlog + "-keys 5 " + limitFlag:                      10,
		backlog + "-keys 5000 " + limitFlag:                   80,
		backlog + "-keys 5 -ordered " + limitFlag:             5,
		triggered + `-work 900ms -trigger {"concurrency":30}`: 30,
		triggered + `-work 800ms -trigger {"concurrency":30,"mode":"async"} -keys 5 -ordered`:   5,
		triggered + `-work 800ms -trigger {"concurrency":90,"mode":"async"} -keys 999`:          90,
		triggered + `-work 800ms -trigger {"concurrency":90,"mode":"async"} -keys 999 -ordered`: 50,
		"-rate 50 -workers 10 -work 950ms":                                                      50,
		"-rate 500 -workers 10 -work 950ms":                                                     80,
	} {
		if got := allowedRate(parse(t, flags)); math.Abs(got-want) > want/100 {
			t.Errorf("%s: got %.2f, want %v", flags, got, want)
		}
	}
}

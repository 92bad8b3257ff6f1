package sim

import (
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// Times is a latency model for the stores.
type Times string

const (
	// TimesBySeed lets the seed choose. One in publishedOneIn runs uses published times.
	TimesBySeed Times = ""
	// TimesCoarse handles a request whenever the scheduler picks it, however long others have waited. This produces
	// interleavings that are rare with real latencies, and so finds most bugs sooner.
	TimesCoarse Times = "coarse"
	// TimesPublished draws each request's latency from tests/support/storetimes, including the tails.
	TimesPublished Times = "published"
)

const (
	publishedOneIn = 3
	// maxSleep bounds how far time advances at once while a request is in flight, so that sleeping goroutines can run.
	maxSleep = 20 * time.Millisecond
	// maxPeerLatency is the longest round trip between two instances.
	maxPeerLatency = 2 * time.Millisecond
	// maxSlowDelay is the maximum extra delay of a slow response.
	maxSlowDelay = 10 * time.Second
)

// timing is the latency model of a run.
type timing struct {
	seed uint64
	// text describes the model and its stores, for the history.
	text string
	// curves is nil in a run with coarse times.
	curves *storetimes.Curves
}

// newTiming chooses the model by hashing the seed, so that the choice does not shift the run's random draws.
func newTiming(opts *Options) *timing {
	t := &timing{seed: opts.Seed, text: "coarse times"}
	seed := strconv.FormatUint(opts.Seed, 10)
	if opts.Times == TimesCoarse || opts.Times == TimesBySeed && hash(seed, "times")%publishedOneIn > 0 {
		return t
	}
	buckets := []storetimes.BucketFigures{storetimes.S3Standard(), storetimes.S3StandardFast(), storetimes.S3Express()}
	bucket := &buckets[hash(seed, "bucket")%uint64(len(buckets))]
	table := storetimes.DynamoDB()
	t.curves = storetimes.NewCurves(&table, bucket)
	t.text = "published times: " + table.Read.Service + ", " + bucket.Get.Service
	return t
}

func (t *timing) kind() Times {
	if t.published() {
		return TimesPublished
	}
	return TimesCoarse
}

func (t *timing) published() bool { return t.curves != nil }

// send draws when a request arrives and when its response returns. The times depend only on the request, because an op
// may send its requests in any order. Transfer time is ignored, since a run's objects are only a few KiB.
func (t *timing) send(r *request) {
	if !t.published() {
		return
	}
	rng := rand.New(rand.NewPCG(t.seed, hash(r.label, r.name, r.key, r.detail, strconv.Itoa(r.nth)))) // #nosec G404 -- repeatable
	took := time.Duration(0)
	if r.call != nil {
		took = time.Duration(rng.Int64N(int64(maxPeerLatency)))
	}
	for _, k := range r.kinds {
		took += t.curves.Draw(k, rng)
	}
	r.due = r.since.Add(time.Duration(rng.Float64() * float64(took)))
	r.responseDue = r.since.Add(took)
}

// before reports whether a request is due before another.
func (r *request) before(o *request) bool {
	if !r.due.Equal(o.due) {
		return r.due.Before(o.due)
	}
	return r.compare(o) < 0
}

// earliest returns the request that is due first, or nil.
func (w *world) earliest() *request {
	var first *request
	for _, r := range w.requests() {
		if first == nil || r.before(first) {
			first = r
		}
	}
	return first
}

// serveNext advances time until a request is due, and handles it. It returns false if no request is in flight.
func (w *world) serveNext() bool {
	for r := w.earliest(); r != nil; r = w.earliest() {
		if w.advanceTowards(r) {
			return true
		}
	}
	return false
}

// serveFor advances time by d and handles the requests that become due, so that a time jump does not extend their
// latency.
func (w *world) serveFor(d time.Duration) {
	end := time.Now().Add(d)
	for r := w.earliest(); r != nil && !r.due.After(end); r = w.earliest() {
		if w.advanceTowards(r) {
			w.quiesce()
		}
		if w.result.Finding != nil {
			return
		}
	}
	time.Sleep(time.Until(end))
}

// advanceTowards handles r and returns true if r is due. Otherwise it advances time towards r.due.
func (w *world) advanceTowards(r *request) bool {
	left := time.Until(r.due)
	if left <= 0 {
		w.handle(r)
		return true
	}
	time.Sleep(min(left, maxSleep))
	w.quiesce() // another request may now be due earlier
	return false
}

// recordLatency records the duration of a fault-free request.
func (w *world) recordLatency(r *request) {
	if len(r.kinds) == 1 && r.faultFree && w.timing.published() {
		k := r.kinds[0].String()
		w.result.Latencies[k] = append(w.result.Latencies[k], time.Since(r.since))
	}
}

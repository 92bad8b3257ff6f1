package cost

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Workload describes a steady load of producers and consumers.
type Workload struct {
	// Topics is the number of topics or queues. Each has the whole load that the other fields describe. 0 means one.
	Topics int `json:"topics,omitempty"`
	// Batch is the number of messages per produce call, and Size the bytes per body.
	Batch int `json:"batch_messages"`
	Size  int `json:"size_bytes"`
	// Segments is the topic's segment count. If Keyed is set, each message has its own key, so one call spreads over
	// many segments; otherwise a call goes to one segment.
	Segments int  `json:"segments"`
	Keyed    bool `json:"keyed"`
	// Groups is the number of subscriptions. Each consumes every message, in claims of Claim messages. With 0, a claim
	// takes the batches that have arrived, up to the limit of the SDKs or of SQS; without Workers or with Server, it takes one batch.
	Groups int `json:"groups"`
	Claim  int `json:"claim_messages"`
	// Forwards is the number of topics to which the topic forwards each message, or with SQS, of queues that subscribe to an
	// SNS topic. Each of these then has the subscriptions, workers and replays, and the same retention.
	Forwards int `json:"forwards,omitempty"`
	// Envelopes delivers the messages of an SNS topic in JSON envelopes instead of raw.
	Envelopes bool `json:"envelopes,omitempty"`
	// Workers is the number of consumer processes of each subscription, which poll as the SDKs do by default. With 0,
	// waiting is not priced. It makes little difference to a Server, whose long polls share their reads.
	Workers int `json:"workers"`
	// HandlerTime is the mean time that a handler takes. A worker handles the messages of a claim concurrently.
	HandlerTime time.Duration `json:"-"`
	// LimitPerKey, if not 0, is the subscriptions' max_in_flight_per_key. Each key then has jobs that wait for it.
	LimitPerKey int `json:"max_in_flight_per_key,omitempty"`
	// JobQueue makes the topic a job queue, each of whose jobs has a result of its own size. Its handlers report progress at the
	// interval Progress, unless that is 0.
	JobQueue bool          `json:"job_queue,omitempty"`
	Progress time.Duration `json:"-"`
	// ResultWait, if not 0, is how long a caller of its own waits for each job's result.
	ResultWait time.Duration `json:"-"`
	// Async replaces the workers of each subscription with an asynchronous trigger. Its jobs take HandlerTime, and each extends
	// its claim Extensions times.
	Async      bool `json:"async,omitempty"`
	Extensions int  `json:"extensions,omitempty"`
	// RunningJobs, if not 0, is the trigger's concurrency, which a backlog keeps in use. Rate must then be RunningJobs divided
	// by HandlerTime. With 0, each job starts when its message arrives.
	RunningJobs int `json:"running_jobs,omitempty"`
	// Producers is the number of producers with an ID and a sequence; 0 means that calls carry neither.
	Producers int `json:"producers"`
	// Delayed is the share of messages, 0 to 1, that are delayed by a minute.
	Delayed float64 `json:"delayed_share"`
	// Rate is in messages per second.
	Rate float64 `json:"rate_per_second"`
	// Keep is the topic's retention age, and Consumed how long it keeps messages that all subscriptions have finished.
	// If only Consumed is set, the topic has no age limit.
	Keep     time.Duration `json:"-"`
	Consumed time.Duration `json:"-"`
	// Replays is how often each message is read again from the log, hours after it was produced.
	Replays int `json:"replays"`
	// Compressible makes the bodies JSON. Otherwise they are random bytes, or random text for the SQS API.
	Compressible bool `json:"compressible"`
	// RecoveryDays is how long the bucket keeps deleted objects as versions; 0 for a bucket without versions.
	RecoveryDays int `json:"recovery_days"`
	// API is Native, or SQS for a queue: a FIFO queue if Keyed. Empty is Native.
	API string `json:"api"`
	// ByReference uploads each body as a separate object, as is required above queue.DefaultMaxMessageBytes.
	ByReference bool `json:"by_reference"`
	// PiggybackAcks sends the acks of a claim with the next claim, as the SDKs do.
	PiggybackAcks bool `json:"piggyback_acks"`
	// Server runs the workload on "serve --aws" processes with this CommitInterval, instead of on the functions.
	Server         bool          `json:"server,omitempty"`
	CommitInterval time.Duration `json:"-"`
	// Processes is the number of such processes, over which the requests are spread evenly. 0 means one.
	Processes int   `json:"processes,omitempty"`
	Stack     Stack `json:"stack"`

	// batchesPerClaim, if not 0, is the average number of produce calls between two claims. See withAdaptiveClaims.
	batchesPerClaim float64
	// batchesPerStep, if not 0, is the average number of batches that the destination of a forward gets at once.
	batchesPerStep float64
	// keys, if not 0, is the number of keys that the messages share.
	keys int
	// reportsPerRequest, if not 0, is the average number of jobs whose progress a worker sends at once.
	reportsPerRequest float64
}

// The values of Workload.API.
const (
	Native = "native"
	SQS    = "sqs"
)

// maxCallBytes bounds the bodies in one call. Lambda accepts 6 MB, of which base64 leaves three quarters, and responses
// above 3 MiB go by reference (functions/internal/host). A larger batch becomes several calls.
const maxCallBytes = 3 << 20

// The bounds of a workload, so that a run takes seconds.
const (
	maxTopics      = 1_000_000
	maxSegments    = 64
	maxGroups      = 32
	maxForwards    = 1000
	maxWorkers     = 1000
	maxHandlerTime = time.Hour
	maxJobTime     = 7 * 24 * time.Hour
	maxExtensions  = 10_000
	maxProducers   = 256
	minRate        = 0.00001
	maxRate        = 1e7
	maxServerCalls = 10_000
	maxProcesses   = 32
	maxKeep        = 10 * 366 * 24 * time.Hour
	maxReplays     = 1000
	// minReplayKeep leaves time to replay the messages after compaction.
	minReplayKeep = 6 * time.Hour
)

// Check validates the workload. The error names the flag, its bounds and its value.
func (w *Workload) Check() error {
	for _, r := range []struct {
		flag        string
		got, lo, hi int
	}{
		{"--batch", w.Batch, 1, queue.MaxBatchRecords},
		{"--size", w.Size, 1, min(queue.MaxUploadBytes, math.MaxInt)},
		{"--topics", w.topics(), 1, maxTopics},
		{"--segments", w.Segments, 1, maxSegments},
		{"--groups", w.Groups, 0, maxGroups},
		{"--forwards", w.Forwards, 0, maxForwards},
		{"--claim", w.Claim, 0, queue.MaxClaimMessages},
		{"--workers", w.Workers, 0, maxWorkers},
		{"--max-in-flight-per-key", w.LimitPerKey, 0, queue.MaxMaxInFlightPerKey},
		{"--running-jobs", w.RunningJobs, 0, queue.MaxRunningJobs},
		{"--extensions", w.Extensions, 0, maxExtensions},
		{"--producers", w.Producers, 0, maxProducers},
		{"--processes", w.processes(), 1, maxProcesses},
		{"--recovery-days", w.RecoveryDays, 0, preset.MaxRecoveryDays},
		{"--replays", w.Replays, 0, maxReplays},
	} {
		if r.got < r.lo || r.got > r.hi {
			return fmt.Errorf("%s: must be %d to %d, not %d", r.flag, r.lo, r.hi, r.got)
		}
	}
	switch {
	case !(w.Delayed >= 0 && w.Delayed <= 1): // also rejects NaN
		return fmt.Errorf("--delayed: must be 0 to 1, not %g", w.Delayed)
	case !(w.Rate >= minRate && w.Rate <= maxRate):
		return fmt.Errorf("--rate: must be 0.00001 to %d messages a second, not %g", int(maxRate), w.Rate)
	case w.HandlerTime < 0 || w.HandlerTime > maxHandlerTime && !w.Async || w.HandlerTime > maxJobTime:
		return fmt.Errorf("--handler-time: must be 0 to %s, not %s; with --trigger-mode async, up to %s",
			amount.Text(maxHandlerTime), amount.Text(w.HandlerTime), amount.Text(maxJobTime))
	case w.API != "" && w.API != Native && w.API != SQS:
		return fmt.Errorf("--api: must be %s or %s, not %q", Native, SQS, w.API)
	case w.API == SQS && w.Size > queue.DefaultMaxMessageBytes:
		return fmt.Errorf("--size: must be at most %d bytes with --api sqs, not %d", queue.DefaultMaxMessageBytes, w.Size)
	case w.API == SQS && (w.Groups != 1 || w.Segments != 1 || w.ByReference || w.PiggybackAcks):
		return errors.New("--api sqs: a queue has one subscription; leave out --groups, --segments, --by-reference and --piggyback-acks")
	case w.API == SQS && w.Keyed && w.Delayed > 0:
		return errors.New("--api sqs: single messages of a FIFO queue (--keyed) cannot be delayed")
	case w.CommitInterval < 0 || w.CommitInterval > server.MaxCommitInterval:
		return fmt.Errorf("--commit-interval: must be 0 to %s, not %s", server.MaxCommitInterval, w.CommitInterval)
	case w.Topics > 1 && (w.Server || w.Stack.provisioned()):
		return errors.New("--topics: several topics are priced only on the functions, with a table on demand; " +
			"leave out --server, --processes, --commit-interval and --table-capacity")
	case w.Server && w.Producers > 0:
		return fmt.Errorf("--producers: must be 0 with --server, which prices requests without a producer ID, not %d", w.Producers)
	case w.Server && (w.Delayed > 0 || w.PiggybackAcks):
		return errors.New("--server: the estimate is for plain requests; leave out --delayed and --piggyback-acks")
	case w.Server && w.Rate/float64(w.callMessages()) > maxServerCalls:
		return fmt.Errorf("--rate: with --server, must be at most %d produce requests a second; raise --batch", maxServerCalls)
	}
	if err := cmp.Or(w.checkRetention(), w.checkForwards(), w.checkJobs(), w.checkJobQueue(), w.checkLimit()); err != nil {
		return err
	}
	if commits, _ := w.perRoll(); commits*w.work() > maxWork {
		if w.commitCalls() > 1 {
			return errors.New("--rate, --batch, --claim, --groups: too large to simulate together; lower --rate or raise --claim")
		}
		return errors.New("--batch, --claim, --groups, --segments: too large to simulate together; lower --batch or raise --claim")
	}
	return nil
}

func (w *Workload) checkRetention() error {
	switch {
	case w.Keep < 0 || w.Keep > maxKeep:
		return fmt.Errorf("--keep: must be 0 to 10 years, not %s", amount.Text(w.Keep))
	case w.Consumed != 0 && (w.Consumed < time.Minute || w.Consumed > maxKeep):
		return fmt.Errorf("--keep-consumed: must be a minute to 10 years, not %s", amount.Text(w.Consumed))
	case w.Consumed > 0 && w.Groups == 0:
		return errors.New("--keep-consumed: needs a subscription, but --groups is 0")
	case w.Consumed > 0 && w.Keep > 0 && w.Consumed >= w.Keep:
		return fmt.Errorf("--keep-consumed: must be shorter than --keep (%s), not %s", amount.Text(w.Keep), amount.Text(w.Consumed))
	case w.Replays > 0 && w.API == SQS:
		return errors.New("--replays: cannot be used with --api sqs, because a queue cannot be read again")
	case w.Replays > 0 && w.lifetime() < minReplayKeep:
		return fmt.Errorf("--replays: messages must be kept for at least %g hours, not %s", minReplayKeep.Hours(), amount.Text(w.lifetime()))
	}
	return nil
}

// lifetime returns how long the topic keeps a message that is consumed at once.
func (w *Workload) lifetime() time.Duration { return cmp.Or(w.Consumed, w.Keep) }

func (w *Workload) topics() int { return cmp.Or(w.Topics, 1) }

// totalMillions returns the millions of messages that all topics get in a month.
func (w *Workload) totalMillions() float64 { return float64(w.topics()) * w.monthlyMillions() }

// monthlyMillions returns the millions of messages that one topic gets in a month.
func (w *Workload) monthlyMillions() float64 { return w.Rate * hoursPerMonth * 3600 / million }

// ScaledSegments returns the fewest segments that automatic scaling would leave the topic with, at its default targets.
func (w *Workload) ScaledSegments() int {
	target := catalog.CloudTargets()
	load := w.Rate * max(1/float64(target.Messages), float64(w.inlineBytes())/float64(target.Bytes))
	return max(w.Segments, int(load)+1)
}

func (w *Workload) byReference() bool { return w.ByReference || w.Size > queue.DefaultMaxMessageBytes }

// inlineBytes returns the bytes that a message's body, or its URL, adds to a response.
func (w *Workload) inlineBytes() int {
	if w.byReference() {
		return presignedBytes
	}
	return w.Size
}

// maxMessages is how many messages fit into one request.
func (w *Workload) maxMessages() int {
	switch {
	case w.API == SQS && w.Forwards > 0:
		return min(sqsBatch, max(1, snsCallBytes/w.Size))
	case w.API == SQS:
		return min(sqsBatch, max(1, sqsCallBytes/w.Size))
	case w.byReference():
		return queue.MaxReferences
	}
	return max(1, maxCallBytes/w.Size)
}

// callMessages returns the number of messages per produce call.
func (w *Workload) callMessages() int { return min(w.Batch, w.maxMessages()) }

// claimMessages returns the number of messages that one claim requests.
func (w *Workload) claimMessages() int {
	return min(cmp.Or(w.Claim, min(w.Batch, defaultMaxMessages)), w.maxMessages())
}

// withAdaptiveClaims returns the workload with claims that take the given average number of produce calls, as far as
// these fit. It changes nothing if the size of a claim is fixed.
func (w *Workload) withAdaptiveClaims(batchesPerClaim float64) Workload {
	adapted, limit := *w, min(defaultMaxMessages, w.maxMessages())
	batchesPerClaim = min(batchesPerClaim, float64(limit/w.callMessages()))
	if w.Claim == 0 && batchesPerClaim > 1 {
		adapted.Claim, adapted.batchesPerClaim = limit, batchesPerClaim
	}
	return adapted
}

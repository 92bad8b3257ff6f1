package cost

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Workload is how messages come and go, steadily.
type Workload struct {
	// Batch is messages of a produce call, Size bytes of a body.
	Batch int `json:"batch_messages"`
	Size  int `json:"size_bytes"`
	// Segments of the topic. Keyed: each message has a key of its own, so that a call of many goes to
	// many segments; without keys a call goes to one.
	Segments int  `json:"segments"`
	Keyed    bool `json:"keyed"`
	// Groups are subscriptions: each takes every message, by claims of up to Claim messages (0: Batch).
	Groups int `json:"groups"`
	Claim  int `json:"claim_messages"`
	// Producers write with an id and a sequence each; 0 for calls without.
	Producers int `json:"producers"`
	// Delayed is the share of messages, 0 to 1, that are delayed by a minute.
	Delayed float64 `json:"delayed_share"`
	// Rate is messages a second.
	Rate float64 `json:"rate_per_second"`
	// Keep is the topic's retention.
	Keep time.Duration `json:"-"`
	// RecoveryDays is how long the bucket keeps deleted objects as versions; 0 for a bucket without versions.
	RecoveryDays int `json:"recovery_days"`
	// API is Native, or SQS for a queue: a FIFO queue if Keyed. Empty is Native.
	API string `json:"api"`
	// ByReference: each body is an upload of its own, as it has to be above queue.DefaultMaxMessageBytes.
	ByReference bool `json:"by_reference"`
	// PiggybackAcks: a claim carries the acknowledgements of the one before it, as those of the Go consumer do.
	PiggybackAcks bool `json:"piggyback_acks"`
}

// The values of Workload.API.
const (
	Native = "native"
	SQS    = "sqs"
)

// DefaultRecoveryDays is that of the default stack, and the most that a stack can have.
const DefaultRecoveryDays = 35

// maxCallBytes is the most of bodies in a call: Lambda takes 6 MB, of which base 64 leaves three quarters,
// and an answer goes by reference above 3 MiB (functions/internal/host). A larger batch is several calls.
const maxCallBytes = 3 << 20

// The bounds of a workload, so that a run takes seconds.
const (
	maxSegments  = 64
	maxGroups    = 32
	maxProducers = 256
	maxRate      = 1e7
	maxKeep      = 10 * 366 * 24 * time.Hour
)

// Check tells what is out of bounds: the flag, its bounds and its value.
func (w *Workload) Check() error {
	for _, r := range []struct {
		flag        string
		got, lo, hi int
	}{
		{"--batch", w.Batch, 1, queue.MaxBatchRecords},
		{"--size", w.Size, 1, min(queue.MaxUploadBytes, math.MaxInt)},
		{"--segments", w.Segments, 1, maxSegments},
		{"--groups", w.Groups, 0, maxGroups},
		{"--claim", w.Claim, 0, queue.MaxClaimMessages},
		{"--producers", w.Producers, 0, maxProducers},
		{"--recovery-days", w.RecoveryDays, 0, DefaultRecoveryDays},
	} {
		if r.got < r.lo || r.got > r.hi {
			return fmt.Errorf("%s: must be %d to %d, not %d", r.flag, r.lo, r.hi, r.got)
		}
	}
	switch {
	case !(w.Delayed >= 0 && w.Delayed <= 1): // NaN is neither
		return fmt.Errorf("--delayed: must be 0 to 1, not %g", w.Delayed)
	case !(w.Rate >= 0.001 && w.Rate <= maxRate):
		return fmt.Errorf("--rate: must be 0.001 to %g messages a second, not %g", float64(maxRate), w.Rate)
	case w.Keep < 0 || w.Keep > maxKeep:
		return fmt.Errorf("--keep: must be 0 to 10 years, not %s", w.Keep)
	case w.API != "" && w.API != Native && w.API != SQS:
		return fmt.Errorf("--api: must be %s or %s, not %q", Native, SQS, w.API)
	case w.API == SQS && (w.Groups != 1 || w.Segments != 1 || w.byReference() || w.PiggybackAcks):
		return errors.New("--api sqs: a queue has one subscription and bodies of up to 1 MiB; leave out --groups, --segments, --by-reference and --piggyback-acks")
	case w.API == SQS && w.Keyed && w.Delayed > 0:
		return errors.New("--api sqs: single messages of a FIFO queue (--keyed) cannot be delayed")
	}
	if calls, _ := w.perRoll(); calls*w.work() > mostWork {
		return fmt.Errorf("--batch, --claim, --groups, --segments: together they are too large for a run of some seconds; make the batch smaller or the claim larger")
	}
	return nil
}

func (w *Workload) byReference() bool { return w.ByReference || w.Size > queue.DefaultMaxMessageBytes }

// inlineBytes is what a message's body, or its URL, adds to a response.
func (w *Workload) inlineBytes() int {
	if w.byReference() {
		return presignedBytes
	}
	return w.Size
}

// maxMessages is how many messages fit into one request.
func (w *Workload) maxMessages() int {
	switch {
	case w.API == SQS:
		return min(sqsBatch, max(1, sqsCallBytes/w.Size))
	case w.byReference():
		return queue.MaxReferences
	}
	return max(1, maxCallBytes/w.Size)
}

// call is how many messages one produce call carries.
func (w *Workload) call() int { return min(w.Batch, w.maxMessages()) }

// claim is how many one claim asks for.
func (w *Workload) claim() int { return min(cmp.Or(w.Claim, w.Batch), w.maxMessages()) }

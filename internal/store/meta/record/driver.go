package record

import (
	"strings"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// What drivers share, so that all refuse the same input with the same errors.

const (
	// MaxPKBytes bounds the partition key (as DynamoDB does).
	MaxPKBytes = 2048
	// MaxSKBytes bounds the sort key (as DynamoDB does).
	MaxSKBytes = 1024
)

// ValidateKey refuses (KindInvalid) a key with a part that is empty, too long, not UTF-8 (as DynamoDB does), or holds a
// control character: NUL separates the two in the embedded store, and After relies on there being none.
func ValidateKey(k meta.Key) error {
	switch {
	case k.PK == "" || k.SK == "":
		return queue.Invalid("key", nil, "has an empty part")
	case len(k.PK) > MaxPKBytes:
		return queue.Invalid("key", MaxPKBytes, "partition key is longer than %d bytes", MaxPKBytes)
	case len(k.SK) > MaxSKBytes:
		return queue.Invalid("key", MaxSKBytes, "sort key is longer than %d bytes", MaxSKBytes)
	case strings.ContainsFunc(k.PK, isControl) || strings.ContainsFunc(k.SK, isControl):
		return queue.Invalid("key", nil, "holds a control character")
	case !utf8.ValidString(k.PK) || !utf8.ValidString(k.SK):
		return queue.Invalid("key", nil, "is not UTF-8")
	}
	return nil
}

func isControl(r rune) bool { return r < ' ' }

// ValidateKeys refuses (KindInvalid) no keys, more than MaxGetKeys, one twice, and one that ValidateKey refuses.
func ValidateKeys(keys []meta.Key) error {
	if n := len(keys); n == 0 || n > meta.MaxGetKeys {
		return queue.Invalid("keys", meta.MaxGetKeys, "has %d, not 1 to %d", n, meta.MaxGetKeys)
	}
	seen := make(map[meta.Key]struct{}, len(keys))
	for _, k := range keys {
		if err := ValidateKey(k); err != nil {
			return err
		}
		seen[k] = struct{}{}
	}
	if len(seen) != len(keys) {
		return queue.Invalid("keys", nil, "has one key twice")
	}
	return nil
}

// ValidateRange refuses (KindInvalid) a range without a partition, with a NUL in a bound, or with a
// limit outside 1 to MaxQueryLimit. From at or above To is an empty range, not an error.
func ValidateRange(q meta.Range) error {
	switch {
	case q.PK == "" || len(q.PK) > MaxPKBytes || strings.ContainsFunc(q.PK, isControl):
		return queue.Invalid("range", nil, "has no well-formed partition key")
	case strings.IndexByte(q.From, 0) >= 0 || strings.IndexByte(q.To, 0) >= 0:
		return queue.Invalid("range", nil, "holds a NUL byte")
	case !utf8.ValidString(q.PK) || !utf8.ValidString(q.From) || !utf8.ValidString(q.To):
		return queue.Invalid("range", nil, "is not UTF-8")
	case q.Limit < 1 || q.Limit > meta.MaxQueryLimit:
		return queue.Invalid("limit", meta.MaxQueryLimit, "must be 1 to %d, not %d", meta.MaxQueryLimit, q.Limit)
	}
	return nil
}

// ValidateOp refuses (KindInvalid) an op that is invalid whatever the store holds: an invalid key, a put without a version, a
// claim that loses messages.
func ValidateOp(op meta.Op) error {
	var err error
	switch op := op.(type) {
	case meta.Put:
		if op.Record == nil {
			return queue.Invalid("record", nil, "is missing")
		}
		if op.Version == 0 {
			return queue.Invalid("version", nil, "is missing: draw a new one for each put")
		}
	case Append:
		err = op.validate()
	case RaiseFenceEpoch:
		if op.FenceEpoch == 0 {
			err = queue.Invalid("gate", nil, "is 0")
		}
	case Trim:
		if op.Count < 0 || op.Count > queue.MaxTailRefs {
			err = queue.Invalid("count", queue.MaxTailRefs, "must be 0 to %d, not %d", queue.MaxTailRefs, op.Count)
		}
	case ClaimUpdate:
		err = op.validate()
	case AckUpdate:
		err = op.validate()
	}
	if err != nil {
		return err
	}
	return ValidateKey(op.Target())
}

// ValidateTransaction refuses (KindInvalid) a transaction of no ops, of more than MaxTransactOps (an
// Append's payload counts), of two on one record, or with an op that ValidateOp refuses.
func ValidateTransaction(ops []meta.Op) error {
	if len(ops) == 0 {
		return queue.Invalid("ops", nil, "is empty")
	}
	seen := make(map[meta.Key]struct{}, len(ops))
	targets := 0
	add := func(k meta.Key) {
		seen[k] = struct{}{}
		targets++
	}
	for _, op := range ops {
		if err := ValidateOp(op); err != nil {
			return err
		}
		add(op.Target())
		if a, ok := op.(Append); ok && a.Payload != nil {
			add(a.Payload.Key())
		}
	}
	switch {
	case targets > meta.MaxTransactOps:
		return queue.Invalid("ops", meta.MaxTransactOps, "has %d, more than %d", targets, meta.MaxTransactOps)
	case len(seen) != targets:
		return queue.Invalid("ops", nil, "has two ops on one record")
	}
	return nil
}

// Effect is what an op does to the item it found.
type Effect struct {
	// Item is the record after the op, nil if there is none.
	Item *meta.Item
	// Frame is Item in stored form; nil unless Changed, or if Item is nil.
	Frame []byte
	// Changed is false if the op left everything as it was.
	Changed bool
	// Result is the op's result, with its sizes.
	Result meta.Result
}

// Evaluate works out op's effect on cur for a driver that runs Change itself: it changes nothing. The
// frame is appended to buf. It fails with a *Refused or as Encode does.
func Evaluate(op meta.Op, cur *meta.Item, buf []byte) (Effect, error) {
	return Tails(nil).Evaluate(op, cur, buf)
}

// Evaluate is the function of that name, with tails shared.
func (t Tails) Evaluate(op meta.Op, cur *meta.Item, buf []byte) (_ Effect, err error) {
	var next *meta.Item
	var res meta.Result
	if a, ok := op.(Append); ok {
		next, res, err = a.change(cur, t)
	} else {
		next, res, err = op.Change(cur)
	}
	if err != nil {
		return Effect{}, err
	}
	e := Effect{Item: next, Changed: next != cur, Result: res}
	if next == nil || !e.Changed {
		return e, nil
	}
	frame, err := encode(buf, next, t)
	if err != nil {
		return Effect{}, err
	}
	e.Frame = frame[len(buf):]
	next.Size = len(e.Frame)
	e.Result.Item = *next
	return e, nil
}

// WithIndex gives a refusal its place in a transaction; other errors pass through.
func WithIndex(err error, index int) error {
	if r, ok := meta.AsConditionFailed(err); ok {
		r.Index = index
	}
	return err
}

// NoResend reports whether a store's client must not resend op after an attempt that may have taken effect, because nothing in
// the store would reveal a late copy. The refs of an append without a producer may have been rolled by then. A record that is
// deleted by its use would come back: an entry of the delayed index, or a pending garbage or removal record. Such an op ends
// as OutcomeUnknown, and its caller reads before it does anything else; it never repeats the same op.
func NoResend(op meta.Op) bool {
	switch op := op.(type) {
	case Append:
		return op.Producer == nil
	case meta.Put:
		switch op.Record.Kind() {
		case meta.KindDelayed, meta.KindGarbage, meta.KindRemoval, meta.KindSchedule, meta.KindOccurrence:
			return op.If == meta.Absent()
		}
	}
	return false
}

// Package meta is the contract of the metadata store: the few small records that must change
// atomically. Its drivers are memmeta, boltmeta and dynamometa; metatest is the conformance suite that all of them pass.
//
// Vocabulary: a record is one typed value under a Key (partition and sort key, as in DynamoDB); an
// item is a record with its version and size; an op is one atomic change of one record, with its
// condition; refused means that the condition did not hold and nothing changed.
//
// Every op is a plain struct whose effect is a pure function of the record it finds (put.go, head.go, cursorops.go). The
// embedded and memory drivers run that function; the DynamoDB driver expresses it as one conditional write.
//
// Invariants every driver keeps:
//   - Apply changes one record (and, for an Append, first puts its payload) or nothing.
//   - Transact changes all records or none, at one instant.
//   - When either returns nil the change is durable and every later read sees it (strong reads).
//   - A refused op changes nothing, and the refusal has the record as the op found it.
//   - Records handed out are snapshots that never change; callers must not change them either.
//
// Errors are *queue.Error, or *Refused, whose kind queue.KindOf finds too. Kinds: NotFound, TooLarge
// (a record past MaxRecordBytes), Corrupt, Full, Throttled, Unavailable (nothing changed), Canceled
// (nothing changed) and OutcomeUnknown (read before deciding).
//
// All methods of all drivers are safe for concurrent use.
//
// Traps:
//   - An op's Change runs on the one goroutine that writes the embedded store: a slow op holds up all others.
//   - A new field of a record needs a new codec version, or a program that does not know it would drop it when
//     it writes the record back.
//   - A refusal has a kind, too. Check AsConditionFailed before you take a conflict for a failure of the store; and look
//     at the kind before that, because an unknown outcome may have a refusal as its cause.
//   - A record that is used up by deleting it, such as a delayed entry, is put Once: a second copy of the put
//     would bring it back.
//
// Non-goals: secondary indexes, stored procedures, scans without a partition but for checks (Scanner).
package meta

import (
	"context"
	"errors"
	"fmt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Store keeps records.
type Store interface {
	// Get reads one record; KindNotFound if there is none.
	Get(ctx context.Context, key Key) (Item, error)
	// GetAll reads 1 to MaxGetKeys records of different keys, each as Get does, but not all at one instant. The items are
	// in the order of keys; one without a Record means that there is none.
	GetAll(ctx context.Context, keys []Key) ([]Item, error)
	// Query reads records of one partition in the order of their sort keys.
	Query(ctx context.Context, q Range) (Page, error)
	// Apply carries out one op. One for which Once holds is carried out at most once, as is a transaction of such.
	Apply(ctx context.Context, op Op) (Result, error)
	// Transact carries out 1 to MaxTransactOps ops on as many different records, all or none. A
	// *Refused names the first op (by index) whose condition did not hold. An Append's payload
	// counts as one more op.
	Transact(ctx context.Context, ops []Op) ([]Result, error)
}

const (
	// MaxTransactOps bounds one transaction (DynamoDB: 100 items).
	MaxTransactOps = 100
	// MaxGetKeys bounds one GetAll (DynamoDB's BatchGetItem: 100 keys).
	MaxGetKeys = 100
	// MaxRecordBytes bounds one encoded record (DynamoDB: 400 KB).
	MaxRecordBytes = 400 << 10
	// MaxQueryLimit bounds one page of a query.
	MaxQueryLimit = 1000
)

// Key is a record's partition and sort key. Neither is empty or holds a control character.
type Key struct {
	PK, SK string
}

// String renders "pk sk", for errors and logs.
func (k Key) String() string { return k.PK + " " + k.SK }

// Item is a record as it is stored.
type Item struct {
	Record Record
	// Version is the token of the last Put; 0 for records that were never Put.
	Version Version
	// Size is the encoded size in bytes, which is what a store charges for.
	Size int
}

// Version is a random token, new with each Put: equal tokens mean that the record was not put in between, and a writer whose
// response was lost recognises its own. It is not ordered.
type Version uint64

// NewVersion draws a token; never 0.
func NewVersion(ids *queue.IDs) Version {
	n := ids.Nonce()
	var v Version
	for _, b := range n[:8] {
		v = v<<8 | Version(b)
	}
	return max(v, 1)
}

// Range is a part of one partition: sort keys in [StartOffset, To), From "" meaning the start and To ""
// the end.
type Range struct {
	PK       string
	From, To string
	// Limit is the number of items wanted, 1 to MaxQueryLimit.
	Limit int
	// Reverse reads from the greatest sort key down.
	Reverse bool
	// Stale takes what may lack the writes of the last seconds, for half the price.
	Stale bool
}

// Page is one page of a query. Fewer items than asked for do not mean the end: More does. The next
// page starts after (or, in reverse, ends before) the last item's sort key.
type Page struct {
	Items []Item
	More  bool
}

// After is a sort key greater than sk and below every other that is greater: sort keys hold only
// printable characters.
func After(sk string) string { return sk + "\x01" }

// Op is one atomic change of one record: Put, Delete, Check, Append, Touch, Trim, Truncate, Seal, RaiseFenceEpoch, CheckNext,
// MarkAwake, ClaimUpdate or AckUpdate.
type Op interface {
	// Target is the record that the op changes.
	Target() Key
	// Name is a short constant word, for metrics and faults: "append", "put page".
	Name() string
	// Change is the op's effect as a pure function: cur is the item found, nil if there is none.
	// next nil means that the record is deleted, next == cur that it stays as it is. The
	// returned error is a *Refused without Index. Change never modifies cur.
	Change(cur *Item) (next *Item, res Result, err error)
}

// Result is the result of an op.
type Result struct {
	// Item is the record after the op (the zero Item after a Delete); its Size is filled in by
	// the driver.
	Item Item
	// Before is the record that the op found; nil if there was none. Only AckUpdate and ClaimUpdate fill it.
	Before Record
	// Offset is the offset of the first message that an Append added.
	Offset queue.Offset
}

// Reason says which part of an op's condition did not hold.
type Reason uint8

// The reasons for a refusal.
const (
	ReasonAbsent          Reason = iota + 1 // there is no such record
	ReasonExists                            // the record exists already
	ReasonVersion                           // the record has another version
	ReasonSealed                            // the head is sealed
	ReasonEpoch                             // the op's epoch is not the record's
	ReasonTailFull                          // the head's tail has no room: roll
	ReasonDuplicate                         // the tail holds this ref already
	ReasonLate                              // the head moved past the op's deadline
	ReasonSequence                          // the producer's sequence is not new
	ReasonUnseen                            // the tail no longer reaches back to SeenFrom
	ReasonMarkers                           // the head has too many retry markers
	ReasonTrim                              // the tail does not start where the trim says
	ReasonNext                              // the record's next offset is another
	ReasonClaim                             // a claim is gone or has changed
	ReasonRetry                             // a retry is gone or has changed
	ReasonProducerEvicted                   // the head may have moved the producer: look for its record
	ReasonLeaves                            // the cursor's leaves have changed
	ReasonFenceEpoch                        // the head's gate is above the append's
)

var reasonNames = [...]string{
	ReasonAbsent: "absent", ReasonExists: "exists", ReasonVersion: "version", ReasonSealed: "sealed",
	ReasonEpoch: "epoch", ReasonTailFull: "tail full", ReasonDuplicate: "duplicate", ReasonLate: "late",
	ReasonSequence: "sequence", ReasonUnseen: "unseen", ReasonMarkers: "markers", ReasonTrim: "trim",
	ReasonNext: "next", ReasonClaim: "claim", ReasonRetry: "retry", ReasonProducerEvicted: "moved",
	ReasonLeaves: "leaves", ReasonFenceEpoch: "gate",
}

// String names the reason.
func (r Reason) String() string {
	if int(r) < len(reasonNames) && reasonNames[r] != "" {
		return reasonNames[r]
	}
	return fmt.Sprintf("reason %d", uint8(r))
}

func (r Reason) kind() queue.Kind {
	switch r {
	case ReasonAbsent:
		return queue.KindNotFound
	case ReasonExists, ReasonDuplicate:
		return queue.KindExists
	case ReasonSealed:
		return queue.KindSealed
	case ReasonEpoch, ReasonFenceEpoch:
		return queue.KindFenced
	default:
		return queue.KindConflict
	}
}

// ConditionFailed is the error of an op whose condition did not hold. Nothing was changed.
type ConditionFailed struct {
	// Op is the op's name and Key its target.
	Op  string
	Key Key
	// Index is the op's place in its transaction; 0 for Apply.
	Index  int
	Reason Reason
	// Current is the record as the op found it; nil if there was none.
	Current *Item
}

// Error renders op, key and reason.
func (r *ConditionFailed) Error() string {
	return fmt.Sprintf("%s %q refused: %s", r.Op, r.Key, r.Reason)
}

// Unwrap gives the refusal its kind.
func (r *ConditionFailed) Unwrap() error {
	return &queue.Error{Op: r.Op, Subject: r.Key.String(), Kind: r.Reason.kind(), Message: r.Reason.String()}
}

// AsConditionFailed finds a refusal in err's chain.
func AsConditionFailed(err error) (*ConditionFailed, bool) {
	return errors.AsType[*ConditionFailed](err)
}

// IsConditionFailed reports whether err is a refusal for that reason.
func IsConditionFailed(err error, reason Reason) bool {
	r, ok := AsConditionFailed(err)
	return ok && r.Reason == reason
}

// FailCondition returns the error of an op whose condition does not hold for cur.
func FailCondition(op Op, cur *Item, reason Reason) error {
	return &ConditionFailed{Op: op.Name(), Key: op.Target(), Reason: reason, Current: cur}
}

// Fetch reads the record of type T under key, with its version. NotFound if there is none, Corrupt if
// the record has another type.
func Fetch[T Record](ctx context.Context, s Store, key Key) (T, Version, error) {
	var zero T
	item, err := s.Get(ctx, key)
	if err != nil {
		return zero, 0, err
	}
	rec, ok := item.Record.(T)
	if !ok {
		return zero, 0, &queue.Error{Op: "load record", Subject: key.String(), Kind: queue.KindCorrupt, Message: "the key holds a record of another kind"}
	}
	return rec, item.Version, nil
}

// Canceled is the error for a ctx that has ended; nil while it has not.
func Canceled(ctx context.Context, op string) error {
	if err := context.Cause(ctx); err != nil {
		return &queue.Error{Op: op, Kind: queue.KindCanceled, Err: err}
	}
	return nil
}

// NotFound is the error of a Get without a record.
func NotFound(key Key) error {
	return &queue.Error{Op: "get record", Subject: key.String(), Kind: queue.KindNotFound}
}

package meta

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A write that ends with KindOutcomeUnknown has taken effect, has been lost, or is still on its way. A read can prove
// only the first: a record that lacks the write now may receive it a moment later. The helpers in this file differ in
// what they do about that:
//
//	Commit   reads, and resends the same ops     for a write that the caller has prepared
//	Update   reads, and computes the ops anew    for a change that can be applied to any version of a record
//	Resolve  only reads                          for a write that the caller has sent itself
//	Resend   only resends                        for a write that may take effect twice
//
// A version that a read has found counts only after a Barrier. One that a failed condition reports counts at once,
// because the records on which the result of a write rests are durable.

// maxAttempts bounds the writes of one Commit or Update.
const maxAttempts = 16

// Commit writes ops atomically, and resolves an unknown outcome where it can. It makes one store call if nothing fails.
//
// The first op should be a Put: after an unknown outcome, Commit reads that record, and the put's version proves that
// the write took effect. If the version is not there, Commit sends the same ops again, provided that the put's
// condition lets only one of the copies succeed.
//
// Commit returns a *ConditionFailed only if no attempt took or will take effect. It returns KindOutcomeUnknown if one
// may have, for example when another writer has replaced the record since. The caller may then call Commit again with
// the same ops, and that call succeeds if it finds their version.
func Commit(ctx context.Context, s Store, ops ...Op) error {
	err := send(ctx, s, ops)
	if failed, ok := AsConditionFailed(err); ok {
		if put, ok := ops[failed.Index].(Put); ok && put.wrote(failed.Current) {
			return nil // an earlier Commit of the same ops took effect
		}
	}
	if !queue.Is(err, queue.KindOutcomeUnknown) {
		return err
	}
	put, ok := ops[0].(Put)
	if !ok {
		return err // only a Put leaves a version by which to recognize the write
	}
	// From here on, every failure returns err, the unknown outcome. The error of a read or of a resend would tell the
	// caller that nothing has changed.
	for attempt := 1; ; attempt++ {
		barrier := s.Barrier()
		current, readErr := find(ctx, s, put.Target())
		switch {
		case readErr != nil:
			return err
		case put.wrote(current):
			return barrier.Wait(ctx)
		case attempt == maxAttempts || !put.canResend(current):
			return err
		}
		resendErr := send(ctx, s, ops)
		failed, isFailed := AsConditionFailed(resendErr)
		switch {
		case resendErr == nil:
			return nil
		case isFailed && failed.Index == 0 && put.wrote(failed.Current):
			return nil // an earlier copy arrived between the read and the resend
		case !queue.Is(resendErr, queue.KindOutcomeUnknown):
			return err // the resend changed nothing, but the first attempt may have, or may still arrive
		}
	}
}

// Resolve resolves an unknown outcome. err is the error of a write that included put. If the outcome is unknown,
// Resolve reads the record and returns nil if it has the put's version. In all other cases it returns err. Unlike
// Commit, it never writes.
func Resolve(ctx context.Context, s Store, put Put, err error) error {
	if !queue.Is(err, queue.KindOutcomeUnknown) {
		return err
	}
	barrier := s.Barrier()
	if current, readErr := find(ctx, s, put.Target()); readErr == nil && put.wrote(current) {
		return barrier.Wait(ctx)
	}
	return err
}

// ResolveCreate is like Resolve for a write that creates a record under a key that no other write can create, such as
// one with a random id. Any version of that record proves the write, so ResolveCreate also recognizes a record that has
// been changed since. An absent record proves nothing: it may have been deleted, or the write may still arrive.
func ResolveCreate(ctx context.Context, s Store, key Key, err error) error {
	if !queue.Is(err, queue.KindOutcomeUnknown) {
		return err
	}
	barrier := s.Barrier()
	if _, readErr := s.Get(ctx, key); readErr == nil {
		return barrier.Wait(ctx)
	}
	return err
}

// Resend calls write until its outcome is known, at most attempts times, without reading or waiting. It is for writes
// that do no harm if several copies take effect, even late. That excludes NoResend ops.
//
// err is the error of the last attempt. resent reports that an earlier attempt may have taken effect regardless of err.
// A caller whose request has then changed something passes both to queue.Unsure.
func Resend(attempts int, write func() error) (resent bool, err error) {
	for n := 1; ; n++ {
		if err = write(); n >= attempts || !queue.Is(err, queue.KindOutcomeUnknown) {
			return n > 1, err
		}
	}
}

// Update changes an existing record by compare-and-swap, and returns the record after the change. The ops of with go
// into the same transaction. It returns KindNotFound if the record does not exist; see UpdateWith for the rest.
func Update[T Record](ctx context.Context, s Store, ids *queue.IDs, key Key, change func(old T) (T, error), with ...Op) (T, error) {
	return UpdateWith(ctx, s, ids, key, func(old T) (T, []Op, error) {
		if isNil(old) {
			return old, nil, NotFound(key)
		}
		next, err := change(old)
		return next, with, err
	})
}

// UpdateWith creates, changes or deletes a record by compare-and-swap, and returns the record after the change. It
// makes one read and then one write, or waits for a Barrier if there is nothing to write.
//
// change receives the stored record, or nil if there is none, and must not modify it. It returns the new record, nil to
// delete the record, or old to write nothing. The ops that it returns go into the same transaction.
//
// After a failed condition or an unknown outcome, UpdateWith waits as Retry does and reads the record again. It
// recognizes its own write by the version. If another writer has replaced that version already, change is called on a
// record that may include its own earlier result, so change must be idempotent.
//
// Errors: those of change and of the store, passed through queue.Unsure if an attempt may have taken effect;
// KindConflict or KindOutcomeUnknown when the attempts are exhausted.
func UpdateWith[T Record](
	ctx context.Context, s Store, ids *queue.IDs, key Key, change func(old T) (next T, with []Op, err error),
) (T, error) {
	var (
		result T
		// unconfirmed holds the records of the attempts with an unknown outcome, by version. The last one would not
		// be enough, because an earlier attempt can arrive late and take effect instead.
		unconfirmed = map[Version]T{}
		// unknownErr is the error of the last attempt with an unknown outcome.
		unknownErr error
	)
	err := Retry(ctx, ids, key.String(), maxAttempts, func() error {
		barrier := s.Barrier()
		old, version, err := Fetch[T](ctx, s, key)
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return err
		}
		if own, ok := unconfirmed[version]; ok {
			result = own
			return barrier.Wait(ctx)
		}
		next, with, err := change(old)
		if err != nil {
			return err
		}
		result = next
		if Record(next) == Record(old) {
			return barrier.Wait(ctx) // the change may be in place only through a write that is not durable yet
		}
		op := replacement(ids, key, old, version, next)
		err = send(ctx, s, append([]Op{op}, with...))
		if !queue.Is(err, queue.KindOutcomeUnknown) {
			return err
		}
		if put, ok := op.(Put); ok {
			unconfirmed[put.Version] = next
		}
		unknownErr = err
		// Another attempt is safe although this write may still arrive: each write is conditional on the version that it
		// has read, so the two cannot both replace that version.
		return ErrStale
	})
	var none T
	switch {
	case err == nil:
		return result, nil
	case unknownErr != nil && errors.Is(err, errExhausted):
		return none, unknownErr // Unsure would keep KindConflict, which says that nothing has changed
	}
	return none, queue.Unsure(err, unknownErr != nil)
}

// replacement returns the op that replaces old, which was read at version, by next. One of the two may be nil.
func replacement[T Record](ids *queue.IDs, key Key, old T, version Version, next T) Op {
	switch {
	case isNil(next):
		return Delete{Key: key, If: At(version), Kind: old.Kind()}
	case isNil(old):
		return Put{Record: next, If: Absent(), Version: NewVersion(ids)}
	}
	return Put{Record: next, If: At(version), Version: NewVersion(ids)}
}

// ErrStale makes Retry start another attempt. An attempt returns it when what it has read is inconsistent or outdated.
var ErrStale = errors.New("the records changed while they were read")

var errExhausted = errors.New("too many attempts")

// Retry calls attempt until it returns something other than a *ConditionFailed or ErrStale, at most attempts times.
// Between attempts it waits for a random time that grows from about 5 ms to about 250 ms.
//
// It returns KindConflict, without a *ConditionFailed, when the attempts are exhausted, and KindCanceled if ctx ends
// during a wait. subject names the contended record or topic in the error.
func Retry(ctx context.Context, ids *queue.IDs, subject string, attempts int, attempt func() error) error {
	retry := backoff.Retry{Limit: attempts, Delay: backoff.Contention, Jitter: ids.Jitter}
	for range retry.Attempts(ctx) {
		err := attempt()
		if _, failed := AsConditionFailed(err); !failed && !errors.Is(err, ErrStale) {
			return err
		}
	}
	if retry.Canceled() {
		return Canceled(ctx, "update")
	}
	return &queue.Error{
		Op: "update", Subject: subject, Kind: queue.KindConflict, Err: errExhausted,
		Message: "it is being changed by other requests; try again",
	}
}

// send writes a single op with Apply, because a transaction costs twice as much in DynamoDB.
func send(ctx context.Context, s Store, ops []Op) (err error) {
	if len(ops) == 1 {
		_, err = s.Apply(ctx, ops[0])
	} else {
		_, err = s.Transact(ctx, ops)
	}
	return err
}

// find returns the item under key, or nil if there is none.
func find(ctx context.Context, s Store, key Key) (*Item, error) {
	item, err := s.Get(ctx, key)
	if queue.Is(err, queue.KindNotFound) {
		return nil, nil
	}
	return &item, err
}

// wrote reports whether this put wrote item, which may be nil.
func (p Put) wrote(item *Item) bool { return item != nil && item.Version == p.Version }

// canResend reports whether a second copy of the put can still succeed on current, and would then make the first one
// fail.
//
// Only Absent and At are invalidated by the put itself. Under any other condition, the late copy could overwrite a
// newer record. Absent holds again once the record is deleted, which is why NoResend excludes records that are consumed
// that way.
func (p Put) canResend(current *Item) bool {
	_, holds := p.If.Holds(current)
	return holds && (p.If.kind == condAbsent || p.If.kind == condVersion) && !NoResend(p)
}

// isNil reports whether r is a nil pointer. A type parameter cannot be compared with nil.
func isNil[T Record](r T) bool {
	var none T
	return Record(r) == Record(none)
}

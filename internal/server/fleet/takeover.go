package fleet

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TakeoverOptions configure TakeOver. The zero value is ready to use.
type TakeoverOptions struct {
	// AllowMissing accepts a copy of the bucket that lacks the bodies of some messages.
	AllowMissing bool
	// IgnoreRestore takes over although the restore of a stack has suspended deletions.
	IgnoreRestore bool
	// Approve, if not nil, is called before the first change. Unless it returns true, nothing is changed.
	Approve func(*Takeover) (bool, error)
	// Progress, if not nil, receives a description of each step that can take long.
	Progress func(step string)
	// Clock and Sleep replace real time for the gate. Set both or neither.
	Clock queue.Clock
	Sleep func(context.Context, time.Duration) error
}

// Takeover describes the storage before a takeover, and what the takeover has done.
type Takeover struct {
	// Store names the table or database, as in "table orders".
	Store string
	// Gate is the state of the store's deletion gate. It is nil without a bucket.
	Gate *bucketowner.Status
	// SignOfCopy is that of bucketowner.Gate. It is read only if no store was ever chosen.
	SignOfCopy string
	// PreviousBucket is set if the database changes from that bucket to a copy of it, which lacks the bodies of MissingMessages.
	PreviousBucket  string
	MissingMessages uint64
	// Renewed is set by the takeover.
	Renewed system.RenewReport
}

// CompletesUpgrade reports whether this is the one takeover that a store in use needs after its upgrade from a version without
// tokens. Such a store has lost no messages, so it needs no new segments.
func (t *Takeover) CompletesUpgrade() bool {
	return t.Gate != nil && t.Gate.NeverChosen && t.SignOfCopy == "" && t.PreviousBucket == ""
}

// TakeOver makes the storage's table or database the one that deletes from its bucket, and returns when its deletion gate is
// open. First it opens new segments, unless it completes an upgrade. That is all that it does without a bucket.
// It can be repeated after an interruption.
//
// Servers may be running, unless the bucket is not the one that the database has recorded. It must then be a copy of that
// bucket, and replaces it. The recorded bucket is not used.
//
// Errors are Conflict if the database cannot change to the bucket or a restore has suspended deletions, and those of Open, of o.Approve,
// of Stores.RenewSegments and of bucketowner.Gate.TakeOver.
func TakeOver(ctx context.Context, storage Storage, o TakeoverOptions) (*Takeover, error) {
	if o.Progress == nil {
		o.Progress = func(string) {}
	}
	if o.Clock == nil {
		o.Clock, o.Sleep = time.Now, backoff.Sleep
	}
	t, approved, err := prepareTakeover(ctx, storage, o)
	if err != nil || !approved {
		return t, err
	}
	stores, err := Open(ctx, storage, OpenOptions{Mode: ModeRepair})
	if err != nil {
		return nil, unfinishedTakeover(err)
	}
	defer stores.Close()
	// An open gate shows that a takeover is complete, so the segments come first.
	if !t.CompletesUpgrade() {
		if t.Renewed, err = stores.RenewSegments(ctx); err != nil {
			return nil, unfinishedTakeover(err)
		}
	}
	if t.Gate == nil {
		return t, nil
	}
	// A store that is already chosen takes over too. The new token excludes the snapshots that were taken until now.
	gate := stores.gateAt(o.Clock)
	takeOver := gate.TakeOverUnlessSuspended // a restore may have begun since the approval was requested
	switch {
	case t.CompletesUpgrade():
		takeOver = gate.TakeOverFirst
	case o.IgnoreRestore:
		takeOver = gate.TakeOver
	}
	if err := takeOver(ctx); err != nil {
		return nil, unfinishedTakeover(err)
	}
	if err := awaitOpenGate(ctx, gate, storage.Bucket.Name, o); err != nil {
		return nil, unfinishedTakeover(err)
	}
	return t, nil
}

// awaitOpenGate waits until the deletions of the store that was chosen before have ended, and stores the gate's new status.
func awaitOpenGate(ctx context.Context, gate *bucketowner.Gate, bucket string, o TakeoverOptions) error {
	for {
		status, err := gate.Maintain(ctx)
		if err != nil || status.State == bucketowner.StateOpen {
			return err
		}
		if status.Until == 0 {
			return &queue.Error{Op: "take over bucket", Subject: bucket, Kind: queue.KindConflict, Message: "the gate has not opened, because " + status.Reason}
		}
		wait := status.Until.Sub(o.Clock.Millis())
		o.Progress(fmt.Sprintf("waiting %s, because %s", wait.Round(time.Second), status.Reason))
		if err := o.Sleep(ctx, wait); err != nil {
			return err
		}
	}
}

// prepareTakeover examines the storage and asks for approval. If that is given, it records a new bucket in the database.
func prepareTakeover(ctx context.Context, storage Storage, o TakeoverOptions) (_ *Takeover, approved bool, _ error) {
	stores, err := Open(ctx, storage, OpenOptions{Mode: ModeRead, acceptBucketCopy: true})
	if err != nil {
		return nil, false, err
	}
	defer stores.Close()
	t := &Takeover{Store: "table " + storage.Table, PreviousBucket: stores.previousBucket}
	if stores.DB != nil {
		t.Store = "database " + stores.DB.String()
	}
	if stores.Owner != nil {
		gate := stores.gateAt(o.Clock)
		status, err := gate.Check(ctx)
		if err == nil && status.NeverChosen {
			t.SignOfCopy, err = gate.SignOfCopy(ctx)
		}
		if err != nil {
			return nil, false, err
		}
		if err := status.CheckTakeover(); err != nil && !o.IgnoreRestore {
			return nil, false, err
		}
		t.Gate = &status
	}
	var change *bucketChange
	if t.PreviousBucket != "" {
		change = &bucketChange{stores: stores, storage: storage}
		if err := change.validate(ctx, o); err != nil {
			return nil, false, err
		}
		t.MissingMessages = change.missingMessages
	}
	if o.Approve != nil {
		if ok, err := o.Approve(t); err != nil || !ok {
			return t, false, err
		}
	}
	if change != nil {
		err := change.commit(ctx)
		return t, err == nil, err
	}
	return t, true, nil
}

func (s *Stores) gateAt(clock queue.Clock) *bucketowner.Gate {
	owner := *s.Owner
	owner.Clock = clock
	return owner.Gate()
}

func unfinishedTakeover(err error) error {
	return fmt.Errorf("%w; the takeover may be unfinished: run it again", err)
}

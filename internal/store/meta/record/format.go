package record

import (
	"context"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// FormatLevel says which stored formats every program of a deployment can read, and therefore which ones may be written.
// Each kind of record declares its level in the table kinds, and each later field in a formatTag. A FormatGate checks
// them. A feature asks the gate for the level only to work without its record (docs/internals/formats.md#format-levels).
type FormatLevel int

// FormatNumber identifies a stored format.
type FormatNumber = FormatLevel

// The format levels. Each one includes those below it. The numbers are stored.
const (
	// FormatBase allows what needs no other level. It is the level of a store without a Format record.
	FormatBase FormatLevel = 1
	// FormatAdvisory also allows advisory sections.
	FormatAdvisory FormatLevel = 2
	// FormatOwnership also allows the records of ClusterPK.
	FormatOwnership FormatLevel = 3
	// FormatDiagnostics also allows the history that the diagnosis keeps in a subscription's advisory section.
	FormatDiagnostics FormatLevel = 4
	// FormatConsumers also allows the names of consumers, and the stack traces of their failures.
	FormatConsumers FormatLevel = 5
	// FormatRateLimits also allows rate limits, and the checkpoints of outboxes.
	FormatRateLimits FormatLevel = 6
	// FormatFailover also allows loss reports, and the primaries in heads and in readers' tokens.
	FormatFailover FormatLevel = 7
	// FormatPendingAppends also allows the pending appends of cursor groups.
	FormatPendingAppends FormatLevel = 8
	// FormatDistribution allows a cursor to distribute its backlog over leaves.
	FormatDistribution FormatLevel = 9
	// FormatDeletionGate means that every program deletes from a bucket only through the deletion gate.
	FormatDeletionGate FormatLevel = 10

	// FormatLatest is the highest level that this program can read.
	FormatLatest = FormatDeletionGate
)

// The other features of levels 7, 8 and 10.
const (
	// FormatRosters allows the rosters of consumers.
	FormatRosters FormatLevel = 7
	// FormatCursorGroups allows the subscribers of a fan-out to share a cursor.
	FormatCursorGroups FormatLevel = 7
	// FormatSharedNames allows Dedup.Waiting, with which a name stands for several delayed messages.
	FormatSharedNames FormatLevel = 7
	// FormatForwardedDedup allows Dedup.RequestID, which a request with dedup IDs needs to be forwarded to an owner.
	FormatForwardedDedup FormatLevel = 7
	// FormatBacklogLimits allows the backlog limit of a topic.
	FormatBacklogLimits FormatLevel = 7
	// FormatSNSRedrive allows a dead letter to return to its SNS subscriber.
	FormatSNSRedrive FormatLevel = 7
	// FormatSeekChangesTopic means that every program changes the topic's version when it moves a subscription back.
	FormatSeekChangesTopic FormatLevel = 7
	// FormatCheckedAtStart means that every program refuses to start on data with a level that it does not support.
	FormatCheckedAtStart FormatLevel = 7
	// FormatOrderedEntries means that every program can continue an idempotent request whose delayed entries have ascending IDs.
	FormatOrderedEntries FormatLevel = 10

	// FormatActivityIndex allows the activity index, which every writer then maintains.
	FormatActivityIndex FormatLevel = 8

	// FormatKeyHashes allows the key hashes in the refs of small batches.
	FormatKeyHashes FormatLevel = 10
	// FormatResults allows result and completion topics, and the records of lookups and totals.
	FormatResults FormatLevel = 10
)

// RaiseAdvice tells an operator how to reach the level.
func (l FormatLevel) RaiseAdvice() string {
	return fmt.Sprintf("when all servers and functions are upgraded, run: spillway format-level --raise %d", l)
}

// RemainingStep says how to finish the upgrade of shared storage that has this level. It returns "" if nothing is left.
func (l FormatLevel) RemainingStep() string {
	if l >= FormatLatest {
		return ""
	}
	return fmt.Sprintf("the storage has format level %d of %d, so some features are off; %s", l, FormatLatest, FormatLatest.RaiseAdvice())
}

// CheckSupported returns KindInvalid if this program must not serve data that has this level.
func (l FormatLevel) CheckSupported() error {
	if l <= FormatLatest {
		return nil
	}
	return &queue.Error{Op: "open storage", Kind: queue.KindInvalid, Message: fmt.Sprintf(
		"the data has format level %d, and this program supports only levels up to %d: upgrade Spillway", l, FormatLatest)}
}

// Format holds the format level of a store. It is an ordinary record, so that a backup has the level that its other
// records were written under.
type Format struct {
	Level FormatLevel `json:"level"`
}

const formatPK = "format"

// FormatKey returns the key of the only Format record.
func FormatKey() meta.Key { return meta.Key{PK: formatPK, SK: "level"} }

// Key implements meta.Record.
func (f *Format) Key() meta.Key { return FormatKey() }

// Kind implements meta.Record.
func (f *Format) Kind() meta.Kind { return meta.KindFormat }

// ReadFormatLevel returns the format level of a store, with one read. It is for tools, and for the start of a server.
// Services ask their FormatGate.
func ReadFormatLevel(ctx context.Context, s meta.Store) (FormatLevel, error) {
	stored, _, err := meta.Fetch[*Format](ctx, s, FormatKey())
	if queue.Is(err, queue.KindNotFound) {
		return FormatBase, nil
	}
	if err != nil {
		return 0, err
	}
	return stored.Level, nil
}

// RaiseFormatLevel raises the format level of a store. It writes nothing if the store already has that level, and returns
// KindInvalid for a level that is lower, or that this program does not know.
func RaiseFormatLevel(ctx context.Context, s meta.Store, ids *queue.IDs, level FormatLevel) error {
	if level > FormatLatest {
		return queue.Invalid("level", int(FormatLatest), "is %d, but this version supports at most %d", level, FormatLatest)
	}
	_, err := meta.UpdateWith(ctx, s, ids, FormatKey(), func(old *Format) (*Format, []meta.Op, error) {
		current := FormatBase
		if old != nil {
			current = old.Level
		}
		switch {
		case level < current:
			return nil, nil, queue.Invalid("level", nil, "is already %d, and cannot be lowered", current)
		case level == current:
			return old, nil, nil
		}
		return &Format{Level: level}, nil, nil
	})
	return err
}

// InitFormatLevel gives a new store the latest format level. It changes nothing if the store has a level.
func InitFormatLevel(ctx context.Context, s meta.Store, ids *queue.IDs) error {
	err := meta.Commit(ctx, s, meta.Put{Record: &Format{Level: FormatLatest}, If: meta.Absent(), Version: meta.NewVersion(ids)})
	if meta.IsConditionFailed(err, meta.ReasonExists) {
		return nil
	}
	return err
}

// InitFormatLevelIfEmpty calls InitFormatLevel if the store has no records, apart from its claim on a bucket.
func InitFormatLevelIfEmpty(ctx context.Context, s meta.Store, scanner meta.Scanner, ids *queue.IDs) error {
	found, more, err := scanner.Scan(ctx, meta.Key{}, 2)
	if queue.Is(err, queue.KindCorrupt) {
		return nil // the store is not empty, and damage must not keep a server from starting
	}
	if err != nil || more || slices.ContainsFunc(found, func(r meta.Scanned) bool { return r.Key != BucketOwnershipKey() }) {
		return err
	}
	return InitFormatLevel(ctx, s, ids)
}

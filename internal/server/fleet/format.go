package fleet

import (
	"context"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/jobs/cluster"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Format is the format level of storage, and the state of its deletion gate.
type Format struct {
	Level record.FormatLevel
	// Gate is nil if the storage has no bucket.
	Gate *bucketowner.Status
	// SignOfCopy is that of bucketowner.Gate, while the gate is unprotected.
	SignOfCopy string
}

// ReadFormat returns the format of storage. It changes nothing.
//
// Errors are those of Open and of the stores.
func ReadFormat(ctx context.Context, storage Storage) (Format, error) {
	stores, err := Open(ctx, storage, OpenOptions{Mode: ModeRead})
	if err != nil {
		return Format{}, err
	}
	defer stores.Close()
	return stores.readFormat(ctx)
}

func (s *Stores) readFormat(ctx context.Context) (Format, error) {
	level, err := record.ReadFormatLevel(ctx, s.Meta)
	if err != nil || s.Owner == nil {
		return Format{Level: level}, err
	}
	gate, err := s.Owner.Gate().Check(ctx)
	format := Format{Level: level, Gate: &gate}
	if err == nil && gate.State == bucketowner.StateUnprotected {
		format.SignOfCopy, err = s.Owner.Gate().SignOfCopy(ctx)
	}
	return format, err
}

// needsOpenGate reports whether a raise to level is the one from which a bucket must have a chosen store.
func (f Format) needsOpenGate(level record.FormatLevel) bool {
	return f.Gate != nil && f.Level < record.FormatDeletionGate && level >= record.FormatDeletionGate
}

// ChoosesStore reports whether a raise to level makes this store the only one that deletes from its bucket.
func (f Format) ChoosesStore(level record.FormatLevel) bool {
	return f.needsOpenGate(level) && f.Gate.State == bucketowner.StateUnprotected
}

// CheckRaise returns Conflict if a raise to level would have to take the bucket over.
func (f Format) CheckRaise(level record.FormatLevel) error {
	if !f.needsOpenGate(level) || f.Gate.Deletes() {
		return nil
	}
	message := "a raise never takes a bucket over"
	if f.Gate.Chosen != "" {
		message += ", and the chosen store is " + f.Gate.Chosen
	}
	message += ": " + f.Gate.Advice()
	if f.Gate.State == bucketowner.StateWaiting {
		message += "; try again later, or if this is the store that you use, run: " + f.Gate.Command
	}
	return &queue.Error{Op: "raise format level", Kind: queue.KindConflict, Message: message}
}

// RaiseFormatLevel raises the format level of storage that may be in use, and returns the new format. It also makes the store the
// chosen one of its bucket if Format.ChoosesStore says so. If it is interrupted, it can be repeated.
//
// Errors are Conflict while a registered server does not support the level, and those of Open, Format.CheckRaise and
// record.RaiseFormatLevel.
func RaiseFormatLevel(ctx context.Context, storage Storage, level record.FormatLevel) (Format, error) {
	stores, err := Open(ctx, storage, OpenOptions{Mode: ModeRepair})
	if err != nil {
		return Format{}, err
	}
	defer stores.Close()
	if err := cluster.RequireSupport(ctx, stores.Meta, level, time.Now()); err != nil {
		return Format{}, err
	}
	format, err := stores.readFormat(ctx)
	if err != nil {
		return Format{}, err
	}
	// The store is chosen first, so that a copy that loses the race for the bucket keeps its level.
	if format.ChoosesStore(level) {
		if *format.Gate, err = stores.Owner.Gate().Protect(ctx); err != nil {
			return Format{}, err
		}
	}
	if err := format.CheckRaise(level); err != nil {
		return Format{}, err
	}
	// Older programs are locked out before any server may write what they cannot read.
	if err := stores.lockOutOlderPrograms(ctx, level); err != nil {
		return Format{}, err
	}
	format.Level = level
	return format, record.RaiseFormatLevel(ctx, stores.Meta, queue.NewIDs(nil), level)
}

// lockOutOlderPrograms raises the version of a PostgreSQL schema if the level calls for it. Programs from before
// record.FormatCheckedAtStart do not check the level when they start, but they do check that version.
func (s *Stores) lockOutOlderPrograms(ctx context.Context, level record.FormatLevel) error {
	if s.DB == nil || level < record.FormatCheckedAtStart {
		return nil
	}
	return s.DB.RaiseSchemaVersion(ctx)
}

// adoptFormatLevel prepares storage for servers of this version at its stored level, which it never raises. A new or restored
// database gets its level without RaiseFormatLevel, so older programs are locked out here.
func (s *Stores) adoptFormatLevel(ctx context.Context, logger *slog.Logger) error {
	level, err := record.ReadFormatLevel(ctx, s.Meta)
	if queue.Is(err, queue.KindCorrupt) {
		logger.Warn("the format level is damaged; run spillway fsck", "error", err)
		return nil // damage must not keep a server from starting
	}
	if err != nil {
		return err
	}
	if err := level.CheckSupported(); err != nil {
		return err
	}
	flags := ""
	if s.Owner != nil {
		flags = s.Owner.CommandFlags()
	}
	if step := rest.DescribeFormatLevel(level, s.DB != nil, flags).Message; step != "" {
		logger.Warn(step)
	}
	return s.lockOutOlderPrograms(ctx, level)
}

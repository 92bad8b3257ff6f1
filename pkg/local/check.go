package local

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Check verifies the consistency of a data folder that no server is using, and reports findings to sink. It changes
// nothing unless o.Repair is set.
//
// Errors are NotFound if there is no data, Unavailable if a server is using the folder, and Corrupt if a server would
// reject it.
func Check(ctx context.Context, dir string, o fsck.Options, sink fsck.Sink) (sum *fsck.Summary, err error) {
	opened, err := openExisting(dir, !o.Repair)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, opened.close()) }()
	unrepaired, err := reportRecovery(opened.meta.RecoveryReport(), o.Repair, sink)
	if err != nil {
		return nil, err
	}
	if len(opened.meta.RecoveryReport().RepairedKeys) > 0 {
		if err := bucketbackup.ForgetCommit(dir); err != nil {
			return nil, err
		}
	}
	swept, err := record.FindSweptUntil(ctx, opened.meta, queue.MillisOf(time.Now()))
	if err != nil {
		return nil, err
	}
	sys := system.New(system.Deps{Meta: opened.meta, Blob: opened.files, PayloadsSweptUntil: swept})
	if sum, err = sys.Check(ctx, opened.meta, objectPaths(dir), o, sink); err == nil {
		sum.Harm += unrepaired
	}
	return sum, err
}

// discardedEffect explains a boltmeta.Discarded.
const discardedEffect = "after a power failure they were probably never acknowledged, but otherwise acknowledged messages may be lost and their IDs reused"

// reportRecovery reports what opening the store has discarded or repaired, and returns the number of findings that remain.
func reportRecovery(r boltmeta.RecoveryReport, repair bool, sink fsck.Sink) (unrepaired uint64, _ error) {
	var findings []*fsck.Finding
	for _, d := range r.Discarded {
		f := &fsck.Finding{
			Kind: fsck.Corrupt, File: d.File, Text: d.Reason, Effect: "the last commits are unreadable; " + discardedEffect,
			Remedy: "starting a server discards them, and so does --repair", Repaired: repair,
		}
		findings = append(findings, f)
		if repair {
			f.GaveUp = "the last commits; " + discardedEffect
		} else {
			unrepaired++
		}
	}
	for _, key := range r.RepairedKeys {
		findings = append(findings, &fsck.Finding{
			Kind: fsck.Corrupt, Key: key.String(), Text: "the key of a record was damaged", Effect: "the record could not be used",
			Remedy: "--repair recovers the key and loses nothing", Repaired: true,
		})
	}
	for _, f := range findings {
		if err := sink.Found(f); err != nil {
			return 0, err
		}
	}
	return unrepaired, nil
}

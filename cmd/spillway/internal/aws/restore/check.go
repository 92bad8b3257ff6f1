package restore

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxFindings bounds the findings in a result, and so the size of the journal.
const maxFindings = 100

// check runs fsck on the new table, and fails if messages are missing or damaged, unless that is allowed.
//
// Other findings are only reported. A point-in-time backup can hold part of a transaction, so any other second of a busy table
// may have some too, and most can be repaired after the switch.
func (r *run) check(ctx context.Context) error {
	j := r.journal
	r.Progress("checking table " + j.NewTable + " and the bucket")
	j.Findings, j.MoreFindings = nil, 0
	sink := &findingSink{result: &j.Result, progress: r.newProgressLimiter()}
	if _, err := r.newSystem().Check(ctx, r.retryThrottled(r.newStores.Meta), nil, fsck.Options{}, sink); err != nil {
		return fmt.Errorf("check table %s: %w", j.NewTable, err)
	}
	if sink.unreadable == 0 || r.allowMissing {
		return nil
	}
	return &queue.Error{
		Op: "check table", Subject: j.NewTable, Kind: queue.KindCorrupt,
		Message: fmt.Sprintf("%d of its messages are missing or damaged; resume with --allow-missing to restore the rest", sink.unreadable),
	}
}

// findingSink adds the findings that affect messages to a result.
type findingSink struct {
	result     *Result
	progress   *progressLimiter
	unreadable uint64
}

// Found implements fsck.Sink.
func (s *findingSink) Found(f *fsck.Finding) error {
	if f.Harmless { // such as the objects of the lost messages, which nothing refers to
		return nil
	}
	if f.Kind == fsck.Missing || f.Kind == fsck.Corrupt {
		s.unreadable += f.Messages
	}
	if len(s.result.Findings) < maxFindings {
		s.result.Findings = append(s.result.Findings, f)
	} else {
		s.result.MoreFindings++
	}
	return nil
}

// Progress implements fsck.Sink.
func (s *findingSink) Progress(sum *fsck.Summary) error {
	s.progress.report("checked %d records and %d objects", sum.Records, sum.Objects)
	return nil
}

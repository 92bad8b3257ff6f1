package cost

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// compactorEvery is the schedule of the compactor function.
	compactorEvery = 5 * time.Minute
	// compactionTime is long enough for a page to be merged, and for the batches that the merge replaced to be deleted.
	compactionTime = queue.CompactAge + 2*queue.GracePeriod + 6*queue.ClockSlack
	// uploadSweepAge is the age by which both sweeps have checked an upload.
	uploadSweepAge = 27 * time.Hour
	// sweepEvery is how often the compactor function sweeps.
	sweepEvery     = 6 * time.Hour
	fullSweepEvery = compact.FullSweepInterval
	// maxDropDelay bounds how long after its retention a message may still be stored before the run fails.
	maxDropDelay = 3 * 24 * time.Hour
)

// retention returns the retention of the run's topic. It is the workload's, except that an age is never so short that
// messages would expire while a consumer waits for a full claim.
func (v *simulation) retention() topics.Retention {
	if v.Consumed > 0 && v.Keep == 0 {
		return topics.Retention{Consumed: v.Consumed}
	}
	calls := min(v.claimMessages()/v.callMessages()+1, v.commits()*v.commitCalls())
	if v.batchesPerClaim > 0 {
		calls = min(calls, int(v.batchesPerClaim)+1)
	}
	wait := (2*time.Duration(calls)*v.gap() + 3*delayTime).Truncate(time.Second)
	return topics.Retention{Age: max(v.Keep, wait), Consumed: v.Consumed}
}

// compactOnSchedule runs the compactor while the sample is produced, if its schedule has come round and work is due.
func (v *simulation) compactOnSchedule(ctx context.Context) error {
	if v.now.Before(v.nextCompaction) {
		return nil
	}
	v.nextCompaction = v.scheduledAfter(v.now)
	if err := v.visit(ctx); err != nil {
		return err
	}
	due, found, err := v.nextWork(ctx, v.started)
	if err == nil && found && !due.After(v.now) {
		_, err = v.compact.Compact.Run(ctx)
	}
	return err
}

// visit schedules the topic's retention pass, as the leader does. The leader's cost is measured separately.
func (v *simulation) visit(ctx context.Context) error {
	st, err := v.unmetered.Topics.Status(ctx, v.topic.Name)
	if err == nil {
		_, err = v.unmetered.Compact.Visit(ctx, compact.TopicState{Status: &st})
	}
	return err
}

// scheduledAfter returns the time of the compactor's first run after t.
func (v *simulation) scheduledAfter(t time.Time) time.Time {
	every := compactorEvery
	if v.Server {
		every = background.CompactInterval
	}
	return t.Truncate(every).Add(every)
}

// ageMessages follows the sample from its last ack until nothing of it is stored, and records the usage in u.
func (v *simulation) ageMessages(ctx context.Context, u *Usage) error {
	end := v.now
	if err := v.compactAll(ctx); err != nil {
		return fmt.Errorf("compact: %w", err)
	}
	u.Compact = v.compact.used()
	if err := v.measureStorage(u); err != nil {
		return err
	}
	if v.Replays > 0 {
		if err := v.replay(ctx, u); err != nil {
			return err
		}
	}
	f := v.function()
	sweepAge := f.Compact.OrphanDelay() - fullSweepEvery/2 // the average age at which a sweep first checks a batch
	if v.byReference() {
		sweepAge = uploadSweepAge
	}
	retention := v.retention()
	err := errors.Join(
		v.compactUntil(ctx, f, end.Add(sweepAge)), v.sweep(ctx, u),
		v.compactUntil(ctx, f, end.Add(max(retention.Age, retention.Consumed, v.Keep, sweepAge)+maxDropDelay)))
	if err != nil {
		return fmt.Errorf("retention: %w", err)
	}
	if left := v.objects.stored.size(); left > 0 {
		return fmt.Errorf("retention left %d bytes of objects", left)
	}
	u.Retention, u.WrittenObjectBytes = f.used(), v.objects.written.Load()
	u.ObjectByteHours, u.TableByteHours = v.objects.stored.sizeHours(), v.storedRecords.sizeHours()
	u.SweepListings = v.objects.listed.sizeHours() / fullSweepEvery.Hours()
	return nil
}

// compactAll runs the compactor until it has merged what it will, or until retention begins to drop the newest messages.
func (v *simulation) compactAll(ctx context.Context) error {
	end, due := v.now.Add(min(compactionTime, v.lifetime())), v.now.Add(queue.CompactAge+queue.ClockSlack)
	if err := v.visit(ctx); err != nil {
		return err
	}
	// Only some rolls write a work record, so add one per segment to cover the remaining pages.
	for _, seg := range v.topic.Segments {
		if err := v.addWork(ctx, seg.ID, due); err != nil {
			return err
		}
	}
	if !v.topic.Topic.ShortLived() {
		if err := v.compactUntil(ctx, v.compact, v.scheduledAfter(due)); err != nil {
			return err
		}
		for _, seg := range v.topic.Segments {
			if err := v.mergeLastPages(ctx, seg.ID); err != nil {
				return err
			}
		}
	}
	return v.compactUntil(ctx, v.compact, end)
}

func (v *simulation) addWork(ctx context.Context, id queue.SegmentID, due time.Time) error {
	work := &record.Work{Due: queue.MillisOf(due), Segment: id, Topic: v.topic.ID()}
	_, err := v.records.Apply(ctx, meta.Put{Record: work, Version: meta.NewVersion(v.ids)})
	return err
}

// mergeLastPages lets the compactor merge the pages at the end of a segment although they do not fill an object. Under a
// steady load, later messages would fill it.
func (v *simulation) mergeLastPages(ctx context.Context, id queue.SegmentID) error {
	unmerged := 0
	for page, err := range meta.Records[*record.RefPage](ctx, v.memory, record.PagesFrom(id, 0, meta.MaxQueryLimit)) {
		if err != nil {
			return err
		}
		unmerged += len(page.Refs)
		if strings.HasPrefix(page.Refs[0].Object, blob.PrefixSegments) {
			unmerged = 0
		}
	}
	if unmerged == 0 {
		return nil
	}
	if err := v.addWork(ctx, id, v.now); err != nil {
		return err
	}
	deps := v.compact.Compact.Deps
	deps.MaxRefs = unmerged
	_, err := compact.New(deps).Run(ctx)
	return err
}

// compactUntil advances the clock to end, and runs the compactor on its schedule whenever it has work for the sample.
// A retention pass that can drop nothing of the sample does not count: under a steady load, it drops other messages.
func (v *simulation) compactUntil(ctx context.Context, f *function, end time.Time) error {
	for {
		passesFrom := end
		if retained, err := v.hasRefs(ctx); err != nil {
			return err
		} else if retained {
			passesFrom = v.started.Add(v.lifetime())
		}
		due, found, err := v.nextWork(ctx, passesFrom)
		if err != nil {
			return err
		}
		if due.Before(v.now) {
			due = v.now
		}
		v.now = v.scheduledAfter(due)
		if !found || v.now.After(end) {
			v.now = end
			return nil
		}
		if _, err := f.Compact.Run(ctx); err != nil {
			return err
		}
	}
}

// nextWork returns the earliest due time in the compactor's work index. No retention pass is due before passesFrom.
func (v *simulation) nextWork(ctx context.Context, passesFrom time.Time) (next time.Time, found bool, _ error) {
	for item, err := range meta.Items(ctx, v.memory, meta.Range{PK: record.WorkPK(0)}) {
		if err != nil {
			return next, false, err
		}
		digits, _, _ := strings.Cut(item.Record.Key().SK, "/") // see record.WorkSK
		millis, err := strconv.ParseInt(digits, 10, 64)
		if err != nil {
			return next, false, err
		}
		due := time.UnixMilli(millis)
		if _, pass := item.Record.(*record.RetentionWork); pass && due.Before(passesFrom) {
			due = passesFrom
		}
		if !found || due.Before(next) {
			next, found = due, true
		}
	}
	return next, found, nil
}

// hasRefs reports whether a head or a page of the topic still refers to messages.
func (v *simulation) hasRefs(ctx context.Context) (bool, error) {
	for _, seg := range v.topic.Segments {
		head, _, err := meta.Fetch[*record.Head](ctx, v.memory, record.HeadKey(seg.ID))
		if err != nil {
			return false, err
		}
		pages, err := v.memory.Query(ctx, record.PagesFrom(seg.ID, 0, 1))
		if err != nil || len(head.Tail)+len(pages.Items) > 0 {
			return true, err
		}
	}
	return false, nil
}

// measureStorage records in u how many bytes are stored now.
func (v *simulation) measureStorage(u *Usage) error {
	u.ObjectBytes = v.objects.stored.size()
	referenced := make(map[string]bool)
	payloads := make(map[string]int64)
	for _, item := range v.memory.All() {
		size, err := dynamometa.SizeOf(&item)
		if err != nil {
			return err
		}
		switch r := item.Record.(type) {
		case *record.Payload:
			payloads[r.ID] = int64(size)
			continue
		case *record.Head, *record.RefPage, *record.ObjectReference:
		default:
			continue // other records do not grow with the number of messages
		}
		u.TableBytes += int64(size)
		for ref := range record.RefsIn(item.Record) {
			referenced[ref.Object] = true
		}
	}
	for id, size := range payloads {
		if referenced[id] {
			u.TableBytes += size
		} else {
			u.ExpiringBytes += size
		}
	}
	return nil
}

// sweep measures a sweep minus the cost of one in an empty deployment, which the idle bill already includes.
func (v *simulation) sweep(ctx context.Context, u *Usage) error {
	f, idle := v.function(), newSimulation(Workload{Batch: 1, Size: 1, Segments: 1}).function()
	for _, each := range []*function{f, idle} {
		if _, err := each.Compact.Sweep(ctx); err != nil {
			return fmt.Errorf("sweep: %w", err)
		}
	}
	u.Sweep = f.used()
	u.Sweep.Meter = u.Sweep.Meter.Sub(idle.used().Meter)
	return nil
}

package restore

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// undeleteWorkers keeps a restore well below S3's 3,500 writes a second.
const undeleteWorkers = 32

// needs is what a table needs from its bucket. It has no upload that was not submitted by the restored time: if that is deleted,
// its client has since submitted it or given it up.
type needs struct {
	objects map[string]struct{}
	// exporting has the topics with Parquet files, which no record lists.
	exporting map[queue.TopicID]bool
}

func (n *needs) add(rec meta.Record) {
	for ref := range record.RefsIn(rec) {
		if !ref.Inline {
			n.objects[ref.Object] = struct{}{}
		}
	}
	switch rec := rec.(type) {
	case *record.Garbage:
		if move := rec.PageMove(); move != nil { // the object lists what the compactor must release
			n.objects[move.Object] = struct{}{}
		}
	case *record.FilesCheckpoint:
		n.exporting[rec.Topic] = true
	case *record.Topic:
		if rec.Config.Files != "" { // its first export may have come after the restored time
			n.exporting[rec.ID] = true
		}
	}
}

// undelete brings back the deleted objects that the new table needs. It skips those that are gone for good, which fsck reports.
func (r *run) undelete(ctx context.Context) error {
	if r.needs == nil {
		r.Progress("finding the objects that table " + r.journal.NewTable + " needs")
		found := &needs{objects: map[string]struct{}{}, exporting: map[queue.TopicID]bool{}}
		if err := r.scanRecords(ctx, r.newStores.Meta, r.journal.NewTable, found.add); err != nil {
			return err
		}
		r.needs = found
	}
	missing := maps.Clone(r.needs.objects)
	for info, err := range blob.Objects(ctx, r.newStores.Blob, blob.PrefixBatches, blob.PrefixSegments, blob.PrefixUploads) {
		if err != nil {
			return err
		}
		delete(missing, info.Key)
	}
	files, err := r.findDeletedFiles(ctx)
	if err != nil {
		return err
	}
	return r.undeleteAll(ctx, append(slices.Sorted(maps.Keys(missing)), files...))
}

func (r *run) undeleteAll(ctx context.Context, keys []string) error {
	if len(keys) == 0 {
		return nil
	}
	r.Progress(fmt.Sprintf("undeleting objects: %d", len(keys)))
	versions, progress := s3blob.NewVersions(r.newStores.Blob), r.newProgressLimiter()
	var undeleted atomic.Int64
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(undeleteWorkers)
	for _, key := range keys {
		if groupCtx.Err() != nil {
			break
		}
		group.Go(func() error {
			changed, err := versions.Undelete(groupCtx, key)
			if changed {
				progress.report("undeleted %d of %d objects", undeleted.Add(1), len(keys))
			}
			if queue.Is(err, queue.KindNotFound) {
				return nil
			}
			return err
		})
	}
	err := group.Wait()
	r.journal.Undeleted += int(undeleted.Load())
	if err != nil {
		return err
	}
	return context.Cause(ctx)
}

// findDeletedFiles returns the Parquet files that were deleted since the restored time, and that the new table counts as written.
// Until the switch, it also records the files that only the old table has written.
func (r *run) findDeletedFiles(ctx context.Context) (deleted []string, _ error) {
	j := r.journal
	var stale []string
	for _, topic := range slices.Sorted(maps.Keys(r.needs.exporting)) {
		prefix := blob.PrefixFiles + string(topic) + "/"
		pages := s3.NewListObjectVersionsPaginator(r.s3, &s3.ListObjectVersionsInput{Bucket: &j.Bucket, Prefix: &prefix})
		for pages.HasMorePages() {
			page, err := pages.NextPage(ctx)
			if err != nil {
				return nil, awsError("list the Parquet files of bucket", j.Bucket, err)
			}
			var gone, present []string
			for _, marker := range page.DeleteMarkers {
				if aws.ToBool(marker.IsLatest) && !aws.ToTime(marker.LastModified).Before(j.Time) {
					gone = append(gone, aws.ToString(marker.Key))
				}
			}
			for i := range page.Versions {
				if v := &page.Versions[i]; aws.ToBool(v.IsLatest) && !aws.ToTime(v.LastModified).Before(j.Time) && !r.switched() {
					present = append(present, aws.ToString(v.Key))
				}
			}
			if deleted, err = r.appendFiles(ctx, deleted, gone, true); err != nil {
				return nil, err
			}
			if stale, err = r.appendFiles(ctx, stale, present, false); err != nil {
				return nil, err
			}
		}
	}
	if !r.switched() {
		j.StaleFiles = stale
	}
	return deleted, nil
}

// appendFiles appends the keys of the files that the new table has exported, or of those that it has not.
func (r *run) appendFiles(ctx context.Context, list, keys []string, wantExported bool) ([]string, error) {
	for _, key := range keys {
		exported, err := compact.Exported(ctx, r.newStores.Meta, key)
		if err != nil && !queue.Is(err, queue.KindCorrupt) { // fsck reports a damaged record
			return nil, err
		}
		if exported == wantExported {
			list = append(list, key)
		}
	}
	return list, nil
}

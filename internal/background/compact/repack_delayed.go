package compact

import (
	"bytes"
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// repackDelayed copies the messages of each delayed entry that does not have its object to itself. done is false if there
// was such an entry, because it may have been too recent, or have changed during the copy. It stops at an error of checkTime.
func (s *Service) repackDelayed(ctx context.Context, topic *record.Topic, checkTime func() error) (done bool, _ error) {
	if !topic.EverDelayed() || topic.State == record.TopicDeleting {
		return true, nil
	}
	done = true
	old := s.Clock.Millis().Add(-s.Age)
	for shard := range max(topic.DelayShards, 1) {
		entries := meta.Range{PK: record.DelayedPK(topic.ID, shard), To: record.DelayedEnd, Limit: listLimit, IncludeDamaged: true}
		for more := true; more; {
			page, err := s.Meta.Query(ctx, entries)
			if err != nil {
				return false, err
			}
			var copies errgroup.Group // concurrent writes share a commit of the store
			copies.SetLimit(concurrency(len(page.Items), maxConcurrency))
			for _, item := range page.Items {
				entries.From = meta.After(item.Record.Key().SK)
				d, ok := item.Record.(*record.Delayed)
				if !ok || topic.Purged(d) || !sharesObject(d) || !s.canCopy(&d.Ref) || s.PaidCalls && d.Ref.Inline {
					continue
				}
				done = false
				if d.Ref.Created <= old {
					copies.Go(func() error { return s.repackEntry(ctx, d, item.Version) })
				}
			}
			if err := copies.Wait(); err != nil {
				return false, err
			}
			more = page.More
			if err := checkTime(); more && err != nil {
				return false, err
			}
		}
	}
	return done, nil
}

func sharesObject(d *record.Delayed) bool {
	waiting := len(d.Slots) - len(d.Removed)
	return waiting > 0 && waiting < int(d.Ref.Total)
}

// repackEntry gives an entry an object of its own. Messages that have left the entry stay as empty records, because an ID
// contains the message's position in the entry.
func (s *Service) repackEntry(ctx context.Context, d *record.Delayed, version meta.Version) error {
	ctx, cancel := context.WithTimeout(ctx, record.MoveTimeout) // the orphan sweep relies on a timely commit
	defer cancel()
	data, err := s.readBatch(ctx, &d.Ref, &cachedBatch{})
	if data != nil && err == nil && len(d.Removed) > 0 {
		keep := make([]bool, d.Ref.Count)
		for i := range keep {
			_, removed := slices.BinarySearch(d.Removed, uint32(i))
			keep[i] = !removed
		}
		_, data = s.eraseMessages(ctx, &d.Ref, data, keep) // the entry keeps its times, because nobody reads the empty records
	}
	if data == nil || err != nil {
		return err
	}
	next := *d
	next.Ref.Total, next.Ref.Reference = uint32(record.CountOf(d.Waiting())), record.RefID{}
	if data, err = s.Log.Extract(nil, data, 0, &next.Ref); err != nil {
		return err
	}
	adopt, err := s.storeCopy(ctx, &next.Ref, data, meta.Check{Key: d.Key(), If: meta.At(version), Kind: meta.KindDelayed})
	if err != nil {
		return ignoreConditionFailed(err)
	}
	ops := []meta.Op{meta.Put{Record: &next, If: meta.At(version), Version: meta.NewVersion(s.IDs)}, adopt}
	for runs := range slices.Chunk(record.RunsIn(d), maxRuns) {
		ops = append(ops, record.PutGarbage(s.Clock.Millis(), s.IDs, runs...))
	}
	return ignoreConditionFailed(meta.Commit(ctx, s.Meta, ops...)) // the entry was promoted or edited
}

// storeCopy points a ref to a new object or payload record with the given data. It returns the op that must commit together
// with the ref. Without that commit, the object is deleted after the grace period. unchanged must fail after the commit.
func (s *Service) storeCopy(ctx context.Context, r *record.Ref, data []byte, unchanged meta.Check) (meta.Op, error) {
	if err := s.checkRoom("copy delayed messages", int64(len(data))); err != nil {
		return nil, err
	}
	now := s.Clock.Millis()
	id := record.PayloadID(now, s.IDs.ID())
	if len(data) <= queue.InlinePayloadBytes {
		r.Object, r.Inline = id, true
		return meta.Put{Record: &record.Payload{ID: id, Data: data}, If: meta.Absent(), Version: meta.NewVersion(s.IDs)}, nil
	}
	r.Object, r.Inline = blob.PrefixBatches+id, false
	return s.putPending(ctx, record.Run{Object: r.Object, Count: r.Total, Total: r.Total}, data, unchanged)
}

// putPending stores an object, all of whose messages are in run. Its result and unchanged are as for storeCopy.
func (s *Service) putPending(ctx context.Context, run record.Run, data []byte, unchanged meta.Check) (meta.Op, error) {
	intent := &record.Garbage{Due: s.Clock.Millis().Add(queue.GracePeriod), ID: s.IDs.ID(), Pending: true, Runs: []record.Run{run}}
	// A late duplicate of this put must not restore the intent record after the commit, which would delete a live object.
	put := meta.Put{Record: intent, If: meta.Absent(), Version: meta.NewVersion(s.IDs)}
	if _, err := s.Meta.Transact(ctx, []meta.Op{put, unchanged}); err != nil {
		return nil, err
	}
	expected := blob.Expected{Size: int64(len(data)), CRC32C: blob.CRC32C(data), HasCRC32C: true}
	_, err := s.Blob.Put(ctx, run.Object, bytes.NewReader(data), expected)
	return meta.Delete{Key: intent.Key(), If: meta.At(put.Version), Kind: meta.KindGarbage}, err
}

package compact

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// object identifies an object or, if inline is set, a payload record.
type object struct {
	key    string
	inline bool
}

func (o object) compare(p object) int {
	if o.inline != p.inline {
		if o.inline {
			return -1
		}
		return 1
	}
	return strings.Compare(o.key, p.key)
}

func (o object) isUpload() bool { return !o.inline && strings.HasPrefix(o.key, blob.PrefixUploads) }

// garbageItem is a garbage record with the version that it had when it was read.
type garbageItem struct {
	*record.Garbage
	version meta.Version
}

// collectGarbage releases the runs of garbage records other than intent records, and deletes the objects that have no owner
// left. It is idempotent: the records are deleted last, so after a crash the next run processes them again.
func (s *Service) collectGarbage(ctx context.Context, garbage []garbageItem) (deleted int, err error) {
	if garbage, err = s.postponeAgain(ctx, garbage); err != nil {
		return 0, err
	}
	var lists [][]record.Run
	var recheck []record.Run
	var deletes []meta.Op
	for _, g := range garbage {
		if g.Pending {
			// After this write, the transaction that would make the object reachable fails its condition.
			next := *g.Garbage
			next.Pending = false
			_, err := s.Meta.Apply(ctx, meta.Put{Record: &next, If: meta.At(g.version), Version: meta.NewVersion(s.IDs)})
			if _, failed := meta.AsConditionFailed(err); failed {
				continue // the object is in use, or another compactor is collecting it
			} else if err != nil {
				return 0, err
			}
		}
		if g.Recheck {
			recheck = append(recheck, g.Runs...)
		} else {
			lists = append(lists, g.Runs)
		}
		deletes = append(deletes, deleteOp(g.Garbage))
	}
	objects, _ := byObject(recheck)
	if err := s.clearReleases(ctx, objects); err != nil {
		return 0, err
	}
	if deleted, err = s.releaseAll(ctx, lists...); err != nil {
		return 0, err
	}
	return deleted, s.writeAll(ctx, deletes)
}

// collectIntent is collectGarbage for an intent record.
func (s *Service) collectIntent(ctx context.Context, g *record.Garbage) (deleted int, _ error) {
	runs, err := s.processIntent(ctx, g, g.PageMove())
	if err != nil || runs == nil {
		return 0, err
	}
	if deleted, err = s.collectEarlierIntents(ctx, g, runs); err != nil {
		return deleted, err
	}
	for _, step := range listLast(runs, g.PageMove().Object) {
		n, err := s.releaseAll(ctx, step)
		if err != nil {
			return deleted, err
		}
		deleted += n
	}
	return deleted, s.deleteRecord(ctx, g)
}

// listLast returns the steps in which the runs of an intent record are released. The release records of a shared object are
// deleted after that object, and only the list leads to them. So an object that holds only the list then gets a step of its own.
func listLast(runs []record.Run, list string) [][]record.Run {
	last := len(runs) - 1
	isShared := func(r record.Run) bool { return !coversObject([]record.Run{r}) }
	if last > 0 && runs[last].Object == list && slices.ContainsFunc(runs, isShared) {
		return [][]record.Run{runs[:last], runs[last:]}
	}
	return [][]record.Run{runs}
}

// collectEarlierIntents processes the remaining intent records of the merged objects that intent is about to release.
// Each of those objects holds the list of runs for its own record, and the runs would leak if it were deleted first.
//
// The work index does not ensure that order: two rewrites may begin in the same millisecond, or the clock of the second
// may be behind. The first rewrite dropped its runs before the second did, so its grace period is over too.
func (s *Service) collectEarlierIntents(ctx context.Context, intent *record.Garbage, runs []record.Run) (deleted int, _ error) {
	merged := make(map[string]bool)
	for _, r := range runs {
		if strings.HasPrefix(r.Object, blob.PrefixSegments) {
			merged[r.Object] = true
		}
	}
	delete(merged, intent.PageMove().Object) // an object that holds only a list is released with that list
	if len(merged) == 0 {
		return 0, nil
	}
	until := intent.Due.Add(s.intentLead())
	work := meta.Range{PK: record.WorkPK(0), To: record.WorkSK(until+1, ""), Limit: listLimit, IncludeDamaged: true}
	for item, err := range meta.Items(ctx, s.Meta, work) {
		if err != nil {
			return deleted, err
		}
		earlier, ok := item.Record.(*record.Garbage)
		if !ok || earlier.PageMove() == nil || !merged[earlier.PageMove().Object] {
			continue
		}
		n, err := s.collectIntent(ctx, earlier)
		deleted += n
		if err != nil {
			return deleted, err
		}
	}
	return deleted, nil
}

func byObject(all []record.Run) (order []object, runs map[object][]record.Run) {
	runs = make(map[object][]record.Run)
	for _, r := range all {
		o := object{r.Object, r.Inline}
		if runs[o] == nil {
			order = append(order, o)
		}
		runs[o] = append(runs[o], r)
	}
	return order, runs
}

// releaseAll releases the runs of some garbage records, and deletes the objects that become free. Each step covers all objects.
func (s *Service) releaseAll(ctx context.Context, lists ...[]record.Run) (deleted int, _ error) {
	covered := coveredObjects(lists)
	all := slices.Concat(lists...)
	order, runs := byObject(s.needRelease(all))
	// A stale read is enough: references were created while the runs had owners, at least a grace period ago.
	before, err := s.readUsages(ctx, order, true)
	if err != nil {
		return 0, err
	}
	var free, needTombstone, shared []object
	for _, o := range order {
		switch {
		case !covered[o] || len(before[o].references) > 0:
			shared = append(shared, o)
		case len(runs[o]) == 1: // the common case: one owner, and no records except of former references
			free = append(free, o)
		default: // a tombstone prevents a later release of only some of the runs
			needTombstone = append(needTombstone, o)
		}
	}
	unowned, err := s.releaseShared(ctx, shared, runs, before)
	if err != nil {
		return 0, err
	}
	if unowned, err = s.putTombstones(ctx, append(needTombstone, unowned...)); err != nil {
		return 0, err
	}
	free = append(free, unowned...)
	recorded := slices.DeleteFunc(slices.Clone(free), func(o object) bool {
		return covered[o] && len(before[o].references)+len(before[o].releases) == 0
	})
	if err := s.deleteObjects(ctx, free, recorded); err != nil {
		return 0, err
	}
	for _, r := range all {
		s.Totals.Released.Add(uint64(r.Count))
	}
	return len(free), nil
}

// coveredObjects returns the objects that one of the lists releases entirely. The lists must not be added up: a repeated
// recovery of a rewrite puts the same run into several.
func coveredObjects(lists [][]record.Run) map[object]bool {
	covered := make(map[object]bool)
	for _, list := range lists {
		order, runs := byObject(list)
		for _, o := range order {
			covered[o] = covered[o] || coversObject(runs[o])
		}
	}
	return covered
}

// expiryBreakEven is how long storing a payload record costs less than deleting it. In DynamoDB, deleting 1 KB costs a
// write unit, at $0.625 per million. Storage and backup cost $0.45 per GB and month, which adds up to the same after 44
// days. The margin allows for records that stay a few days after they expire.
const expiryBreakEven = 40 * 24 * time.Hour

// needRelease returns the runs that need to be released. It omits payload records that the store will soon delete by
// itself, unless the run belongs to an object reference.
func (s *Service) needRelease(runs []record.Run) []record.Run {
	from := s.Clock.Millis()
	if s.PaidCalls {
		from = from.Add(expiryBreakEven)
	}
	return slices.DeleteFunc(slices.Clone(runs), func(r record.Run) bool {
		if !r.Inline || r.Reference != "" {
			return false
		}
		if s.Payloads.Disabled {
			return s.Payloads.Swept(r.Object)
		}
		at := record.PayloadExpires(r.Object)
		return at != 0 && at <= from
	})
}

// usage holds the bookkeeping records of an object. Most objects have none.
type usage struct {
	deleted    bool // it has a tombstone
	references map[string]*record.ObjectReference
	releases   []*record.ObjectRelease
}

// readUsages reads the records of each object. stale is as in meta.Range.
func (s *Service) readUsages(ctx context.Context, objects []object, stale bool) (map[object]*usage, error) {
	usages, byPK := make(map[object]*usage, len(objects)), make(map[string]*usage, len(objects))
	pks := make([]string, len(objects))
	for i, o := range objects {
		pks[i] = record.ObjectPK(o.key, o.inline)
		usages[o] = &usage{references: make(map[string]*record.ObjectReference)}
		byPK[pks[i]] = usages[o]
	}
	items, err := s.readPartitions(ctx, pks, stale)
	if err != nil {
		return nil, err
	}
	for _, item := range items {
		u := byPK[item.Record.Key().PK]
		switch r := item.Record.(type) {
		case *record.Tombstone:
			u.deleted = true
		case *record.ObjectReference:
			u.references[r.ID] = r
		case *record.ObjectRelease:
			u.releases = append(u.releases, r)
		}
	}
	return usages, nil
}

// released returns how many messages were released under a reference, or under "" for the object's original refs, and
// how many there are in total.
func (u *usage) released(reference string) (n, total uint32) {
	for _, r := range u.releases {
		if r.Run.Reference == reference {
			n += r.Run.Count
			total = max(total, r.Run.Total)
		}
	}
	return n, total
}

// releaseShared records that runs of the objects were released, and returns those that now have neither owners nor references.
//
// It writes before it reads. So if several compactors release the last runs at once, the one that reads last sees all
// releases.
func (s *Service) releaseShared(
	ctx context.Context, objects []object, runs map[object][]record.Run, before map[object]*usage,
) (unowned []object, _ error) {
	var releases, endedReferences []meta.Op
	seen := make(map[meta.Key]bool)
	for _, o := range objects {
		for _, r := range runs[o] {
			if op := s.releaseOp(before[o], r); op != nil && !seen[op.Target()] {
				releases, seen[op.Target()] = append(releases, op), true
			}
		}
	}
	if err := s.writeAll(ctx, releases); err != nil {
		return nil, err
	}
	after, err := s.readUsages(ctx, objects, false)
	if err != nil {
		return nil, err
	}
	for _, o := range objects {
		u := after[o]
		for _, id := range slices.Sorted(maps.Keys(u.references)) {
			if n, _ := u.released(id); n >= u.references[id].Total {
				endedReferences = append(endedReferences, deleteOp(u.references[id]))
				delete(u.references, id)
			}
		}
		if n, total := u.released(""); len(u.references) == 0 && (u.deleted || o.isUpload() || total > 0 && n >= total) {
			unowned = append(unowned, o)
		}
	}
	return unowned, s.writeAll(ctx, endedReferences)
}

// coversObject reports whether runs cover all messages of their object.
func coversObject(runs []record.Run) bool {
	n := uint32(0)
	for i := range runs {
		if runs[i].Reference != "" || runs[i].Total == 0 {
			return false
		}
		n += runs[i].Count
	}
	return n == runs[0].Total
}

// releaseOp returns the write that releases a run, or nil if it needs none.
func (s *Service) releaseOp(u *usage, r record.Run) meta.Op {
	ref := u.references[r.Reference]
	switch {
	case r.Total == 0 || r.Reference == "" && u.deleted || r.Reference != "" && ref == nil:
		return nil // the owners are unknown, or an earlier run has released it
	case ref != nil && r.Count >= ref.Total:
		return deleteOp(ref)
	}
	return meta.Put{Record: &record.ObjectRelease{Run: r}, Version: meta.NewVersion(s.IDs)}
}

func (s *Service) deleteRecord(ctx context.Context, r meta.Record) error {
	_, err := s.Meta.Apply(ctx, deleteOp(r))
	return err
}

// putTombstones puts the tombstones of objects that have no references, and returns those that still have none.
// Submitting an upload adds a reference in a transaction that fails once the tombstone exists. A reference that was
// added just before keeps the upload until it is released.
func (s *Service) putTombstones(ctx context.Context, objects []object) ([]object, error) {
	puts := make([]meta.Op, len(objects))
	for i, o := range objects {
		puts[i] = meta.Put{
			Record:  &record.Tombstone{Object: o.key, Inline: o.inline, Expires: s.Clock.Millis().Add(tombstoneTTL)},
			Version: meta.NewVersion(s.IDs),
		}
	}
	if err := s.writeAll(ctx, puts); err != nil {
		return nil, err
	}
	return s.unreferenced(ctx, objects)
}

// unreferenced returns those of the objects that have no references.
func (s *Service) unreferenced(ctx context.Context, objects []object) ([]object, error) {
	usages, err := s.readUsages(ctx, objects, false)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(objects), func(o object) bool { return len(usages[o].references) > 0 }), nil
}

// deleteObjects deletes objects and payload records, and then the release records of those in recorded.
func (s *Service) deleteObjects(ctx context.Context, objects, recorded []object) error {
	var keys []string
	var payloads []meta.Op
	for _, o := range objects {
		if o.inline {
			payloads = append(payloads, deleteOp(&record.Payload{ID: o.key}))
		} else {
			keys = append(keys, o.key)
		}
	}
	if err := s.writeAll(ctx, payloads); err != nil {
		return err
	}
	if err := s.deleteBodies(ctx, keys); err != nil {
		return err
	}
	return s.clearReleases(ctx, recorded)
}

// deleteKeys deletes objects once the records that made them garbage are durable. A failover could otherwise bring back
// refs to objects that a bucket no longer has.
func (s *Service) deleteKeys(ctx context.Context, barrier meta.Barrier, keys []string) error {
	if len(keys) == 0 {
		return nil
	}
	if err := barrier.Wait(ctx); err != nil {
		return err
	}
	return s.Blob.Delete(ctx, keys...)
}

// clearReleases deletes the release records of deleted objects. Another compactor's write may still be in flight, so
// objects that had release records are checked again a grace period later, until they have none.
func (s *Service) clearReleases(ctx context.Context, objects []object) error {
	usages, err := s.readUsages(ctx, objects, false)
	if err != nil {
		return err
	}
	var releases []meta.Op
	var again []record.Run
	for _, o := range objects {
		u := usages[o]
		for _, r := range u.releases {
			releases = append(releases, deleteOp(r))
		}
		if len(u.releases) > 0 {
			again = append(again, record.Run{Object: o.key, Inline: o.inline})
		}
	}
	// Schedule the recheck first. Otherwise a crash after the deletions would leave nothing to trigger it.
	for runs := range slices.Chunk(again, maxRuns) {
		if _, err := s.Meta.Apply(ctx, record.PutRecheck(s.Clock.Millis(), s.IDs, runs...)); err != nil {
			return err
		}
	}
	return s.writeAll(ctx, releases)
}

// maxDeletes bounds the records that one transaction deletes. It leaves space for a garbage record and a lease.
const maxDeletes = meta.MaxTransactOps - 2

// commitFunc commits a transaction.
type commitFunc func(ctx context.Context, ops []meta.Op) error

// deleteBatch deletes records in as few transactions as possible. Each transaction also puts a garbage record for the
// runs that the deleted refs owned.
type deleteBatch struct {
	*Service
	commit commitFunc
	// found is set once something was deleted, or was found and cannot be deleted yet.
	found bool
	// ops are the deletions of the next transaction, and runs are the runs that the deleted refs own.
	ops  []meta.Op
	runs []record.Run
}

// transact is the commitFunc for deletions that need no lease. It ignores a failed condition, because the next pass
// finds the records again.
func (s *Service) transact(ctx context.Context, ops []meta.Op) error {
	_, err := s.Meta.Transact(ctx, ops)
	return ignoreConditionFailed(err)
}

// add adds a deletion, and the runs that the record's refs own, to the next transaction.
func (d *deleteBatch) add(ctx context.Context, op meta.Op, runs ...record.Run) error {
	if len(d.ops) == maxDeletes || len(d.ops) > 0 && len(d.runs)+len(runs) > maxRuns {
		if err := d.flush(ctx); err != nil {
			return err
		}
	}
	d.ops, d.runs = append(d.ops, op), append(d.runs, runs...)
	return nil
}

// deletePage deletes a page. Pages can be large, so fewer of them fit in a transaction than other records.
func (d *deleteBatch) deletePage(ctx context.Context, item *meta.Item) error {
	p, ok := item.Record.(*record.RefPage)
	if !ok {
		return nil
	}
	if len(d.ops) == maxPages {
		if err := d.flush(ctx); err != nil {
			return err
		}
	}
	return d.add(ctx, meta.Delete{Key: p.Key(), If: meta.At(item.Version), Kind: meta.KindPage}, record.RunsIn(p)...)
}

// deletePartition deletes all records of a partition. They must not own any object.
func (d *deleteBatch) deletePartition(ctx context.Context, pk string) error {
	for item, err := range meta.Items(ctx, d.Meta, meta.Range{PK: pk}) {
		if err == nil && item.Record.Kind() != meta.KindArchive { // Keep the archive record, which stops older compactors from removing the rest.
			err = d.add(ctx, meta.Delete{Key: item.Record.Key(), Kind: item.Record.Kind()})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteCursor deletes all records of a cursor. Its shards go before any record that refers to them, so that the pass after a crash
// finds the rest.
func (d *deleteBatch) deleteCursor(ctx context.Context, sub queue.SubscriptionID, seg queue.SegmentID) error {
	shards := record.ShardPKs(sub, seg)
	for item, err := range meta.Items(ctx, d.Meta, meta.Range{PK: record.CursorPK(sub, seg)}) {
		if err != nil {
			return err
		}
		if refersToShards(item.Record) {
			for _, pk := range shards {
				if err := d.deletePartition(ctx, pk); err != nil {
					return err
				}
			}
			shards = nil
		}
		if err := d.add(ctx, meta.Delete{Key: item.Record.Key(), Kind: item.Record.Kind()}); err != nil {
			return err
		}
	}
	return nil
}

func refersToShards(r meta.Record) bool {
	switch r := r.(type) {
	case *record.Cursor:
		return r.Leaf == "" && r.Leaves.Sharded()
	case *record.LeafDue: // outlives the first record if a distribution was concurrent with the previous pass
		return r.Shard() != ""
	}
	return false
}

// flush commits the pending deletions together with a garbage record for their runs.
func (d *deleteBatch) flush(ctx context.Context) error {
	ops, runs := d.ops, d.runs
	d.ops, d.runs = nil, nil
	if len(ops) == 0 {
		return nil
	}
	d.found = true
	runs = d.needRelease(runs)
	if len(runs) > 0 {
		ops = append(ops, record.PutGarbage(d.Clock.Millis(), d.IDs, runs...))
	}
	return d.commit(ctx, ops)
}

// runsOf is like record.RunsIn for some of the refs of a record.
func runsOf(refs []record.Ref) []record.Run {
	runs := make([]record.Run, 0, len(refs))
	for i := range refs {
		if !refs[i].Dropped() {
			runs = append(runs, refs[i].Owned())
		}
	}
	return runs
}

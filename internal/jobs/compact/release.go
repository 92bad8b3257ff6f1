package compact

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// object is an object or, if inline, a payload record.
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

func (o object) upload() bool { return !o.inline && strings.HasPrefix(o.key, blob.PrefixUploads) }

// collect releases what the refs of a garbage record owned and deletes the objects that nobody owns any more. It is
// idempotent: if a run ends half-way the record stays, and the next run processes all of it again.
func (s *Service) collect(ctx context.Context, g *record.Garbage, version meta.Version) (deleted int, err error) {
	runs := g.Runs
	switch c := g.PageMove(); {
	case c != nil:
		if runs, err = s.changed(ctx, g, c); err != nil || runs == nil {
			return 0, err
		}
	case g.Pending:
		// From here on the transaction that would make the object reachable is refused.
		next := *g
		next.Pending = false
		put := meta.Put{Record: &next, If: meta.At(version), Version: meta.NewVersion(s.IDs)}
		if _, err := s.Meta.Apply(ctx, put); err != nil {
			return 0, ignoreRefusal(err) // the object was used, or another compactor is at it
		}
	case g.Recheck:
		objects, _ := byObject(g.Runs)
		if err := s.clearReleases(ctx, objects); err != nil {
			return 0, err
		}
		return 0, s.forget(ctx, g)
	}
	if deleted, err = s.releaseAll(ctx, runs); err != nil {
		return 0, err
	}
	return deleted, s.forget(ctx, g)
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

// releaseAll releases runs and deletes the objects that are free then.
func (s *Service) releaseAll(ctx context.Context, all []record.Run) (deleted int, err error) {
	order, runs := byObject(s.owed(all))
	var mu sync.Mutex // guards unowned and recorded
	var unowned, recorded []object
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(side(len(order)))
	for _, o := range order {
		g.Go(func() error {
			free, records, err := s.release(gctx, o, runs[o])
			mu.Lock()
			defer mu.Unlock()
			if free {
				unowned = append(unowned, o)
			}
			if records {
				recorded = append(recorded, o)
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return 0, err
	}
	return len(unowned), s.delete(ctx, unowned, recorded)
}

// leaveFor is for how long a payload record costs less to store than to delete. In DynamoDB the deletion of a KB costs a
// write unit, $0.625 a million. Its storage and backup cost $0.45 per GB and month, which is as much after 44 days. Records
// may stay some days after they have expired.
const leaveFor = 40 * 24 * time.Hour

// owed are those of some runs that are to be released. The others are of payload records that the store soon removes by
// itself, which nobody but their own call refers to.
func (s *Service) owed(runs []record.Run) []record.Run {
	from := s.Clock.Millis()
	if s.PaidRequests {
		from = from.Add(leaveFor)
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

// ignoreRefusal drops a refusal: another process is at the same work.
func ignoreRefusal(err error) error {
	if _, refused := meta.AsConditionFailed(err); refused {
		return nil
	}
	return err
}

// usage is what is recorded of an object. Most objects have no such records.
type usage struct {
	deleted    bool // it has a tombstone
	references map[string]*record.ObjectReference
	releases   []*record.ObjectRelease
}

func (s *Service) usage(ctx context.Context, o object) (*usage, error) {
	return s.usageIn(ctx, meta.Range{PK: record.ObjectPK(o.key, o.inline)})
}

func (s *Service) usageIn(ctx context.Context, records meta.Range) (*usage, error) {
	u := &usage{references: make(map[string]*record.ObjectReference)}
	for item, err := range meta.Items(ctx, s.Meta, records) {
		if err != nil {
			return nil, err
		}
		switch r := item.Record.(type) {
		case *record.Tombstone:
			u.deleted = true
		case *record.ObjectReference:
			u.references[r.ID] = r
		case *record.ObjectRelease:
			u.releases = append(u.releases, r)
		}
	}
	return u, nil
}

// released is how many records were released under a reference, or of the object itself (""), and of how many.
func (u *usage) released(reference string) (n, total uint32) {
	for _, r := range u.releases {
		if r.Run.Reference == reference {
			n += r.Run.Count
			total = max(total, r.Run.Total)
		}
	}
	return n, total
}

// release records that runs were released, and reports whether the object is free now: without owners and references.
// records says that there are releases to delete with it. Each step writes before it reads: of any number that release
// the last runs at once, the one that reads last sees all of them.
func (s *Service) release(ctx context.Context, o object, runs []record.Run) (free, records bool, err error) {
	// References were made while the runs had owners, a grace period ago: a stale answer has them.
	u, err := s.usageIn(ctx, meta.Range{PK: record.ObjectPK(o.key, o.inline), Stale: true})
	if err != nil {
		return false, false, err
	}
	if whole(runs) && len(u.references) == 0 {
		if records = len(u.releases) > 0; len(runs) == 1 {
			return true, records, nil // most objects: one owner and no records, unless of former references
		}
		free, err = s.putTombstone(ctx, o) // so that none of the runs is released again by itself
		return free, records, err
	}
	for _, r := range runs {
		if err := s.releaseRun(ctx, u, r); err != nil {
			return false, false, err
		}
	}
	if u, err = s.usage(ctx, o); err != nil {
		return false, false, err
	}
	for _, id := range slices.Sorted(maps.Keys(u.references)) {
		ref := u.references[id]
		if n, _ := u.released(id); n >= ref.Total {
			if err := s.forget(ctx, ref); err != nil {
				return false, false, err
			}
			delete(u.references, id)
		}
	}
	n, total := u.released("")
	if len(u.references) > 0 || !u.deleted && !o.upload() && (total == 0 || n < total) {
		return false, false, nil
	}
	free, err = s.putTombstone(ctx, o)
	return free, free, err
}

// whole reports whether runs are all that an object has.
func whole(runs []record.Run) bool {
	n := uint32(0)
	for i := range runs {
		if runs[i].Reference != "" || runs[i].Total == 0 {
			return false
		}
		n += runs[i].Count
	}
	return n == runs[0].Total
}

func (s *Service) releaseRun(ctx context.Context, u *usage, r record.Run) error {
	ref := u.references[r.Reference]
	switch {
	case r.Total == 0 || r.Reference == "" && u.deleted || r.Reference != "" && ref == nil:
		return nil // its owners are not known; or an earlier run has done it
	case ref != nil && r.Count >= ref.Total:
		return s.forget(ctx, ref)
	}
	_, err := s.Meta.Apply(ctx, meta.Put{Record: &record.ObjectRelease{Run: r}, Version: meta.NewVersion(s.IDs)})
	return err
}

func (s *Service) forget(ctx context.Context, r meta.Record) error {
	_, err := s.Meta.Apply(ctx, meta.Delete{Key: r.Key(), Kind: r.Kind()})
	return err
}

// putTombstone puts the tombstone of an object without references, and reports whether there are still none. Submitting an upload
// adds a reference in a transaction that the tombstone refuses. One that was added before keeps the upload until it is
// released.
func (s *Service) putTombstone(ctx context.Context, o object) (bool, error) {
	put := meta.Put{
		Record:  &record.Tombstone{Object: o.key, Inline: o.inline, Expires: s.Clock.Millis().Add(tombstoneLife)},
		Version: meta.NewVersion(s.IDs),
	}
	if _, err := s.Meta.Apply(ctx, put); err != nil {
		return false, err
	}
	u, err := s.usage(ctx, o)
	return err == nil && len(u.references) == 0, err
}

// delete deletes objects and payload records, and then the releases of those that have any.
func (s *Service) delete(ctx context.Context, objects, recorded []object) error {
	var keys []string
	for _, o := range objects {
		if !o.inline {
			keys = append(keys, o.key)
			continue
		}
		if err := s.forget(ctx, &record.Payload{ID: o.key}); err != nil {
			return err
		}
	}
	if len(keys) > 0 {
		if err := s.Blob.Delete(ctx, keys...); err != nil {
			return err
		}
	}
	return s.clearReleases(ctx, recorded)
}

// clearReleases deletes the releases of deleted objects. Another compactor's write may still be on its way, so objects that
// had some are checked again a grace period later, until there are none.
func (s *Service) clearReleases(ctx context.Context, objects []object) error {
	var releases []*record.ObjectRelease
	var again []record.Run
	for _, o := range objects {
		u, err := s.usage(ctx, o)
		if err != nil {
			return err
		}
		if len(u.releases) > 0 {
			releases = append(releases, u.releases...)
			again = append(again, record.Run{Object: o.key, Inline: o.inline})
		}
	}
	// Before the releases go: after a crash in between there would be nothing to check again.
	for runs := range slices.Chunk(again, maxRuns) {
		if _, err := s.Meta.Apply(ctx, record.PutRecheck(s.Clock.Millis(), s.IDs, runs...)); err != nil {
			return err
		}
	}
	for _, r := range releases {
		if err := s.forget(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

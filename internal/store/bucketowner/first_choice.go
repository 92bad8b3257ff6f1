package bucketowner

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// This file decides which store publishes the first token of a bucket. An old store and its copies have the same records, so the
// absence of a token proves nothing: a store chooses itself only with evidence that it is the original.

// isOriginal reports whether the store is new, or the table that a stack has created with the bucket.
func (g *Gate) isOriginal(ctx context.Context, l *ledger) (bool, error) {
	p := &g.stores
	if l.New == p.Identity.Name {
		return true, nil
	}
	s, err := p.readState(ctx)
	if err != nil {
		return false, err
	}
	// A marker that another table has put shows that a copy has been in use, and may have replaced the stack's table.
	if p.CreatedByStack && (s.marker == "" || s.markerOwner == p.Table) {
		return true, nil
	}
	return p.isNew(ctx, s)
}

// isNew reports whether the bucket is unclaimed, and neither store has data from well before the claim.
func (p *Stores) isNew(ctx context.Context, s *state) (bool, error) {
	if s.marker != "" || s.hasClaimed() {
		return false, nil
	}
	before := p.evidenceCutoff(s)
	for name, err := range meta.Records[*record.Name](ctx, p.Meta, meta.Range{PK: record.NamespacePK, IncludeDamaged: true}) {
		if err != nil || name.Created < before {
			return false, err
		}
	}
	_, empty, err := p.findEvidence(ctx, before)
	return empty, err
}

// markIfNew records in the ledger that the store is new. It must precede the marker, after which isNew can no longer tell.
func (p *Stores) markIfNew(ctx context.Context, s *state) error {
	if isNew, err := p.isNew(ctx, s); err != nil || !isNew {
		return err
	}
	g := p.Gate()
	err := g.save(ctx, &ledger{New: g.stores.Identity.Name, cond: meta.Absent()})
	if meta.IsConditionFailed(err, meta.ReasonExists) {
		return nil
	}
	return err
}

// TakeOverFirst is the takeover that an original needs after its upgrade from a version without tokens. Unlike TakeOver it records
// no time, since no other store was chosen before, and never replaces a token: it returns Conflict if another store has
// published one. It may be repeated.
func (g *Gate) TakeOverFirst(ctx context.Context) error {
	return g.replaceToken(ctx, func(ctx context.Context, v *view) error {
		if v.latest != nil {
			return nil
		}
		return g.choose(ctx, v, 0)
	}, g.isChosen)
}

// SignOfCopy returns a clause with evidence that the store was restored or copied, or "" if it has none. It reads who has last
// called Maintain, so a copy with running servers has none, and an original whose servers are stopped has some.
func (g *Gate) SignOfCopy(ctx context.Context) (string, error) {
	switch l, err := readLedger(ctx, g.stores.Meta); {
	case err != nil:
		return "", err
	case l.CheckedAt == 0:
		return "no server or compactor of this version has run on it", nil
	case l.CheckedBy.Name != g.stores.Identity.Name:
		return "it was restored or copied, and no server or compactor has run on it since", nil
	case l.CheckedBy.Run != g.stores.Identity.Run:
		return "it was restarted or restored, and no server has run on it since", nil
	case g.elapsed(l.CheckedAt, 2*RotationInterval):
		return "no server or compactor has run on it lately", nil
	}
	return "", nil
}

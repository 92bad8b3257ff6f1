package compact

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Holders are what may keep the dropped bodies of a topic in a data folder that is short of space.
type Holders struct {
	// Forks are the names of the topic's direct and indirect forks, and of the other forks of a deleted parent.
	Forks []string
	// Ancestor means that a topic from which this one inherits messages still exists.
	Ancestor bool
	// URLsUntil is when presigned URLs no longer need any of the bodies, or 0 if none does.
	URLsUntil queue.Millis
	Backup    bool
}

// Holders returns the holders of a topic's bodies. It requires Deps.InUse.
func (s *Service) Holders(ctx context.Context, topic *record.Topic, lineage record.Lineage) (Holders, error) {
	h := Holders{Backup: s.InUse.BackupRunning()}
	ancestors, err := meta.GetEach(ctx, s.Meta, lineage, func(f *record.Fork) meta.Key { return record.TopicKey(f.Parent) })
	if err != nil {
		return h, err
	}
	root := topic
	for _, item := range slices.Backward(ancestors) {
		ancestor, ok := item.Record.(*record.Topic)
		if !ok {
			continue
		}
		if ancestor.State != record.TopicDeleting {
			h.Ancestor = true
			break
		}
		root = ancestor
	}
	forks, err := s.descendantsOf(ctx, root)
	if err != nil {
		return h, err
	}
	for _, fork := range forks {
		if fork.topic.State != record.TopicDeleting && fork.topic.ID != topic.ID {
			h.Forks = append(h.Forks, fork.topic.Name)
		}
	}
	segments, _, err := s.segmentsOf(ctx, topic.ID)
	if err != nil {
		return h, err
	}
	h.URLsUntil, err = s.InUse.URLsUntil(ctx, segments)
	return h, err
}

// urlWaitPrefix starts the ID of a garbage record whose objects have no owners, and only wait for their URLs to expire.
const urlWaitPrefix = "url-"

func waitsForURLs(g *record.Garbage) bool { return strings.HasPrefix(g.ID, urlWaitPrefix) }

// deleteBodies deletes objects that have no owner. In a data folder, those with a live URL get a new garbage record instead.
// That applies even after a full grace period, because another owner of the object may have been released early. In a bucket,
// so do all of them while the deletion gate is closed.
func (s *Service) deleteBodies(ctx context.Context, keys []string) error {
	if s.InUse == nil || len(keys) == 0 {
		err := s.deleteKeys(ctx, s.Meta.Barrier(), keys)
		if isRefused(err) {
			return s.postponeDeletion(ctx, keys)
		}
		return err
	}
	kept, err := s.InUse.Delete(ctx, keys)
	if err != nil {
		return err
	}
	for chunk := range slices.Chunk(slices.Sorted(maps.Keys(kept)), maxRuns) {
		g := &record.Garbage{ID: urlWaitPrefix + s.IDs.ID(), Runs: wholeObjects(chunk)}
		for _, key := range chunk {
			g.Due = max(g.Due, s.horizon(kept[key]))
		}
		if _, err := s.Meta.Apply(ctx, meta.Put{Record: g, Version: meta.NewVersion(s.IDs)}); err != nil {
			return err
		}
	}
	return nil
}

package compact

import (
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// heir is a fork of a topic, or of one of its forks. lineage has the steps from that topic on.
type heir struct {
	topic   *record.Topic
	lineage record.Lineage
}

// heirs are all topics that may read segments of one.
type heirs []heir

// errForks means that a fork was made or removed while they were read.
var errForks = errors.New("the topic's forks are changing")

// heirsOf reads the heirs of a topic; without forks it costs nothing. What they do not need is never needed again, however old the
// records are by then: starts only rise, and a later fork has no more than its parent had in the record that does not list it.
func (s *Service) heirsOf(ctx context.Context, topic *record.Topic) (heirs, error) {
	all := heirs{{topic: topic}}
	for i := 0; i < len(all); i++ {
		parent := all[i]
		var keys []meta.Key
		for _, id := range parent.topic.Forks {
			keys = append(keys, record.TopicKey(id), record.ForkKey(id, parent.topic.Depth+1))
		}
		items, err := meta.GetEach(ctx, s.Meta, keys, func(k meta.Key) meta.Key { return k })
		if err != nil {
			return nil, err
		}
		for pair := range slices.Chunk(items, 2) {
			child, _ := pair[0].Record.(*record.Topic)
			f, _ := pair[1].Record.(*record.Fork)
			if child == nil || f == nil {
				return nil, errForks
			}
			all = append(all, heir{child, parent.lineage.With(f)})
		}
	}
	return all[1:], nil
}

// have reports whether any of them has the topic's segments of an epoch, with messages or without.
func (all heirs) have(epoch queue.Epoch) bool {
	return slices.ContainsFunc(all, func(h heir) bool { return epoch <= h.lineage[0].Epoch })
}

// need gives a head of the topic as each of them sees it that can read any of its messages.
func (all heirs) need(head *record.Head) (out []*record.Head) {
	for _, h := range all {
		if h.topic.State == record.TopicDeleting || head.Epoch > h.lineage[0].Epoch {
			continue
		}
		if seen := h.lineage.Bounded(head, h.topic.Start); seen.Start < seen.Next {
			out = append(out, seen)
		}
	}
	return out
}

// withInherited adds the segments that a fork inherits to its own, in order of their ids: it has cursors there, too.
func (r *removing) withInherited(ctx context.Context, own []queue.SegmentID) ([]queue.SegmentID, error) {
	all := slices.Clone(own)
	for seg, err := range r.lineage.Inherited(ctx, r.Meta, "", 0) {
		if err != nil {
			return nil, err
		}
		all = append(all, seg.ID)
	}
	slices.Sort(all)
	return all, nil
}

// leaveParent takes a fork that is being removed off its parent's list, and then removes what says where it came from.
func (r *removing) leaveParent(ctx context.Context, lineage record.Lineage) (done bool, _ error) {
	if f := lineage.Origin(); f != nil {
		parent, version, err := meta.Fetch[*record.Topic](ctx, r.Meta, record.TopicKey(f.Parent))
		if err == nil && slices.Contains(parent.Forks, f.Topic) {
			next := *parent
			next.Forks = slices.DeleteFunc(slices.Clone(next.Forks), func(id queue.TopicID) bool { return id == f.Topic })
			put := meta.Put{Record: &next, If: meta.At(version), Version: meta.NewVersion(r.IDs)}
			_, err = r.Meta.Transact(ctx, append(lineage.WakeAncestors(r.Clock.Millis(), r.IDs), put))
		}
		if ignoreMissing(err) != nil {
			return false, ignoreRefusal(err)
		}
	}
	for _, f := range lineage {
		if err := r.add(ctx, meta.Delete{Key: f.Key(), Kind: f.Kind()}); err != nil {
			return false, err
		}
	}
	return true, r.flush(ctx)
}

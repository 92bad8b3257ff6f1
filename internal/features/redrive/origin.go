package redrive

import (
	"context"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A dead letter's headers name the topic and the segment in which it failed. Neither identifies the topic by itself:
// the topic may have been renamed, its name may have passed to another topic, and forks have the segments of their
// parent.

// evidence ranks the reasons to believe that a topic is a dead letter's origin, weakest first. 0 means no evidence.
type evidence int

const (
	// hadName and hasName decide if the origin or its segment is gone.
	hadName evidence = iota + 1
	hasName
	// hasSegment is for a topic that was renamed so often that not all of its names are known.
	hasSegment
	hasSegmentAndName
)

// candidate is a topic that may be an origin.
type candidate struct {
	record.Name
	evidence evidence
	// feeds is true if the topic has the origin's subscription, and that subscription dead-letters to the redrive's
	// topic. No message is moved to a topic without this, because producers can forge a dead letter's headers.
	feeds bool
	// namedSince is a time since which the topic has certainly had the name in the dead letter. It is 0 if the topic
	// has another name now.
	namedSince queue.Millis
}

// originTopic returns the name and ID of the topic in which a message failed at the given time, or the zero Name if the
// message cannot go back.
func (mv *mover) originTopic(ctx context.Context, from origin, failedAt queue.Millis) (_ record.Name, err error) {
	found, known := mv.routes.origins[from]
	if !known {
		if found, err = mv.candidates(ctx, from); err != nil {
			return record.Name{}, err
		}
		if mv.routes.origins == nil {
			mv.routes.origins = make(map[origin][]candidate)
		}
		mv.routes.origins[from] = found
	}
	if len(found) > 1 {
		if i := slices.IndexFunc(found, func(c candidate) bool { return c.namedSince != 0 && c.namedSince <= failedAt }); i >= 0 {
			return found[i].Name, nil
		}
		found = slices.DeleteFunc(slices.Clone(found), func(c candidate) bool { return c.Created > failedAt })
		if len(found) != 1 {
			return record.Name{}, &permanentError{queue.CodeConflict, fmt.Sprintf(
				"several topics may have been called %q when the message failed; name a topic to move the message to", from.topic)}
		}
	}
	if len(found) == 0 {
		return record.Name{}, nil
	}
	return found[0].Name, nil
}

// candidates returns the topics with the strongest evidence of being the origin, provided that they feed the redrive's
// topic.
func (mv *mover) candidates(ctx context.Context, from origin) (all []candidate, _ error) {
	named, err := mv.Catalog.Reload(ctx, from.topic)
	if err == nil {
		c, err := mv.evaluate(ctx, named, record.Name{Name: named.Name, Topic: named.ID()}, from)
		if err != nil {
			return nil, err
		}
		if c.evidence == hasSegmentAndName && named.Topic.Depth == 0 && len(named.Topic.Forks) == 0 {
			return strongest([]candidate{c}), nil // no other topic has the segment
		}
		if c.feeds {
			c.evidence = hasName
			all = append(all, c)
		}
	} else if !queue.Is(err, queue.KindNotFound) {
		return nil, err
	}
	for name, err := range meta.Records[*record.Name](ctx, mv.Meta, meta.Range{PK: record.NamespacePK}) {
		if err != nil {
			return nil, err
		}
		if name.IsLink() || name.First == "" && name.Name != from.topic { // it has never had the name
			continue
		}
		m, err := mv.Catalog.OpenID(ctx, name.Name, name.Topic)
		if queue.Is(err, queue.KindNotFound) {
			continue
		} else if err != nil {
			return nil, err
		}
		c, err := mv.evaluate(ctx, m, *name, from)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	return strongest(all), nil
}

func strongest(all []candidate) []candidate {
	best := hadName
	for _, c := range all {
		best = max(best, c.evidence)
	}
	return slices.DeleteFunc(all, func(c candidate) bool { return c.evidence < best || !c.feeds })
}

// evaluate collects the evidence that a topic is the origin.
func (mv *mover) evaluate(ctx context.Context, m *catalog.Map, name record.Name, from origin) (candidate, error) {
	c := candidate{Name: name}
	if name.Name == from.topic {
		c.namedSince = name.Created
		if name.First != "" {
			c.namedSince = m.Topic.Modified // a rename modifies the topic
		}
	}
	if sub := m.Subscriptions[from.subscription]; sub != nil && sub.DeadLetters() && m.ID() != mv.request.Topic {
		dead, err := mv.Catalog.DeadLetterTopic(ctx, m, sub)
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return c, err
		}
		c.feeds = err == nil && dead.ID() == mv.request.Topic
	}
	seg, err := m.Find(ctx, from.segment)
	switch {
	case seg != nil && slices.Contains([]string{name.Name, name.First, name.Former}, from.topic):
		c.evidence = hasSegmentAndName
	case seg != nil && name.First != name.Former && (c.feeds || !m.Inherits(seg.Epoch)):
		c.evidence = hasSegment
	case c.feeds && name.First == from.topic:
		c.evidence = hadName
	}
	return c, err
}

package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// The calls that change topics and names, and what their answers say to the models of tests/support/history.

// refusedName records what an error says of names: kind is how the call looked for name, and to is the one that it wanted.
func (s *streams) refusedName(c *streamCall, err error, kind history.NamingKind, name, to string) {
	switch e, ok := errors.AsType[*queue.Error](err); {
	case !ok || history.AnswerOf(err) == history.Unknown, c.changed != nil: // complete judges the last
	case queue.CodeOf(err) == queue.CodeTopicNotFound && e.Subject != name: // what the call had found was deleted before its end
		s.named(c, history.Own, e.Subject, "")
	case queue.CodeOf(err) == queue.CodeTopicNotFound, kind == history.Own && e.Field == "topic":
		s.named(c, kind, name, "")
	case queue.CodeOf(err) == queue.CodeTopicExists:
		s.named(c, history.Taken, to, "")
	}
}

func (s *streams) create(name string) bool {
	config := topics.Config{MinSegments: 1 + s.w.rng.IntN(2), MaxSegments: 6, Delays: record.DelaysAllowed, MaxDelay: time.Minute}
	var st topics.Status
	created := false
	c := s.start("create-topic "+name, func(ctx context.Context, sys *system.System) (err error) {
		st, created, err = sys.Topics.Create(ctx, name, config)
		return err
	}, func(c *streamCall, err error) {
		switch {
		case err != nil:
			s.refusedName(c, err, history.Resolve, name, name)
		case created:
			s.named(c, history.Make, name, st.ID())
		default:
			s.named(c, history.Resolve, name, st.ID())
		}
	})
	c.effect = func() { s.named(c, history.Make, name, c.changed.ID) }
	return true
}

// drop makes a call that frees a name.
func (s *streams) drop(what string, kind history.NamingKind, name string, do func(*topics.Service, context.Context, string) error) bool {
	c := s.start(what+" "+name, func(ctx context.Context, sys *system.System) error { return do(sys.Topics, ctx, name) },
		func(c *streamCall, err error) {
			if s.refusedName(c, err, history.Own, name, ""); err == nil {
				c.effect()
			}
		})
	c.effect = func() { s.named(c, kind, name, "") }
	return true
}

func (s *streams) remove(name string) bool {
	return s.drop("delete-topic", history.Remove, name, (*topics.Service).Delete)
}

func (s *streams) unlink() bool {
	name := s.prefer(func(name string) bool { return s.entry(name).IsLink() })
	return s.drop("unlink", history.Unlink, name, (*topics.Service).Unlink)
}

func (s *streams) renameSome() bool {
	name, to, leaveLink := s.name(), s.freeName(), s.w.rng.IntN(3) == 0
	if s.entry(name).IsLink() && s.w.rng.IntN(4) > 0 {
		name = s.entry(name).Link
	}
	s.again = func() bool { return s.rename(name, to, leaveLink) != nil }
	return s.again()
}

func (s *streams) rename(name, to string, leaveLink bool) (c *streamCall) {
	var st topics.Status
	renamed := func(id queue.TopicID) {
		n := s.named(c, history.Rename, name, id)
		n.To, n.LeaveLink = to, leaveLink
	}
	c = s.start(fmt.Sprintf("rename %s to %s, link %v", name, to, leaveLink), func(ctx context.Context, sys *system.System) (err error) {
		st, err = sys.Topics.Rename(ctx, name, to, leaveLink)
		return err
	}, func(c *streamCall, err error) {
		if s.refusedName(c, err, history.Own, name, to); err == nil {
			renamed(st.ID())
		}
	})
	c.effect = func() { renamed(c.changed.ID) }
	return c
}

func (s *streams) link() bool {
	target, what := s.name(), "link"
	name := s.prefer(func(name string) bool { return s.entry(name).IsLink() })
	if s.lastName = name; s.entry(name).IsLink() && s.leads[name] != s.leads[target] {
		what = "re-point"
	}
	var link topics.Link
	c := s.start(fmt.Sprintf("%s %s to %s", what, name, target), func(ctx context.Context, sys *system.System) (err error) {
		link, _, err = sys.Topics.Link(ctx, name, target)
		return err
	}, func(c *streamCall, err error) {
		if s.refusedName(c, err, history.Resolve, target, name); err == nil {
			s.named(c, history.Resolve, target, link.Topic)
			s.named(c, history.Point, name, link.Topic)
		}
	})
	c.effect = func() { s.named(c, history.Point, name, c.changed.ID) }
	return true
}

// position draws the latest, or a place in some segment.
func (s *streams) position(name string) topics.Start {
	t := s.leads[name]
	if t == nil || s.w.rng.IntN(2) == 0 {
		return topics.Start{Kind: topics.StartLatest}
	}
	v := pick(s.workload, t.views)
	return topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{v.ID: s.upTo(v.end)}}
}

func (s *streams) upTo(end queue.Offset) queue.Offset {
	return queue.Offset(s.w.rng.Uint64N(uint64(end) + 1))
}

func (s *streams) forkSome() bool {
	name, to := s.name(), s.freeName()
	if t := s.leads[to]; t != nil && s.w.rng.IntN(4) > 0 {
		return s.remove(to) // or the names run out
	}
	at := s.position(name)
	s.again = func() bool { return s.fork(name, to, at) != nil }
	return s.again()
}

func (s *streams) fork(name, to string, at topics.Start) (c *streamCall) {
	var st topics.Status
	created := false
	made := func(t *stream) {
		s.named(c, history.Make, to, t.ID).Parent = t.parent
		for _, end := range t.cut {
			if at.Kind == topics.StartLatest {
				s.note(c.Span, history.EndsAt, t.parent, end)
			}
		}
	}
	c = s.start(fmt.Sprintf("fork %s to %s at %v", name, to, at.Cut), func(ctx context.Context, sys *system.System) (err error) {
		st, created, err = sys.Topics.Fork(ctx, name, to, at)
		return err
	}, func(c *streamCall, err error) {
		if s.refusedName(c, err, history.Resolve, name, to); err != nil {
			return
		}
		if s.named(c, history.Resolve, name, s.byID[st.ID()].parent); created {
			made(s.byID[st.ID()])
		} else {
			s.named(c, history.Own, to, st.ID())
		}
	})
	c.at, c.effect = at, func() { made(c.changed) }
	return c
}

func (s *streams) truncate() bool {
	name := s.name()
	at := s.position(name)
	var least []history.Stream
	if t := s.leads[name]; t != nil {
		for _, v := range t.views {
			least = append(least, history.Stream{Segment: v.ID, Hi: s.reach(t, at, v)})
		}
	}
	var st topics.Status
	s.start(fmt.Sprintf("truncate %s before %v", name, at.Cut), func(ctx context.Context, sys *system.System) (err error) {
		st, err = sys.Topics.Truncate(ctx, name, at)
		return err
	}, func(c *streamCall, err error) {
		if s.refusedName(c, err, history.Own, name, ""); err != nil {
			return
		}
		if s.named(c, history.Own, name, st.ID()); c.about == s.byID[st.ID()] {
			for _, dropped := range least {
				s.note(c.Span, history.Truncated, st.ID(), dropped)
			}
		}
	}).at = at
	return true
}

func (s *streams) seal() bool {
	name := s.name()
	var st topics.Status
	c := s.start("seal "+name, func(ctx context.Context, sys *system.System) (err error) {
		st, err = sys.Delay.Seal(ctx, name, false)
		return err
	}, func(c *streamCall, err error) {
		if s.refusedName(c, err, history.Own, name, ""); err == nil {
			s.byID[st.ID()].sealed = true
			s.named(c, history.Own, name, st.ID())
			s.note(c.Span, history.MarkSeal, st.ID(), history.Stream{})
			s.note(c.Span, history.CompleteSeal, st.ID(), history.Stream{})
		}
	})
	c.effect = func() { s.note(c.Span, history.MarkSeal, c.changed.ID, history.Stream{}) }
	return true
}

func fenceTokens() []string { return []string{"", "x", "y", "z"} }

// token mostly is the topic's, and else the one before.
func (s *streams) token(name string) string {
	t := s.leads[name]
	if t == nil {
		return ""
	}
	hash := t.fences[max(0, len(t.fences)-1-s.w.rng.IntN(4)/3)]
	return fenceTokens()[slices.IndexFunc(fenceTokens(), func(token string) bool { return t.HashFencingToken(token) == hash })]
}

func (s *streams) fence() bool {
	name, mark := s.name(), history.Stream{Token: pick(s.workload, fenceTokens())}
	if s.w.rng.IntN(2) == 0 {
		mark.IfToken = new(s.token(name))
	}
	c := s.start(fmt.Sprintf("fence %s for %q", name, mark.Token), func(ctx context.Context, sys *system.System) (err error) {
		mark.Epoch, err = sys.Topics.Fence(ctx, name, mark.Token, mark.IfToken)
		return err
	}, func(c *streamCall, err error) {
		t := c.changed // the answer does not name it
		if t == nil {
			t = s.certain(c)
		}
		if s.refusedName(c, err, history.Resolve, name, ""); err == nil && t != nil {
			t.fenced = max(t.fenced, mark.Epoch)
			s.named(c, history.Resolve, name, t.ID)
			s.note(c.Span, history.MarkFence, t.ID, mark)
			s.note(c.Span, history.CompleteFence, t.ID, mark)
		}
	})
	c.effect = func() {
		mark.Epoch = c.epoch
		s.note(c.Span, history.MarkFence, c.changed.ID, mark)
	}
	return true
}

// limit gives a topic a retention, which its earlier forks lack, or lets as much time pass.
func (s *streams) limit() bool {
	name := s.name()
	if t := s.leads[name]; t != nil && t.Config.Retention.Age > 0 {
		s.leap(queue.GracePeriod)
		return s.compact()
	}
	return s.call("retain "+name, func(ctx context.Context, sys *system.System) error {
		_, err := sys.Topics.Update(ctx, name, wire.TopicPatch{Retention: &wire.Retention{Age: new(streamAge.Seconds())}})
		return err
	}, nil)
}

// orphans sweeps everything, sometimes after all that is stored has become old enough for it.
func (s *streams) orphans() bool {
	if s.w.result.Counts["orphans"]%16 == 1 {
		s.leap(2*queue.GracePeriod + time.Minute)
	}
	return s.call("orphans", func(ctx context.Context, sys *system.System) error { return sys.Compact.CollectAll(ctx) }, nil)
}

func (s *streams) leap(d time.Duration) {
	time.Sleep(d)
	s.w.settle()
}

package logread

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Getter reads messages of one topic by their IDs, for one request. They share the read of their segment's head. It is not safe for
// concurrent use.
type Getter struct {
	s     *Service
	m     *catalog.Map
	form  bodyForm
	views map[queue.SegmentID]*logview.View
	// recentHeads allows heads that the process has written or read a moment ago.
	recentHeads bool
}

// NewGetter returns a Getter that returns bodies as MessagePrefix does, but an upload of any size by reference. It is meant for messages
// that may just have been appended, and can miss a truncation that another process has made a moment ago.
func (s *Service) NewGetter(m *catalog.Map, bodyBytes *int) *Getter {
	g := s.newGetter(m, bodyForm{prefix: bodyBytes, uploadsByReference: true})
	g.recentHeads = true
	return g
}

func (s *Service) newGetter(m *catalog.Map, form bodyForm) *Getter {
	return &Getter{s: s, m: m, form: form, views: make(map[queue.SegmentID]*logview.View)}
}

// Get reads one message. Its errors are those of Service.Message.
func (g *Getter) Get(ctx context.Context, id queue.MessageID) (logview.Delivery, error) {
	notFound := &queue.Error{
		Op: "read message", Subject: id.String(), Kind: queue.KindNotFound, Code: queue.CodeMessageNotFound,
		Message: "there is no such message, or it has expired or been truncated",
	}
	v, err := g.viewOf(ctx, id)
	if err != nil {
		return logview.Delivery{}, err
	}
	if v == nil || id.Offset < v.Start || id.Offset >= v.Head.Next {
		return logview.Delivery{}, notFound
	}
	// A read reserves its whole batch. If that is in memory anyway, a thousand reads of its messages would exhaust the budget for nothing.
	if loc, ok, _, _ := v.Locate(ctx, id.Offset); ok && g.s.Views.Log.IsCached(loc.Ref) {
		ctx = logview.WithReserve(ctx, nil)
	}
	res, err := g.s.readFrom(ctx, g.s.newReadScanner(v, 1, g.form.prefix), id.Offset, g.form)
	switch {
	case err != nil:
		return logview.Delivery{}, err
	case len(res.unreadable) > 0:
		return logview.Delivery{}, logview.Damaged(id)
	case len(res.deliveries) != 1 || res.deliveries[0].Offset != id.Offset:
		return logview.Delivery{}, notFound
	}
	return res.deliveries[0], nil
}

// viewOf returns a view with a head, or nil if the topic has no such segment. A message beyond an earlier head may be newer than it.
func (g *Getter) viewOf(ctx context.Context, id queue.MessageID) (*logview.View, error) {
	if v := g.views[id.Segment]; v != nil && v.Head != nil && id.Offset < v.Head.Next {
		return v, nil
	}
	seg, err := g.s.Views.FindSegment(ctx, g.m, id.Segment)
	if seg == nil {
		return nil, err
	}
	v := g.s.Views.NewView(g.m, seg, g.s.Clock.Millis())
	g.views[id.Segment] = v
	if g.recentHeads {
		v.UseRecentHead(id.Offset)
	}
	err = v.LoadHead(ctx)
	return v, err
}

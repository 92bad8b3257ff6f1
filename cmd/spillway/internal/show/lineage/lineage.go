// Package lineage draws the splits and merges of a topic's segments. Time runs from left to right, and the 65,536 slots
// from bottom to top. Each segment is a rectangle that covers its slots and the time it was open, coloured by its load.
//
// The same history produces the same bytes on every machine. Any server response, however implausible, is drawn within
// the bounds of the picture.
package lineage

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// History is the data that a picture shows.
type History struct {
	Topic    string
	Policy   client.Policy
	Segments []*client.Segment
	// Hot marks the segments that were hot at some point. A segment whose current load is hot is also drawn as hot.
	Hot map[queue.SegmentID]bool
	// From and To bound the time shown. A zero From means the creation time of the first segment.
	From, To time.Time
}

// SVG writes the picture as an SVG document.
func (h *History) SVG(w io.Writer) error { return writeSVG(w, h.scene()) }

// PNG writes the picture as a PNG at twice its nominal resolution.
func (h *History) PNG(w io.Writer) error { return writePNG(w, h.scene()) }

// The size of the picture and the position of the plot in it.
const (
	width, height = 1200.0, 690.0
	left, right   = 84.0, 1000.0
	top, bottom   = 96.0, 614.0
)

// Colours. The greys are for text and lines.
const (
	white     = "#ffffff"
	ink       = "#1f2933"
	muted     = "#616e7c"
	rule      = "#d9e2ec"
	backdrop  = "#f5f7fa"
	hotColour = "#7b0c26"
	openEdge  = "#102a43"
)

// band is a range of load scores that share a colour.
type band struct {
	below  float64 // exclusive upper bound; 0 means unbounded
	fill   string
	onFill string // colour of text on the fill
	label  string
}

// bands returns the colour scale: blue up to the target load, turning red above it.
func bands() []band {
	return []band{
		{0.05, "#eaf2f9", ink, "below 0.05"},
		{0.25, "#cfe1f2", ink, "0.05 – 0.25"},
		{0.5, "#9ecae1", ink, "0.25 – 0.5"},
		{1, "#5ba3cf", white, "0.5 – 1"},
		{2, "#fdd08a", ink, "1 – 2"},
		{5, "#f98e52", ink, "2 – 5"},
		{0, "#d7301f", white, "5 and more"},
	}
}

func bandOf(score float64) band {
	all := bands()
	for _, b := range all {
		if score < b.below {
			return b
		}
	}
	return all[len(all)-1]
}

// view maps a history to the plot.
type view struct {
	*History
	from, to time.Time
}

func (h *History) scene() *scene {
	s := &scene{title: "segments of topic " + h.Topic}
	v := view{History: h, from: h.From, to: h.To}
	segments := slices.Clone(h.Segments)
	slices.SortStableFunc(segments, func(a, b *client.Segment) int {
		return cmp.Or(cmp.Compare(a.CreatedAt, b.CreatedAt), cmp.Compare(a.Range.Lo, b.Range.Lo), cmp.Compare(a.ID, b.ID))
	})
	for _, seg := range segments {
		if created, ok := instant(seg.CreatedAt); ok {
			if h.From.IsZero() && (v.from.IsZero() || created.Before(v.from)) {
				v.from = created
			}
			v.extendTo(created)
		}
		if sealed, ok := instant(seg.SealedAt); ok {
			v.extendTo(sealed)
		}
	}
	if v.from.IsZero() || !v.to.After(v.from) {
		v.from = v.to.Add(-time.Second)
	}
	s.rect(box{0, 0, width, height}, paint{fill: white})
	v.drawHeader(s)
	s.rect(box{left, top, right - left, bottom - top}, paint{fill: backdrop})
	v.slotAxis(s)
	v.timeAxis(s)
	var hot []*client.Segment
	for _, seg := range segments {
		if v.hot(seg) {
			hot = append(hot, seg) // drawn last, so that neighbours do not cover a single-slot segment
			continue
		}
		v.segment(s, seg)
	}
	for _, seg := range hot {
		if !v.segment(s, seg) {
			continue
		}
		r := v.place(seg)
		s.dot(r.x+r.w/2, r.y+r.h/2, 6, hotColour, white)
	}
	s.rect(box{left, top, right - left, bottom - top}, paint{stroke: muted, line: 1})
	v.legend(s)
	return s
}

// extendTo extends the time shown to t, because the server's clock may be ahead of the local one.
func (v *view) extendTo(t time.Time) {
	if t.After(v.to) {
		v.to = t
	}
}

// instant converts t, and reports whether it is set and within the range that can be drawn.
func instant(t wire.Time) (time.Time, bool) {
	const last = 253402300799999 // the end of the year 9999
	return t.Millis().Time(), t > 0 && t <= last
}

func (v *view) hot(seg *client.Segment) bool { return v.Hot[seg.ID] || seg.Load != nil && seg.Load.Hot }

// drawHeader draws the title and the topic's settings.
func (v *view) drawHeader(s *scene) {
	open := 0
	for _, seg := range v.Segments {
		if seg.State == "open" {
			open++
		}
	}
	const longest = 70 // characters that fit
	s.text(left, 38, style{size: 22, fill: ink, weight: bold}, shorten(v.Topic, longest))
	p := v.Policy
	s.text(left, 62, style{size: 13, fill: muted}, fmt.Sprintf("%s open and %s sealed segments  ·  limits: %s to %s open  ·  target for each: %s messages/s or %s/s",
		units.Group(int64(open)), units.Group(int64(len(v.Segments)-open)), units.Group(int64(p.MinSegments)), units.Group(int64(p.MaxSegments)),
		units.Group(p.TargetMessagesPerSecond), units.FormatBytes(float64(p.TargetBytesPerSecond))))
}

func shorten(text string, n int) string {
	if runes := []rune(text); len(runes) > n {
		return string(runes[:n-1]) + "…"
	}
	return text
}

// score returns the load that selects the colour: the current load if measured, otherwise the lifetime mean.
func score(seg *client.Segment) float64 {
	if seg.Load != nil {
		return seg.Load.Score
	}
	return seg.Mean.Score
}

// place returns the rectangle of a segment, clamped to the plot.
func (v *view) place(seg *client.Segment) box {
	x0, x1 := left, right
	if created, ok := instant(seg.CreatedAt); ok {
		x0 = v.x(created)
	}
	if sealed, ok := instant(seg.SealedAt); ok {
		x1 = v.x(sealed)
	}
	y0, y1 := y(min(seg.Range.Hi, queue.Slots)), y(min(seg.Range.Lo, queue.Slots))
	const minSize = 2 // minimum width and height, in pixels
	if x1 < x0+minSize {
		x0 = min(x0, right-minSize)
		x1 = x0 + minSize
	}
	if y1 < y0+minSize {
		y0 = max(top, min(y0, bottom-minSize))
		y1 = y0 + minSize
	}
	return box{x0, y0, x1 - x0, y1 - y0}
}

// x returns the position of a time, clamped to the plot.
func (v *view) x(t time.Time) float64 {
	part := float64(t.Sub(v.from)) / float64(v.to.Sub(v.from))
	return left + float64(max(0, min(1, part))*(right-left))
}

// y returns the position of a slot.
func y(slot uint32) float64 { return bottom - float64(float64(slot)*(bottom-top)/queue.Slots) }

// segment draws a segment. It returns false if the segment was sealed before the time shown.
func (v *view) segment(s *scene, seg *client.Segment) bool {
	if sealed, ok := instant(seg.SealedAt); ok && sealed.Before(v.from) {
		return false
	}
	r := v.place(seg)
	b := bandOf(score(seg))
	p := paint{fill: b.fill}
	if r.w >= 4 && r.h >= 4 { // smaller rectangles have no space for an outline
		p.stroke, p.line = white, 1
	}
	edge := p.line
	if v.hot(seg) {
		p.stroke, p.line = hotColour, 2
	}
	s.rect(r, p)
	if seg.State == "open" {
		s.rect(box{r.x + r.w - 4, r.y + edge, 4, max(1, r.h-2*edge)}, paint{fill: openEdge})
	}
	if !v.hot(seg) { // a hot segment has its dot there
		label(s, seg, b, r)
	}
	return true
}

// label draws the ID and load on a rectangle, as far as they fit.
func label(s *scene, seg *client.Segment, b band, r box) {
	const line, wide, narrow = 15.0, 150.0, 62.0
	middle := r.y + r.h/2
	perSecond := seg.Mean.MessagesPerSecond
	if seg.Load != nil {
		perSecond = seg.Load.Last.MessagesPerSecond
	}
	load := units.FormatCount(perSecond) + "/s"
	switch {
	case r.w >= wide && r.h >= 2.6*line:
		s.text(r.x+8, middle-3, style{size: 12, fill: b.onFill, weight: bold}, string(seg.ID))
		s.text(r.x+8, middle+line-2, style{size: 12, fill: b.onFill}, fmt.Sprintf("%s  ·  load %.2f", load, score(seg)))
	case r.w >= narrow && r.h >= 1.1*line:
		s.text(r.x+r.w/2, middle+4, style{size: 11, fill: b.onFill, anchor: centered}, load)
	}
}

// legend draws the key to the colours and marks.
func (v *view) legend(s *scene) {
	const x, swatch, line = right + 34, 18.0, 24.0
	at := top + 12.0
	s.text(x, at, style{size: 13, fill: ink, weight: bold}, "Load")
	s.text(x, at+18, style{size: 11, fill: muted}, "1 = the target load")
	s.text(x, at+32, style{size: 11, fill: muted}, "of a segment")
	at += 48
	all := bands()
	for i := len(all) - 1; i >= 0; i-- {
		s.rect(box{x, at, swatch, swatch}, paint{fill: all[i].fill, stroke: rule, line: 1})
		s.text(x+swatch+10, at+13, style{size: 12, fill: ink}, all[i].label)
		at += line
	}
	at += 22
	s.text(x, at, style{size: 13, fill: ink, weight: bold}, "Marks")
	at += 14
	s.rect(box{x, at, swatch, swatch}, paint{fill: "#cfe1f2", stroke: rule, line: 1})
	s.rect(box{x + swatch - 4, at, 4, swatch}, paint{fill: openEdge})
	s.text(x+swatch+10, at+13, style{size: 12, fill: ink}, "open")
	at += line
	s.rect(box{x, at, swatch, swatch}, paint{fill: "#f98e52", stroke: hotColour, line: 2})
	s.dot(x+swatch/2, at+swatch/2, 6, hotColour, white)
	s.text(x+swatch+10, at+13, style{size: 12, fill: ink}, "hot: most load is")
	s.text(x+swatch+10, at+27, style{size: 12, fill: ink}, "on one slot")
}

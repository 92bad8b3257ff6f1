package lineage

// scene is a picture as a list of shapes, back to front. Coordinates are in pixels from the top left.
type scene struct {
	title  string
	shapes []shape
}

// shape is a rectangle, a dot or a text.
type shape struct {
	kind kind
	// box holds the bounds of a rectangle, the x and baseline of a text, or the center and radius (in w) of a dot.
	box
	paint
	style
	text string
}

type box struct{ x, y, w, h float64 }

// paint is the fill and outline of a rectangle or dot. Colours are "#rrggbb", or "" for none.
type paint struct {
	fill string
	// stroke is the colour of the outline, which is drawn inside the edge. line is its width.
	stroke string
	line   float64
}

// style is the appearance of a text.
type style struct {
	size   float64
	fill   string
	weight weight
	anchor anchor
}

type kind int

const (
	rectangle kind = iota
	disc
	words
)

type weight int

const (
	plain weight = iota
	bold
)

// anchor selects which point of a text is placed at its x coordinate.
type anchor int

const (
	start anchor = iota
	centered
	end
)

func (s *scene) rect(b box, p paint) {
	s.shapes = append(s.shapes, shape{kind: rectangle, box: b, paint: p})
}

func (s *scene) dot(x, y, radius float64, fill, stroke string) {
	s.shapes = append(s.shapes, shape{kind: disc, box: box{x: x, y: y, w: radius}, paint: paint{fill, stroke, 2}})
}

func (s *scene) text(x, y float64, st style, text string) {
	s.shapes = append(s.shapes, shape{kind: words, box: box{x: x, y: y}, style: st, text: text})
}

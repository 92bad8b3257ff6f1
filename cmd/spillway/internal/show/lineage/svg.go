package lineage

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"strconv"
	"strings"
)

func writeSVG(w io.Writer, s *scene) error {
	var b bytes.Buffer
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" width="%s" height="%s" viewBox="0 0 %s %s" role="img" font-family="Go, 'Helvetica Neue', Arial, sans-serif">`+"\n",
		number(width), number(height), number(width), number(height))
	fmt.Fprintf(&b, "<title>%s</title>\n", escaped(s.title))
	for i := range s.shapes {
		s.shapes[i].svg(&b)
	}
	b.WriteString("</svg>\n")
	_, err := w.Write(b.Bytes())
	return err
}

func (s *shape) svg(b *bytes.Buffer) {
	fill := s.paint.fill
	if s.kind == words {
		fill = s.style.fill
	}
	if fill == "" {
		fill = "none"
	}
	switch s.kind {
	case rectangle:
		x, y, w, h := s.x, s.y, s.w, s.h
		if s.stroke != "" { // SVG centers a stroke on the edge
			x, y, w, h = x+s.line/2, y+s.line/2, max(0, w-s.line), max(0, h-s.line)
		}
		fmt.Fprintf(b, `<rect x="%s" y="%s" width="%s" height="%s" fill="%s"`, number(x), number(y), number(w), number(h), fill)
	case disc:
		fmt.Fprintf(b, `<circle cx="%s" cy="%s" r="%s" fill="%s"`, number(s.x), number(s.y), number(s.w), fill)
	case words:
		fmt.Fprintf(b, `<text x="%s" y="%s" font-size="%s" fill="%s"`, number(s.x), number(s.y), number(s.size), fill)
		if s.weight == bold {
			b.WriteString(` font-weight="bold"`)
		}
		if s.anchor != start {
			fmt.Fprintf(b, ` text-anchor="%s"`, map[anchor]string{centered: "middle", end: "end"}[s.anchor])
		}
		fmt.Fprintf(b, ">%s</text>\n", escaped(s.text))
		return
	}
	if s.stroke != "" {
		fmt.Fprintf(b, ` stroke="%s" stroke-width="%s"`, s.stroke, number(s.line))
	}
	b.WriteString("/>\n")
}

// number formats f to a tenth of a pixel, so that floating-point error does not change the output.
func number(f float64) string {
	return strings.TrimSuffix(strconv.FormatFloat(f, 'f', 1, 64), ".0")
}

// escaped escapes text for use in an element. Characters that are invalid in XML are replaced.
func escaped(text string) string {
	var b bytes.Buffer
	_ = xml.EscapeText(&b, []byte(text)) // writing to a buffer cannot fail
	return b.String()
}

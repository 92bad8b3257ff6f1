package sqsapi

import "encoding/base64"

// maxEscapeGrowth bounds how many times longer a body becomes in either protocol: XML writes & as &amp;.
const maxEscapeGrowth = len("&amp;")

// escapedLen is the length of a text that passes sqsmsg.IsText in the protocol of the response.
func (o *output) escapedLen(text []byte) int {
	n := len(text)
	for _, c := range text {
		switch {
		case o.xml:
			n += max(len(xmlEscapes[c])-1, 0)
		case c == '"', c == '\\', c < ' ':
			n++
		}
	}
	return n
}

// needsBase64 reports whether a text is too long for a response because of its escapes.
func (c *call) needsBase64(text []byte) bool {
	if c.x.Fits(maxEscapeGrowth * len(text)) {
		return false
	}
	n := c.out.escapedLen(text)
	return !c.x.Fits(n) && n > base64.StdEncoding.EncodedLen(len(text))
}

package sqsapi

import (
	"encoding/base64"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/strictjson"
)

// output renders a response in either protocol, without reflection. In JSON every value is followed by a comma, and
// closing a list or object removes the last one.
type output struct {
	buf []byte
	xml bool
}

const (
	xmlProlog = `<?xml version="1.0"?><`
	xmlns     = ` xmlns="http://queue.amazonaws.com/doc/2012-11-05/">`
)

func (o *output) put(parts ...string) {
	for _, p := range parts {
		o.buf = append(o.buf, p...)
	}
}

// closeJSON ends a list or object.
func (o *output) closeJSON(end string) {
	if last := len(o.buf) - 1; o.buf[last] == ',' {
		o.buf = o.buf[:last]
	}
	o.put(end)
}

func (o *output) begin(a *action) {
	if !o.xml {
		o.put("{")
		return
	}
	if o.put(xmlProlog, a.name, "Response", xmlns); a.hasResult {
		o.put("<", a.name, "Result>")
	}
}

func (o *output) end(a *action, requestID string) {
	if !o.xml {
		o.closeJSON("}")
		return
	}
	if a.hasResult {
		o.put("</", a.name, "Result>")
	}
	o.item("ResponseMetadata", func() { o.text("RequestId", requestID) })
	o.put("</", a.name, "Response>")
}

// text renders a string field, unless its value is empty.
func (o *output) text(name, value string) {
	if value != "" {
		o.bytes(name, []byte(value))
	}
}

// bytes renders a string field. value must pass sqsmsg.IsText.
func (o *output) bytes(name string, value []byte) {
	if o.xml {
		o.put("<", name, ">")
		o.escapeXML(value)
		o.put("</", name, ">")
		return
	}
	o.put(`"`, name, `":`)
	o.quote(value, ',')
}

// literal renders a number or boolean field.
func (o *output) literal(name, value string) {
	if o.xml {
		o.text(name, value)
	} else {
		o.put(`"`, name, `":`, value, ",")
	}
}

// list renders a list around items. In XML, lists and maps have no enclosing element.
func (o *output) list(name string, items func()) { o.group(name, `":[`, "],", items) }

// mapping renders a map around pairs.
func (o *output) mapping(name string, pairs func()) { o.group(name, `":{`, "},", pairs) }

func (o *output) group(name, begin, end string, content func()) {
	if !o.xml {
		o.put(`"`, name, begin)
		defer o.closeJSON(end)
	}
	content()
}

// item renders an object in a list. element is its name in XML.
func (o *output) item(element string, fields func()) {
	if o.xml {
		o.put("<", element, ">")
		fields()
		o.put("</", element, ">")
		return
	}
	o.put("{")
	fields()
	o.closeJSON("},")
}

// texts renders a list of strings.
func (o *output) texts(name, element string, values []string) {
	o.list(name, func() {
		for _, v := range values {
			if o.xml {
				o.text(element, v)
			} else {
				o.quote([]byte(v), ',')
			}
		}
	})
}

// pair renders an entry of a map of strings. element and keyElement are its names in XML.
func (o *output) pair(element, keyElement, key string, value []byte) {
	if o.xml {
		o.item(element, func() { o.text(keyElement, key); o.bytes("Value", value) })
		return
	}
	o.quote([]byte(key), ':')
	o.quote(value, ',')
}

// objectPair renders an entry of a map of objects.
func (o *output) objectPair(element, key string, fields func()) {
	if o.xml {
		o.item(element, func() { o.text("Name", key); o.item("Value", fields) })
		return
	}
	o.quote([]byte(key), ':')
	o.item("", fields)
}

// pairs renders a map of strings, unless it is empty.
func (o *output) pairs(name, element, keyElement string, m map[string]string) {
	if len(m) == 0 {
		return
	}
	o.mapping(name, func() {
		for _, key := range slices.Sorted(maps.Keys(m)) {
			o.pair(element, keyElement, key, []byte(m[key]))
		}
	})
}

func (o *output) quote(text []byte, after byte) {
	const digits = "0123456789abcdef"
	o.buf = append(o.buf, '"')
	for {
		n := strictjson.PlainPrefixLen(text)
		if o.buf = append(o.buf, text[:n]...); n == len(text) {
			break
		}
		switch c := text[n]; {
		case c >= ' ':
			o.buf = append(o.buf, '\\', c)
		case c >= '\b' && c <= '\r' && c != '\v':
			o.buf = append(o.buf, '\\', "btnvfr"[c-'\b'])
		default:
			o.buf = append(o.buf, '\\', 'u', '0', '0', digits[c>>4], digits[c&15])
		}
		text = text[n+1:]
	}
	o.buf = append(o.buf, '"', after)
}

// xmlEscapes includes the carriage return, which parsers would otherwise turn into a line feed.
var xmlEscapes = [256]string{'&': "&amp;", '<': "&lt;", '>': "&gt;", '\r': "&#xD;"}

func (o *output) escapeXML(text []byte) {
	done := 0
	for i, c := range text {
		if escape := xmlEscapes[c]; escape != "" {
			o.buf, done = append(append(o.buf, text[done:i]...), escape...), i+1
		}
	}
	o.buf = append(o.buf, text[done:]...)
}

// failure replaces the response by an error.
func (o *output) failure(x *rest.Exchange, e *Error) {
	o.buf = o.buf[:0]
	fault := "Receiver"
	if e.senderFault() {
		fault = "Sender"
	}
	if !o.xml {
		x.Writer.Header()["x-amzn-query-error"] = []string{e.Code + ";" + fault}
		o.put("{")
		o.text("__type", e.Type)
		o.text("message", printable(e.Message))
		o.closeJSON("}")
		return
	}
	o.put(xmlProlog, "ErrorResponse", xmlns)
	o.item("Error", func() {
		o.text("Type", fault)
		o.text("Code", e.Code)
		o.text("Message", printable(e.Message))
		o.put("<Detail/>")
	})
	o.text("RequestId", x.RequestID)
	o.put("</ErrorResponse>")
}

// send writes the response. With flush, it also reports a failure to send the last bytes.
func (o *output) send(x *rest.Exchange, status int, flush bool) error {
	values := []string{"application/x-amz-json-1.0", strconv.Itoa(len(o.buf)), x.RequestID}
	h := x.Writer.Header()
	if o.xml {
		values[0] = "text/xml"
		h.Set("Cache-Control", "no-store") // the request may be a GET
	}
	// Spelled as AWS spells them, for case-sensitive clients.
	h["Content-Type"], h["Content-Length"], h["x-amzn-RequestId"] = values[:1:1], values[1:2:2], values[2:]
	x.Writer.WriteHeader(status)
	if _, err := x.Writer.Write(o.buf); err != nil || !flush {
		return err
	}
	if err := http.NewResponseController(x.Writer).Flush(); !errors.Is(err, http.ErrNotSupported) {
		return err
	}
	return nil
}

// maxEscapeGrowth bounds how many times longer a body becomes in either protocol: XML writes & as &amp;.
const maxEscapeGrowth = len("&amp;")

// escapedLen returns the length of text in the protocol of the response. text must pass sqsmsg.IsText.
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

// needsBase64 reports whether escaping would make text too long for a response, and base64 would be shorter.
func (c *request) needsBase64(text []byte) bool {
	if c.x.Fits(maxEscapeGrowth * len(text)) {
		return false
	}
	n := c.out.escapedLen(text)
	return !c.x.Fits(n) && n > base64.StdEncoding.EncodedLen(len(text))
}

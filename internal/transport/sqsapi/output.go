package sqsapi

import (
	"encoding/base64"
	"errors"
	"maps"
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/strictjson"
)

// output renders a response in either protocol, without reflection. In JSON every value is followed by a comma, and
// closing a list or object removes the last one.
type output struct {
	awsapi.Writer
	xml bool
}

const namespace = "http://queue.amazonaws.com/doc/2012-11-05/"

// closeJSON ends a list or object.
func (o *output) closeJSON(end string) {
	if last := len(o.Buf) - 1; o.Buf[last] == ',' {
		o.Buf = o.Buf[:last]
	}
	o.Put(end)
}

func (o *output) begin(a *action) {
	if !o.xml {
		o.Put("{")
		return
	}
	o.Begin(namespace, a.name, a.hasResult)
}

func (o *output) end(a *action, requestID string) {
	if !o.xml {
		o.closeJSON("}")
		return
	}
	o.End(a.name, a.hasResult, requestID)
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
		o.Element(name, value)
		return
	}
	o.Put(`"`, name, `":`)
	o.quote(value, ',')
}

// literal renders a number or boolean field.
func (o *output) literal(name, value string) {
	if o.xml {
		o.text(name, value)
	} else {
		o.Put(`"`, name, `":`, value, ",")
	}
}

// list renders a list around items. In XML, lists and maps have no enclosing element.
func (o *output) list(name string, items func()) { o.group(name, `":[`, "],", items) }

// mapping renders a map around pairs.
func (o *output) mapping(name string, pairs func()) { o.group(name, `":{`, "},", pairs) }

func (o *output) group(name, begin, end string, content func()) {
	if !o.xml {
		o.Put(`"`, name, begin)
		defer o.closeJSON(end)
	}
	content()
}

// item renders an object in a list. element is its name in XML.
func (o *output) item(element string, fields func()) {
	if o.xml {
		o.Parent(element, fields)
		return
	}
	o.Put("{")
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
	o.Buf = append(o.Buf, '"')
	for {
		n := strictjson.PlainPrefixLen(text)
		o.Buf = append(o.Buf, text[:n]...)
		if n == len(text) {
			break
		}
		switch c := text[n]; {
		case c >= ' ':
			o.Buf = append(o.Buf, '\\', c)
		case c >= '\b' && c <= '\r' && c != '\v':
			o.Buf = append(o.Buf, '\\', "btnvfr"[c-'\b'])
		default:
			o.Buf = append(o.Buf, '\\', 'u', '0', '0', digits[c>>4], digits[c&15])
		}
		text = text[n+1:]
	}
	o.Buf = append(o.Buf, '"', after)
}

// failure replaces the response by an error.
func (o *output) failure(x *rest.Exchange, e *Error) {
	o.Buf = o.Buf[:0]
	if !o.xml {
		x.Writer.Header()["x-amzn-query-error"] = []string{e.Code + ";" + e.Fault()}
		o.Put("{")
		o.text("__type", e.Type)
		o.text("message", awsapi.Printable(e.Message))
		o.closeJSON("}")
		return
	}
	o.FailureWithDetail(namespace, e, x.RequestID)
}

// send writes the response. With flush, it also reports a failure to send the last bytes.
func (o *output) send(x *rest.Exchange, status int, flush bool) error {
	contentType := "application/x-amz-json-1.0"
	if o.xml {
		contentType = awsapi.ContentTypeXML
	}
	if err := o.Send(x, status, contentType); err != nil || !flush {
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
			n += awsapi.EscapedLen(c) - 1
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

package awsapi

import (
	"strconv"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// Writer builds a response. All methods but Put and Send write the XML of the Query protocol.
type Writer struct{ Buf []byte }

// ContentTypeXML is the content type of the Query protocol's responses.
const ContentTypeXML = "text/xml"

// Put appends text without escaping it.
func (w *Writer) Put(parts ...string) {
	for _, p := range parts {
		w.Buf = append(w.Buf, p...)
	}
}

// Begin starts the response to an action.
func (w *Writer) Begin(namespace, action string, hasResult bool) {
	w.Put(`<?xml version="1.0"?><`, action, `Response xmlns="`, namespace, `">`)
	if hasResult {
		w.Put("<", action, "Result>")
	}
}

// End completes the response that Begin has started.
func (w *Writer) End(action string, hasResult bool, requestID string) {
	if hasResult {
		w.Put("</", action, "Result>")
	}
	w.Parent("ResponseMetadata", func() { w.Text("RequestId", requestID) })
	w.Put("</", action, "Response>")
}

// Element writes an element. value must pass sqsmsg.IsText.
func (w *Writer) Element(name string, value []byte) {
	w.Put("<", name, ">")
	w.escapeXML(value)
	w.Put("</", name, ">")
}

// Text is like Element, but omits an empty value.
func (w *Writer) Text(name, value string) {
	if value != "" {
		w.Element(name, []byte(value))
	}
}

// Parent writes an element around its children.
func (w *Writer) Parent(name string, children func()) {
	w.Put("<", name, ">")
	children()
	w.Put("</", name, ">")
}

// Failure replaces the response by an error, in the form of SNS and STS.
func (w *Writer) Failure(namespace string, e *Error, requestID string) {
	w.failure(namespace, e, requestID, "")
}

// FailureWithDetail is like Failure, and adds the empty Detail element that only SQS sends.
func (w *Writer) FailureWithDetail(namespace string, e *Error, requestID string) {
	w.failure(namespace, e, requestID, "<Detail/>")
}

func (w *Writer) failure(namespace string, e *Error, requestID, detail string) {
	w.Buf = w.Buf[:0]
	w.Begin(namespace, "Error", false)
	w.Parent("Error", func() {
		w.Text("Type", e.Fault())
		w.Text("Code", e.Code)
		w.Text("Message", Printable(e.Message))
		w.Put(detail)
	})
	w.Text("RequestId", requestID)
	w.Put("</ErrorResponse>")
}

// Send writes the response to the client.
func (w *Writer) Send(x *rest.Exchange, status int, contentType string) error {
	values := []string{contentType, strconv.Itoa(len(w.Buf)), x.RequestID}
	h := x.Writer.Header()
	if contentType == ContentTypeXML {
		h.Set("Cache-Control", "no-store") // the request may be a GET
	}
	// Spelled as AWS spells them, for case-sensitive clients.
	h["Content-Type"], h["Content-Length"], h["x-amzn-RequestId"] = values[:1:1], values[1:2:2], values[2:]
	x.Writer.WriteHeader(status)
	_, err := x.Writer.Write(w.Buf)
	return err
}

// xmlEscapes includes the carriage return, which parsers would otherwise turn into a line feed.
var xmlEscapes = [256]string{'&': "&amp;", '<': "&lt;", '>': "&gt;", '\r': "&#xD;"}

func (w *Writer) escapeXML(text []byte) {
	done := 0
	for i, c := range text {
		if escape := xmlEscapes[c]; escape != "" {
			w.Buf, done = append(append(w.Buf, text[done:i]...), escape...), i+1
		}
	}
	w.Buf = append(w.Buf, text[done:]...)
}

// EscapedLen returns the length of a byte in XML.
func EscapedLen(c byte) int { return max(len(xmlEscapes[c]), 1) }

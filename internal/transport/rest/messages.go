package rest

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/transport/forwarded"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// frameOf converts a delivery to a frame. JSON is rendered from frames too.
func (s *server) frameOf(r *http.Request, d *logview.Delivery) *wire.Frame {
	f := framing.FromDelivery(d)
	framing.HideSource(f, catalog.CallerOf(r.Context()).Visible)
	if f.Reference != nil {
		f.Reference.URL = s.absoluteURL(r, f.Reference.URL)
	}
	return f
}

// absoluteURL prefixes a presigned URL that is only a path with the address that the client used.
func (s *server) absoluteURL(r *http.Request, url string) string {
	if !strings.HasPrefix(url, "/") {
		return url
	}
	if s.BaseURL != "" {
		return strings.TrimSuffix(s.BaseURL, "/") + url
	}
	plainHost := r.Host != "" && strings.IndexFunc(r.Host, func(c rune) bool {
		return (c < '0' || c > '9') && (c < 'A' || c > 'Z') && (c < 'a' || c > 'z') && !strings.ContainsRune(".:-_[]", c)
	}) < 0
	if !plainHost {
		return url
	}
	return forwarded.Scheme(r) + "://" + r.Host + url
}

// messageOf renders one message of a frame. A message that cannot be read carries the error.
func messageOf(f *wire.Frame, d *wire.Delivered, err error) wire.Message {
	out := wire.Message{
		ID: d.ID.String(), Headers: d.Headers.Map(), DedupID: string(d.DedupID), Attempt: d.Attempt,
		CreatedAt: wire.Time(d.Created), VisibleAt: wire.Time(d.Visible), ExpiresAt: wire.Time(d.Expires),
		ClaimExpiresAt: wire.Time(d.ClaimExpires), LastAttempt: d.LastAttempt, RunAlone: d.RunAlone,
	}
	markNamed(&out)
	if f.Claimed {
		out.Receipt = d.Receipt.String()
	}
	out.Key, out.KeyBase64 = textOrBase64(d.Key)
	switch {
	case err != nil:
		out.Error = wire.ErrorOf(err)
	case f.Reference != nil:
		out.Reference = framing.Reference(f, d)
	default:
		out.Body, out.BodyBase64 = bodyText(d.Body)
	}
	return out
}

// markNamed turns the header of a replacement into the field Named, so that a message has only the headers that it was sent with.
func markNamed(m *wire.Message) {
	m.Named = m.DedupID != "" && m.Headers[queue.HeaderName] == m.DedupID
	if m.Named {
		delete(m.Headers, queue.HeaderName)
	}
}

func textOrBase64(b []byte) (text, b64 string) {
	if utf8.Valid(b) {
		return string(b), ""
	}
	return "", base64.StdEncoding.EncodeToString(b)
}

func bodyText(b []byte) (text, b64 *string) {
	t, encoded := textOrBase64(b)
	if encoded != "" {
		return nil, &encoded
	}
	return &t, nil
}

// shrink copies the delivered records out of their batch if that saves more than half of the bytes. Smaller savings are
// not worth the copy and recompressing the blocks at both ends. If slicing fails, the whole batch is sent. The caller
// must recycle the returned buffer, if any, after sending the frame.
//
// With exact the records are always copied, and the caller must not send the frame after a failure, because the rest of the
// batch may belong to another topic. The buffer is nil if the frame is left unchanged.
func (s *server) shrink(f *wire.Frame, exact bool) (*bytes.Buffer, error) {
	if f.Kind != wire.FrameBatch || f.Reference != nil {
		return nil, nil
	}
	header, err := batch.ParseHeader(f.Payload)
	if err != nil || header.Records == f.Count {
		return nil, err
	}
	index := f.Opened
	if index == nil {
		if index, err = batch.OpenIndex(f.Payload); err != nil {
			return nil, err
		}
	}
	_, bodies := index.Span(int(f.First), f.Count)
	entries := int64(header.PrefixLen()) * int64(f.Count) / int64(header.Records)
	if !exact && 2*(bodies+entries) >= int64(len(f.Payload)) {
		return nil, nil
	}
	buf := s.buffer()
	buf.Grow(int(bodies+entries) + batch.HeaderSize)
	sliced, err := index.Slice(buf.AvailableBuffer(), f.Payload, int(f.First), f.Count, s.ids.Nonce())
	if err != nil {
		s.recycle(buf)
		return nil, err
	}
	buf.Write(sliced)
	f.First, f.Payload, f.Opened = 0, buf.Bytes(), nil
	return buf, nil
}

// A claim returns the messages that fit in the response and releases the rest. A read-only request ends its page early
// or, if the limit is Deps.MaxResponseBytes, fails with an error that asks the client to request fewer messages.

// trailerBytes is reserved for the fields after a list of messages, such as the results of a claim's piggybacked acks.
const trailerBytes = 16 << 10

// exceedsLimit reports whether a response of n bytes is too large.
func (s *server) exceedsLimit(n int) bool {
	return s.MaxResponseBytes > 0 && int64(n)+trailerBytes > s.MaxResponseBytes
}

func (s *server) responseTooLarge() error {
	return &queue.Error{
		Op: "send response", Kind: queue.KindTooLarge, Code: queue.CodeTooLarge, Field: "limit", Limit: s.MaxResponseBytes,
		Message: fmt.Sprintf("limit: the response would exceed %d bytes; ask for fewer entries", s.MaxResponseBytes),
	}
}

// receiptsOf returns one receipt for all messages of each frame.
func receiptsOf(frames []*wire.Frame) []queue.Receipt {
	out := make([]queue.Receipt, len(frames))
	for i, f := range frames {
		out[i] = queue.Receipt{Segment: f.Segment, Claim: f.Claim, Lo: f.Offset, Hi: f.Offset + queue.Offset(f.Count)}
	}
	return out
}

// sendFrames sends the binary stream, and returns the receipts of the messages that did not fit. Large batches that are
// sent whole are not copied.
func (s *server) sendFrames(w http.ResponseWriter, frames []*wire.Frame, env envelope) (unsent []queue.Receipt, err error) {
	total := 0
	heads := make([][]byte, len(frames))
	var sliced []*bytes.Buffer
	defer func() {
		for _, buf := range sliced {
			s.recycle(buf)
		}
	}()
	rw, _ := w.(*responseWriter)
	exact := rw != nil && rw.token.scopeOf(readerRights()...) != ""
	for i, f := range frames {
		buf, err := s.shrink(f, exact)
		if err != nil && exact { // otherwise the whole batch is sent
			return nil, err
		}
		if buf != nil {
			sliced = append(sliced, buf)
		}
		heads[i] = f.AppendHeader(nil)
		size := len(heads[i]) + len(f.Payload)
		if i > 0 && s.exceedsLimit(total+size) {
			if env.mustFit {
				return nil, s.responseTooLarge()
			}
			unsent, frames = receiptsOf(frames[i:]), frames[:i]
			break
		}
		total += size
	}
	w.Header().Set("Content-Type", wire.MediaTypeBatch)
	w.Header().Set("Content-Length", strconv.Itoa(total))
	w.WriteHeader(http.StatusOK)
	if err := s.writeFrames(w, heads, frames); err != nil {
		return nil, err
	}
	return unsent, nil
}

// maxCopiedPayloadBytes is the size up to which copying a frame's payload is cheaper than its own system calls. Two
// such payloads and their headers fit into writeChunkBytes.
const maxCopiedPayloadBytes = 120 << 10

// writeFrames writes frames with their encoded headers. It coalesces them into writes of up to writeChunkBytes, because
// net/http buffers only 4 KiB, and each system call may wake the client.
func (s *server) writeFrames(w http.ResponseWriter, heads [][]byte, frames []*wire.Frame) error {
	buf := s.buffer()
	defer s.recycle(buf)
	for i, f := range frames {
		large := len(f.Payload) > maxCopiedPayloadBytes || len(frames) == 1 // a single frame has nothing to coalesce with
		if !large && buf.Len()+len(heads[i])+len(f.Payload) > writeChunkBytes {
			if err := emit(w, buf); err != nil {
				return err
			}
		}
		buf.Write(heads[i])
		if !large {
			buf.Write(f.Payload)
		}
		if large || i == len(frames)-1 {
			if err := emit(w, buf); err != nil {
				return err
			}
		}
		if large {
			if _, err := w.Write(f.Payload); err != nil {
				return err
			}
		}
	}
	return nil
}

// sendMessages sends JSON, and returns the receipts of the messages that did not fit. It streams the response, so that
// large bodies are not in memory twice, unless Deps.MaxResponseBytes requires rendering it completely first.
func (s *server) sendMessages(w http.ResponseWriter, frames []*wire.Frame, env envelope) (unsent []queue.Receipt, err error) {
	buf := s.newJSONStream(w)
	defer s.recycle(buf.Buffer)
	buf.WriteString(`{"` + env.field + `":[`)
	first := true
	for i, f := range frames {
		framing.EachMessage(f, func(d wire.Delivered, readErr error) {
			if err != nil || unsent != nil {
				return
			}
			fits := false
			if fits, err = s.addMessage(buf, first, f, d, readErr); err == nil && !fits {
				unsent = receiptsOf(frames[i:])
				unsent[0].Lo = d.ID.Offset
				return
			}
			first = false
			if err == nil && buf.to != nil && buf.Len() >= flushBytes {
				buf.flush(nil)
				err = buf.err
			}
		})
	}
	if unsent != nil && env.resume != nil {
		env.trailing, env.extraFields = nil, env.resume(queue.MessageID{Segment: unsent[0].Segment, Offset: unsent[0].Lo})
	}
	for i := 0; i < len(env.trailing) && err == nil; i, first = i+1, false {
		if !first {
			buf.WriteByte(',')
		}
		err = encodeJSON(buf.Buffer, &env.trailing[i])
	}
	switch {
	case err != nil:
		return nil, err
	case env.mustFit && s.MaxResponseBytes > 0 && (unsent != nil || len(env.trailing) > 0 && s.exceedsLimit(buf.Len())):
		return nil, s.responseTooLarge()
	}
	buf.WriteByte(']')
	buf.WriteString(env.extraFields)
	buf.WriteString("}\n")
	return unsent, buf.end(w)
}

// sendMessage sends the one message of a frame as JSON.
func (s *server) sendMessage(w http.ResponseWriter, f *wire.Frame) (err error) {
	buf := s.newJSONStream(w)
	defer s.recycle(buf.Buffer)
	framing.EachMessage(f, func(d wire.Delivered, readErr error) { _, err = s.addMessage(buf, true, f, d, readErr) })
	if err != nil {
		return err
	}
	return buf.end(w)
}

// addMessage appends a message and a line break to buf if they fit in the response. The first message is always added,
// or the subscription would be stuck; if its text needs too many escapes, it is sent in base64.
func (s *server) addMessage(buf *jsonStream, first bool, f *wire.Frame, d wire.Delivered, readErr error) (fits bool, err error) {
	start := buf.Len()
	if !first {
		buf.WriteByte(',')
	}
	if readErr == nil && f.Reference == nil { // measure first, because a streamed body cannot be taken back
		if fits, shorterInBase64 := measure(f.Claimed, &d, s.remainingBytes(buf.size())); fits || first {
			return true, renderWithBody(buf, f.Claimed, &d, shorterInBase64)
		}
	} else if err = renderMessage(buf, f, d, readErr); err != nil || first || s.remainingBytes(buf.size()) >= 0 {
		return true, err
	}
	buf.Truncate(start)
	return false, nil
}

// renderMessage appends one message and a line break.
func renderMessage(buf *jsonStream, f *wire.Frame, d wire.Delivered, err error) error {
	if err != nil || f.Reference != nil {
		return encodeJSON(buf.Buffer, messageOf(f, &d, err))
	}
	return renderWithBody(buf, f.Claimed, &d, false)
}

func renderWithBody(buf *jsonStream, claimed bool, d *wire.Delivered, inBase64 bool) error {
	body := len(d.Body)
	var flush func([]byte) []byte
	if buf.to != nil && body > 2*flushBytes {
		body, flush = 2*flushBytes, buf.flush
	}
	buf.Grow(messageOverhead + body + body/8) // few characters need escapes
	buf.Write(append(appendMessage(buf.AvailableBuffer(), claimed, d, inBase64, flush), '\n'))
	return buf.err
}

// jsonStream buffers the unsent part of a JSON response.
type jsonStream struct {
	*bytes.Buffer
	// to receives the response as it grows. It is nil if the response must be rendered completely first.
	to   http.ResponseWriter
	sent int
	err  error
}

// newJSONStream begins a JSON response. The caller must recycle its buffer.
func (s *server) newJSONStream(w http.ResponseWriter) *jsonStream {
	w.Header().Set("Content-Type", wire.MediaTypeJSON)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if s.MaxResponseBytes > 0 {
		w = nil
	}
	return &jsonStream{Buffer: s.buffer(), to: w}
}

// size returns the length of the response so far.
func (js *jsonStream) size() int { return js.sent + js.Len() }

// flush sends the buffered bytes followed by part, and returns the emptied buffer.
func (js *jsonStream) flush(part []byte) []byte {
	js.Write(part)
	js.sent += js.Len()
	js.err = cmp.Or(js.err, emit(js.to, js.Buffer))
	return js.AvailableBuffer()
}

// end sends the rest. A response that has not begun gets a length, because the end of a chunked one is another write, for which the client waits.
func (js *jsonStream) end(w http.ResponseWriter) error {
	if js.sent == 0 {
		w.Header().Set("Content-Length", strconv.Itoa(js.Len()))
	}
	return emit(w, js.Buffer)
}

func emit(w http.ResponseWriter, buf *bytes.Buffer) error {
	_, err := w.Write(buf.Bytes())
	buf.Reset()
	return err
}

// envelope describes the JSON object around a list of messages.
type envelope struct {
	field string
	// extraFields follow the list. They are encoded JSON, each with a leading comma.
	extraFields string
	// trailing are appended to the list.
	trailing []wire.Message
	// mustFit makes the request fail unless all messages fit in Deps.MaxResponseBytes.
	mustFit bool
	// resume, if set, returns the fields that replace trailing and extraFields when the messages from next on did not
	// fit.
	resume func(next queue.MessageID) string
}

// Response limits and the memory budget count encoded bytes: JSON needs six bytes for a control character, and base64
// four bytes for every three.

// maxEscapedBytes is the longest form of one byte in a JSON string.
const maxEscapedBytes = len(`\u0000`)

// remainingBytes returns how many more bytes of encoded messages fit in a response that already has used bytes.
func (s *server) remainingBytes(used int) int {
	return int(cmp.Or(s.MaxResponseBytes, queue.MaxClaimBytes)) - trailerBytes - used
}

// escapedLen returns the number of bytes that appendEscaped appends for text.
func escapedLen[T string | []byte](text T) int {
	n := len(text)
	for i := range len(text) {
		switch c := text[i]; {
		case c == '"', c == '\\', c == '\b', c == '\f', c == '\n', c == '\r', c == '\t':
			n++
		case c < ' ':
			n += maxEscapedBytes - 1
		case c == 0xe2 && i+2 < len(text) && text[i+1] == 0x80 && text[i+2]&^1 == 0xa8:
			n += maxEscapedBytes - 3
		}
	}
	return n
}

// encodedLen returns the length of a body or key in JSON: as text if it is UTF-8, and otherwise in base64.
func encodedLen(b []byte) int {
	if utf8.Valid(b) {
		return escapedLen(b)
	}
	return base64.StdEncoding.EncodedLen(len(b))
}

// measure reports whether a message with its body fits in limit bytes and, if not, whether base64 would shorten the
// body. It does not scan a message that would fit even if every byte were escaped.
func measure(claimed bool, d *wire.Delivered, limit int) (fits, shorterInBase64 bool) {
	if messageOverhead+maxEscapedBytes*(len(d.Body)+len(d.Key)+len(d.Headers)+len(d.DedupID)) <= limit {
		return true, false
	}
	bare := *d
	bare.Body = nil
	body := encodedLen(d.Body)
	if len(appendMessage(nil, claimed, &bare, !utf8.Valid(d.Body), nil))+body <= limit {
		return true, false
	}
	return false, body > base64.StdEncoding.EncodedLen(len(d.Body))
}

// bodyForm is how a response represents the body of a delayed message.
type bodyForm int

const (
	bodyAsIs bodyForm = iota
	// bodyInBase64 is for text that has too many escapes.
	bodyInBase64
	// bodyOmitted is for a body that fits in no response. A delayed message has no reference to send instead.
	bodyOmitted
)

// delayedSize returns the approximate length of a delayed message in JSON, and the form of its body.
func (s *server) delayedSize(m *delay.Message) (size int, form bodyForm) {
	size = messageOverhead + encodedLen(m.Key)
	for name, value := range m.Headers {
		size += escapedLen(name) + escapedLen(value) + len(`"":"",`)
	}
	body, encoded := encodedLen(m.Body), base64.StdEncoding.EncodedLen(len(m.Body))
	switch limit := s.remainingBytes(size); {
	case body <= limit:
		return size + body, bodyAsIs
	case encoded <= limit:
		return size + encoded, bodyInBase64
	}
	return size, bodyOmitted
}

// delayedListing returns the options for a page of unexpired delayed messages with their bodies, bounded by its encoded
// size.
func (s *server) delayedListing(c *requestContext, cursor string, limit int) delay.ListOptions {
	size := func(m *delay.Message) int64 {
		size, _ := s.delayedSize(m)
		return int64(size)
	}
	return delay.ListOptions{
		Cursor: cursor, Limit: limit, Bodies: true, BodyBytes: c.bodyBytes, Unexpired: true, Size: size, MaxBytes: int64(s.remainingBytes(0)),
	}
}

// delayedMessages converts delayed messages with their bodies, and reserves the memory of their JSON.
func (s *server) delayedMessages(c *requestContext, page ...delay.Message) ([]wire.Message, error) {
	out, total, identify := make([]wire.Message, len(page)), 0, s.addSQSMessageID(c)
	for i := range page {
		m := &page[i]
		truncated := c.bodyBytes != nil && m.Err == nil && int64(len(m.Body)) < m.Size
		if truncated {
			m.Body = trimPartialRune(m.Body)
		}
		size, form := s.delayedSize(m)
		hasBody := form != bodyOmitted && (c.bodyBytes != nil || m.Size <= queue.MaxInlineMessageBytes)
		out[i], total = delayedMessage(m, hasBody), total+size
		if form == bodyInBase64 {
			out[i].Body, out[i].BodyBase64 = nil, new(base64.StdEncoding.EncodeToString(m.Body))
		}
		out[i].Truncated = truncated
		identify(&out[i])
	}
	return out, reserveMemory(c.w, c.Request, total)
}

// reserveMemory counts n more bytes of a response against Deps.BodyBytes.
func reserveMemory(w http.ResponseWriter, r *http.Request, n int) error {
	return w.(*responseWriter).memory.reserveResponse(r.Context(), int64(n))
}

package rest

import (
	"bytes"
	"cmp"
	"fmt"
	"net/http"

	"github.com/spillway-mq/spillway/internal/engine/consume/framing"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A claim returns the messages that fit into the response and releases the others. Calls that only read end their page early or,
// if Deps.MaxResponseBytes is the limit, fail and ask for fewer messages.

// closingBytes is reserved for what follows the messages of a list: for a claim the results of its receipts.
const closingBytes = 16 << 10

// over reports whether n bytes exceed the limit of a response.
func (s *server) over(n int) bool {
	return s.MaxResponseBytes > 0 && int64(n)+closingBytes > s.MaxResponseBytes
}

func (s *server) tooMuch() error {
	return &queue.Error{
		Op: "answer", Kind: queue.KindTooLarge, Code: queue.CodeTooLarge, Field: "limit", Limit: s.MaxResponseBytes,
		Message: fmt.Sprintf("limit: the response would exceed %d bytes; ask for fewer entries", s.MaxResponseBytes),
	}
}

// receiptsOf are the receipts of all messages of frames.
func receiptsOf(frames []*wire.Frame) []queue.Receipt {
	out := make([]queue.Receipt, len(frames))
	for i, f := range frames {
		out[i] = queue.Receipt{Segment: f.Segment, Claim: f.Claim, Lo: f.Offset, Hi: f.Offset + queue.Offset(f.Count)}
	}
	return out
}

// sendFrames sends the binary stream. Batches that are sent whole are not copied. left are the messages that did not fit.
func (s *server) sendFrames(w http.ResponseWriter, frames []*wire.Frame, l listing) (left []queue.Receipt, err error) {
	total := 0
	heads := make([][]byte, len(frames))
	var cut []*bytes.Buffer
	defer func() {
		for _, buf := range cut {
			s.recycle(buf)
		}
	}()
	a, _ := w.(*answer)
	exact := a != nil && a.token.Scope() != ""
	for i, f := range frames {
		buf, err := s.shrink(f, exact)
		if err != nil {
			return nil, err
		}
		if buf != nil {
			cut = append(cut, buf)
		}
		heads[i] = f.AppendHeader(nil)
		size := len(heads[i]) + len(f.Payload)
		if i > 0 && s.over(total+size) {
			if l.whole {
				return nil, s.tooMuch()
			}
			left, frames = receiptsOf(frames[i:]), frames[:i]
			break
		}
		total += size
	}
	w.Header().Set("Content-Type", wire.MediaTypeBatch)
	w.Header().Set("Content-Length", fmt.Sprint(total))
	w.WriteHeader(http.StatusOK)
	for i, f := range frames {
		if _, err := w.Write(heads[i]); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.Payload); err != nil {
			return nil, err
		}
	}
	return left, nil
}

// sendMessages sends JSON, in parts, so that a large response is not in memory a second time. With MaxResponseBytes it is
// rendered completely first. left are the messages that did not fit.
func (s *server) sendMessages(w http.ResponseWriter, frames []*wire.Frame, l listing) (left []queue.Receipt, err error) {
	buf := s.newPage(w)
	defer s.recycle(buf.Buffer)
	buf.WriteString(`{"` + l.field + `":[`)
	first := true
	for i, f := range frames {
		framing.EachMessage(f, func(d wire.Delivered, unread error) {
			if err != nil || left != nil {
				return
			}
			fits := false
			if fits, err = s.addMessage(buf, first, f, d, unread); err == nil && !fits {
				left = receiptsOf(frames[i:])
				left[0].Lo = d.ID.Offset
				return
			}
			first = false
			if err == nil && buf.to != nil && buf.Len() >= flushBytes {
				buf.flush(nil)
				err = buf.err
			}
		})
	}
	if left != nil && l.resume != nil {
		l.after, l.more = nil, l.resume(queue.MessageID{Segment: left[0].Segment, Offset: left[0].Lo})
	}
	for i := 0; i < len(l.after) && err == nil; i, first = i+1, false {
		if !first {
			buf.WriteByte(',')
		}
		err = encodeJSON(buf.Buffer, &l.after[i])
	}
	switch {
	case err != nil:
		return nil, err
	case l.whole && s.MaxResponseBytes > 0 && (left != nil || len(l.after) > 0 && s.over(buf.Len())):
		return nil, s.tooMuch()
	}
	buf.WriteByte(']')
	buf.WriteString(l.more)
	buf.WriteString("}\n")
	return left, emit(w, buf.Buffer)
}

// sendMessage sends the one message of a frame as JSON.
func (s *server) sendMessage(w http.ResponseWriter, f *wire.Frame) (err error) {
	buf := s.newPage(w)
	defer s.recycle(buf.Buffer)
	framing.EachMessage(f, func(d wire.Delivered, unread error) { _, err = s.addMessage(buf, true, f, d, unread) })
	if err != nil {
		return err
	}
	return emit(w, buf.Buffer)
}

// addMessage appends a message and a line break to buf if they fit into the response. The first message always does, or the
// subscription would be stuck: if its text needs too many escapes it is sent in base64.
func (s *server) addMessage(buf *page, first bool, f *wire.Frame, d wire.Delivered, unread error) (fits bool, err error) {
	start := buf.Len()
	if !first {
		buf.WriteByte(',')
	}
	if unread == nil && f.Reference == nil { // a body is measured first, because it is sent in parts
		if fits, shorterInBase64 := measure(f.Claimed, &d, s.room(buf.size())); fits || first {
			return true, renderWithBody(buf, f.Claimed, &d, shorterInBase64)
		}
	} else if err = renderMessage(buf, f, d, unread); err != nil || first || s.room(buf.size()) >= 0 {
		return true, err
	}
	buf.Truncate(start)
	return false, nil
}

// renderMessage appends one message and a line break.
func renderMessage(buf *page, f *wire.Frame, d wire.Delivered, err error) error {
	if err != nil || f.Reference != nil {
		return encodeJSON(buf.Buffer, messageOf(f, &d, err))
	}
	return renderWithBody(buf, f.Claimed, &d, false)
}

func renderWithBody(buf *page, claimed bool, d *wire.Delivered, inBase64 bool) error {
	body := len(d.Body)
	var flush func([]byte) []byte
	if buf.to != nil && body > 2*flushBytes {
		body, flush = 2*flushBytes, buf.flush
	}
	buf.Grow(messageRoom + body + body/8) // few characters need escapes
	buf.Write(append(appendMessageAs(buf.AvailableBuffer(), claimed, d, inBase64, flush), '\n'))
	return buf.err
}

// page is the part of a response that is not sent yet.
type page struct {
	*bytes.Buffer
	// to gets it as it grows; nil if it has to be complete first.
	to   http.ResponseWriter
	sent int
	err  error
}

// newPage begins a response in JSON. The caller recycles its buffer.
func (s *server) newPage(w http.ResponseWriter) *page {
	w.Header().Set("Content-Type", wire.MediaTypeJSON)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if s.MaxResponseBytes > 0 {
		w = nil
	}
	return &page{Buffer: s.buffer(), to: w}
}

// size is the length of the response so far.
func (p *page) size() int { return p.sent + p.Len() }

// flush sends what there is, and part after it.
func (p *page) flush(part []byte) []byte {
	p.Write(part)
	p.sent += p.Len()
	p.err = cmp.Or(p.err, emit(p.to, p.Buffer))
	return p.AvailableBuffer()
}

func emit(w http.ResponseWriter, buf *bytes.Buffer) error {
	_, err := w.Write(buf.Bytes())
	buf.Reset()
	return err
}

package rest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"mime"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// mediaType returns the Content-Type without parameters, or "" if there is none.
func mediaType(r *http.Request) (string, error) {
	header := r.Header.Get("Content-Type")
	if header == "" || header == wire.MediaTypeJSON || header == wire.MediaTypeBatch {
		return header, nil // the usual values need no parsing
	}
	media, params, err := mime.ParseMediaType(header)
	if err != nil {
		return "", unsupported("Content-Type", "cannot be read")
	}
	if charset, ok := params["charset"]; ok && !strings.EqualFold(charset, "utf-8") {
		return "", unsupported("Content-Type", "charset must be utf-8")
	}
	return media, nil
}

func unsupported(header, what string) error {
	return &queue.Error{
		Kind: queue.KindInvalid, Code: queue.CodeUnsupportedMediaType, Field: header,
		Message: header + ": " + what,
	}
}

// readBody reads a request's body, at most queue.MaxRequestBytes. The caller may put the buffer into s.bodies.
func (s *server) readBody(rw *responseWriter, r *http.Request) (*bytes.Buffer, error) {
	if r.ContentLength > queue.MaxRequestBytes {
		return nil, queue.TooLarge("request", queue.MaxRequestBytes, r.ContentLength)
	}
	if err := decompress(r); err != nil {
		return nil, err
	}
	buf, err := s.reserveAndRead(rw, r)
	_, tooLarge := errors.AsType[*http.MaxBytesError](err)
	_, known := errors.AsType[*queue.Error](err)
	switch {
	case err == nil:
		return buf, nil
	case tooLarge:
		return nil, queue.TooLarge("request", queue.MaxRequestBytes, queue.MaxRequestBytes+1)
	case known:
		return nil, err
	case r.Context().Err() != nil || errors.Is(err, io.ErrUnexpectedEOF):
		return nil, &queue.Error{Op: "read request", Kind: queue.KindCanceled, Err: err}
	}
	return nil, queue.Invalid("request", nil, "cannot be read")
}

// reserveAndRead reserves memory for the body, and only then takes a buffer and reads it.
func (s *server) reserveAndRead(rw *responseWriter, r *http.Request) (*bytes.Buffer, error) {
	body := http.MaxBytesReader(rw.ResponseWriter, r.Body, queue.MaxRequestBytes) // needs net/http's own writer
	if r.ContentLength < 0 {
		return s.readUnknownLength(r.Context(), rw, body)
	}
	if err := rw.reserveBody(r.Context(), r.ContentLength); err != nil {
		return nil, err
	}
	buf := s.bodies.get(int(r.ContentLength))
	return buf, rw.readReserved(buf, body)
}

// readUnknownLength reserves the maximum of each class of bodies in turn, until the body has ended.
func (s *server) readUnknownLength(ctx context.Context, rw *responseWriter, body io.Reader) (*bytes.Buffer, error) {
	buf := s.bodies.get(unreservedBytes)
	for _, limit := range []int64{unreservedBytes, smallBytes, queue.MaxRequestBytes} {
		rw.memory.releaseBody()
		if err := rw.reserveBody(ctx, limit); err != nil {
			return nil, err
		}
		if err := rw.readReserved(buf, io.LimitReader(body, limit+1-int64(buf.Len()))); err != nil {
			return nil, err
		}
		if int64(buf.Len()) <= limit {
			break
		}
	}
	rw.memory.shrinkBody(int64(buf.Len()))
	return buf, nil
}

func (rw *responseWriter) reserveBody(ctx context.Context, n int64) error {
	err := rw.memory.reserveBody(ctx, n)
	rw.deadlines.start = time.Now() // the client could not send while the request waited for memory
	return err
}

// readSend reads the body of a request that adds messages to the topic, and waits for the topic's share of memory.
func (s *server) readSend(c *requestContext) (*bytes.Buffer, error) {
	c.w.send.topic = c.topic
	buf, err := s.readBody(c.w, c.Request)
	if err != nil {
		return nil, err
	}
	if err := c.w.memory.admitSend(c.Context(), c.topic, c.w.deadlines.start); err != nil {
		s.bodies.put(buf)
		return nil, err
	}
	return buf, nil
}

// readJSON reads a JSON body into dst. An empty body counts as an empty object.
func (s *server) readJSON(rw *responseWriter, r *http.Request, dst any) error {
	buf, err := s.readBody(rw, r)
	if err != nil {
		return err
	}
	defer rw.memory.releaseSmallBody()
	defer s.bodies.put(buf)
	return decodeJSON(r, buf.Bytes(), dst, s.json.Decode)
}

// decodeJSON checks the media type of a body and decodes it.
func decodeJSON(r *http.Request, body []byte, dst any, decode func(data []byte, dst any) error) error {
	body = bytes.TrimPrefix(body, []byte("\ufeff")) // RFC 8259 lets a parser ignore a byte order mark
	if len(body) == 0 {
		return nil
	}
	media, err := mediaType(r)
	if err != nil {
		return err
	}
	if media != "" && media != wire.MediaTypeJSON {
		return unsupported("Content-Type", "must be "+wire.MediaTypeJSON)
	}
	switch {
	case bytes.HasPrefix(body, []byte("\x1f\x8b")):
		return queue.Invalid("request", nil, "is compressed with gzip; set Content-Encoding: gzip")
	case bytes.IndexByte(body[:min(len(body), 4)], 0) >= 0: // JSON begins with ASCII, which these encodings pad with zeros
		return queue.Invalid("request", nil, "is UTF-16 or UTF-32; send it as UTF-8")
	}
	return decode(body, dst)
}

// countingBody is a request body that counts the bytes read and applies read deadlines.
type countingBody struct {
	io.ReadCloser
	deadlines *deadlines
	n         int64
	ended     bool
}

// Read implements io.Reader.
func (c *countingBody) Read(p []byte) (int, error) {
	c.deadlines.beforeRead(c.n)
	n, err := c.ReadCloser.Read(p)
	c.n += int64(n)
	c.ended = c.ended || errors.Is(err, io.EOF)
	return n, c.deadlines.afterRead(err)
}

// drain discards the rest of a body that the handler did not need. Many clients send the whole request before they
// read, so closing the connection earlier would show them a reset instead of the response. Draining stops when the
// client pauses, and after the stall timeout at the latest.
func (c *countingBody) drain() {
	if c.ended || c.ReadCloser == http.NoBody {
		return
	}
	connection, end := c.deadlines.connection, time.Now().Add(c.deadlines.stall)
	_ = connection.Flush()
	var err error
	for buf := make([]byte, 32<<10); err == nil && time.Now().Before(end); {
		_ = connection.SetReadDeadline(time.Now().Add(drainIdleTimeout))
		_, err = c.ReadCloser.Read(buf)
	}
}

// wantsFrames reports whether the client prefers a stream of frames to JSON. Wildcards count as JSON, and JSON wins a
// tie: a client that got frames by mistake could not read its messages, and they would stay claimed.
func wantsFrames(r *http.Request) bool {
	if accept := r.Header.Values("Accept"); len(accept) == 1 && accept[0] == wire.MediaTypeBatch {
		return true // the Go SDK's header needs no parsing
	}
	return prefers(r, wire.MediaTypeBatch)
}

// prefers reports whether the Accept header ranks a media type above plain JSON.
func prefers(r *http.Request, mediaType string) bool {
	accept := r.Header.Values("Accept")
	return quality(accept, mediaType) > quality(accept, wire.MediaTypeJSON, "application/*", "*/*")
}

// quality returns the weight (RFC 9110, 12.4.2) of the first of names that the header lists, or 0 if it lists none.
// Pass an encoding or media type first, then the wildcards that cover it.
func quality(header []string, names ...string) float64 {
	switch {
	case len(header) == 0:
		return 0
	case len(header) == 1 && slices.Contains(names, header[0]):
		return 1
	}
	weights := make(map[string]float64)
	for part := range strings.SplitSeq(strings.Join(header, ","), ",") {
		name, params, err := mime.ParseMediaType(part)
		if err != nil {
			continue
		}
		q, err := strconv.ParseFloat(params["q"], 64)
		if err != nil || q < 0 || q > 1 {
			q = 1
		}
		weights[name] = max(weights[name], q)
	}
	for _, name := range names {
		if q, ok := weights[name]; ok {
			return q
		}
	}
	return 0
}

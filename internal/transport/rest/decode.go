package rest

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"mime"
	"net/http"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// mediaType is the Content-Type without parameters; "" if there is none.
func mediaType(r *http.Request) (string, error) {
	header := r.Header.Get("Content-Type")
	if header == "" {
		return "", nil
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

// readBody reads a request's body, at most queue.MaxRequestBytes, into buf.
func readBody(w http.ResponseWriter, r *http.Request, buf *bytes.Buffer) error {
	if r.ContentLength > queue.MaxRequestBytes {
		return queue.TooLarge("request", queue.MaxRequestBytes, r.ContentLength)
	}
	if err := decompress(r); err != nil {
		return err
	}
	err := fill(w, r, buf)
	var tooLarge *http.MaxBytesError
	var known *queue.Error
	switch {
	case err == nil:
		return nil
	case errors.As(err, &tooLarge):
		return queue.TooLarge("request", queue.MaxRequestBytes, queue.MaxRequestBytes+1)
	case errors.As(err, &known):
		return err
	case r.Context().Err() != nil || errors.Is(err, io.ErrUnexpectedEOF):
		return &queue.Error{Op: "read request", Kind: queue.KindCanceled, Err: err}
	}
	return queue.Invalid("request", nil, "cannot be read")
}

// fill reads the body once there is memory for it. One of unknown length counts as the largest, unless it ends soon.
func fill(w http.ResponseWriter, r *http.Request, buf *bytes.Buffer) error {
	a := w.(*answer) // from ServeHTTP; MaxBytesReader looks for the server's own type
	body, length := http.MaxBytesReader(a.ResponseWriter, r.Body, queue.MaxRequestBytes), r.ContentLength
	if length < 0 {
		if _, err := io.CopyN(buf, body, smallBytes); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		length = queue.MaxRequestBytes
	}
	if err := a.memory.take(r.Context(), length); err != nil {
		return err
	}
	a.deadlines.start = time.Now() // the caller could not send while the call waited
	if r.ContentLength > 0 {
		// A little more than the length, so that the end of the body is found without growing the buffer again.
		buf.Grow(int(r.ContentLength) + bytes.MinRead)
	}
	_, err := buf.ReadFrom(body)
	return err
}

// readJSON reads a JSON body into dst. No body at all is an empty object.
func (s *server) readJSON(w http.ResponseWriter, r *http.Request, dst any) error {
	buf := s.buffer()
	defer s.recycle(buf)
	if err := readBody(w, r, buf); err != nil {
		return err
	}
	return decodeJSON(r, buf.Bytes(), dst, s.json.Decode)
}

// decodeJSON checks the media type of a body and decodes it.
func decodeJSON(r *http.Request, body []byte, dst any, decode func(data []byte, dst any) error) error {
	body = bytes.TrimPrefix(body, []byte("\ufeff")) // which RFC 8259 lets a parser ignore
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
		return queue.Invalid("request", nil, "is compressed with gzip; say so with Content-Encoding: gzip")
	case bytes.IndexByte(body[:min(len(body), 4)], 0) >= 0: // of characters that are ASCII, as JSON begins
		return queue.Invalid("request", nil, "is UTF-16 or UTF-32; send it as UTF-8")
	}
	return decode(body, dst)
}

func encodeJSON(buf *bytes.Buffer, v any) error {
	enc := json.NewEncoder(buf)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return &queue.Error{Op: "encode answer", Kind: queue.KindInternal, Err: err}
	}
	return nil
}

// writeJSON answers with v.
func (s *server) writeJSON(w http.ResponseWriter, status int, v any) error {
	buf := s.buffer()
	defer s.recycle(buf)
	if err := encodeJSON(buf, v); err != nil {
		return err
	}
	if s.over(buf.Len()) {
		return s.tooMuch()
	}
	_ = writeBody(w, status, wire.MediaTypeJSON, buf) // if it fails, the caller has disconnected
	return nil
}

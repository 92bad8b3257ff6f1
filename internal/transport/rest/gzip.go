package rest

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/klauspost/compress/gzip"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// minGzipBytes is the least size of a response that is compressed: a smaller one takes one packet either way.
const minGzipBytes = 1400

// compressible are the media types of responses that gzip shortens; batches are compressed already.
var compressible = []string{wire.MediaTypeJSON, mediaTypeYAML}

// zipsFor is s.zips if the caller accepts a compressed response, or else nil.
func (s *server) zipsFor(r *http.Request) *sync.Pool {
	if r.Method == http.MethodHead || quality(r.Header.Values("Accept-Encoding"), "gzip", "*") == 0 {
		return nil
	}
	return &s.zips
}

// compress has the response compressed if its caller accepts that, and size is worth it. It is called before the headers are
// sent.
func (a *answer) compress(size int) {
	h := a.Header()
	if !slices.Contains(compressible, h.Get("Content-Type")) {
		return
	}
	h.Add("Vary", "Accept-Encoding")
	if length, err := strconv.Atoi(h.Get("Content-Length")); err == nil {
		size = length
	}
	if a.zips == nil || size < minGzipBytes {
		return
	}
	h.Del("Content-Length")
	h.Set("Content-Encoding", "gzip")
	a.zip = a.zips.Get().(*gzip.Writer)
	a.zip.Reset(sender{a})
}

// newZip makes a writer for server.zips, which each have some hundred KB.
func newZip() any {
	zip, _ := gzip.NewWriterLevel(io.Discard, gzip.BestSpeed) // fails for an unknown level only
	return zip
}

// sender writes what is compressed.
type sender struct{ a *answer }

func (s sender) Write(b []byte) (int, error) { return s.a.send(b) }

// FlushError ends the response: http.ResponseController calls it, and handlers flush only what is complete.
func (a *answer) FlushError() error {
	if err := a.finish(); err != nil {
		return err
	}
	return http.NewResponseController(a.ResponseWriter).Flush()
}

// finish sends what the compression has kept back.
func (a *answer) finish() error {
	if a.zip == nil {
		return nil
	}
	zip := a.zip
	a.zip = nil
	err := zip.Close()
	zip.Reset(io.Discard) // or it would keep the call
	a.zips.Put(zip)
	return err
}

// decompress makes the body of a request with Content-Encoding that which was compressed.
func decompress(r *http.Request) error {
	switch strings.ToLower(r.Header.Get("Content-Encoding")) {
	case "", "identity":
		return nil
	case "gzip":
		// The limit is for one that never yields anything; a little more than that of what it yields, as gzip can add some.
		source := &source{Reader: io.LimitReader(r.Body, queue.MaxRequestBytes+smallBytes)}
		r.Body, r.ContentLength = &unzipped{Closer: r.Body, source: source}, -1
		return nil
	}
	return unsupported("Content-Encoding", "must be gzip, or none")
}

// source remembers the error that ended it.
type source struct {
	io.Reader
	err error
}

// Read implements io.Reader.
func (s *source) Read(p []byte) (int, error) {
	n, err := s.Reader.Read(p)
	s.err = err
	return n, err
}

// unzipped is a body that was sent compressed.
type unzipped struct {
	io.Closer
	source *source
	zip    *gzip.Reader
}

// Read implements io.Reader. An error is that of the connection, or else the body is not gzip.
func (u *unzipped) Read(p []byte) (n int, err error) {
	if u.zip == nil {
		u.zip, err = gzip.NewReader(u.source)
	}
	if err == nil {
		n, err = u.zip.Read(p)
	}
	switch {
	case err == nil, err == io.EOF && u.zip != nil: //nolint:errorlint // as io.Reader has it
		return n, err
	case u.source.err != nil && !errors.Is(u.source.err, io.EOF):
		return n, u.source.err
	}
	return n, queue.Invalid("request", nil, "is not gzip, which Content-Encoding says, or is cut off")
}

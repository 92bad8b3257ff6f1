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

// minGzipBytes is the size from which a response is compressed. A smaller one fits in one packet anyway.
const minGzipBytes = 1400

// compressible lists the media types that are worth compressing. Batches are already compressed.
var compressible = []string{wire.MediaTypeJSON, mediaTypeYAML}

// gzipWritersFor returns the pool of gzip writers if the client accepts a compressed response, and otherwise nil.
func (s *server) gzipWritersFor(r *http.Request) *sync.Pool {
	if r.Method == http.MethodHead || quality(r.Header.Values("Accept-Encoding"), "gzip", "*") == 0 {
		return nil
	}
	return &s.gzipWriters
}

// compress turns on compression if the client accepts it and the response is large enough. It must be called before the
// headers are sent.
func (rw *responseWriter) compress(size int) {
	h := rw.Header()
	if !slices.Contains(compressible, h.Get("Content-Type")) {
		return
	}
	h.Add("Vary", "Accept-Encoding")
	if length, err := strconv.Atoi(h.Get("Content-Length")); err == nil {
		size = length
	}
	if rw.gzipWriters == nil || size < minGzipBytes {
		return
	}
	h.Del("Content-Length")
	h.Set("Content-Encoding", "gzip")
	rw.gz = rw.gzipWriters.Get().(*gzip.Writer)
	rw.gz.Reset(rawWriter{rw})
}

// newGzipWriter creates a writer for server.gzipWriters. They are pooled because each takes several hundred KB.
func newGzipWriter() any {
	gz, _ := gzip.NewWriterLevel(io.Discard, gzip.BestSpeed) // fails only for an unknown level
	return gz
}

// rawWriter sends the output of the gzip writer to the client.
type rawWriter struct{ rw *responseWriter }

func (w rawWriter) Write(b []byte) (int, error) { return w.rw.writeRaw(b) }

// FlushError is called by http.ResponseController. It ends the gzip stream, so handlers must flush only complete
// responses.
func (rw *responseWriter) FlushError() error {
	if err := rw.finish(); err != nil {
		return err
	}
	return http.NewResponseController(rw.ResponseWriter).Flush()
}

// finish flushes and ends the gzip stream, if there is one.
func (rw *responseWriter) finish() error {
	if rw.gz == nil {
		return nil
	}
	gz := rw.gz
	rw.gz = nil
	err := gz.Close()
	gz.Reset(io.Discard) // so that the pool does not keep the request alive
	rw.gzipWriters.Put(gz)
	return err
}

// decompress replaces the body of a request that has a Content-Encoding with a reader that decompresses it.
func decompress(r *http.Request) error {
	switch strings.ToLower(r.Header.Get("Content-Encoding")) {
	case "", "identity":
		return nil
	case "gzip":
		// The limit stops an endless stream that decompresses to nothing. It is slightly above the limit for the
		// decompressed body, because gzip can enlarge data.
		source := &errorRecorder{Reader: io.LimitReader(r.Body, queue.MaxRequestBytes+smallBytes)}
		r.Body, r.ContentLength = &gzipBody{Closer: r.Body, source: source}, -1
		return nil
	}
	return unsupported("Content-Encoding", "must be gzip, or none")
}

// errorRecorder remembers the error of its last read.
type errorRecorder struct {
	io.Reader
	err error
}

// Read implements io.Reader.
func (r *errorRecorder) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.err = err
	return n, err
}

// gzipBody decompresses a request body.
type gzipBody struct {
	io.Closer
	source *errorRecorder
	gz     *gzip.Reader
}

// Read implements io.Reader. It passes on connection errors, and reports any other error as invalid gzip.
func (b *gzipBody) Read(p []byte) (n int, err error) {
	if b.gz == nil {
		b.gz, err = gzip.NewReader(b.source)
	}
	if err == nil {
		n, err = b.gz.Read(p)
	}
	switch {
	case err == nil, err == io.EOF && b.gz != nil: //nolint:errorlint // as io.Reader has it
		return n, err
	case b.source.err != nil && !errors.Is(b.source.err, io.EOF):
		return n, b.source.err
	}
	return n, queue.Invalid("request", nil, "is truncated or not valid gzip, although Content-Encoding is gzip")
}

// Package console serves the web console, whose source is in the top-level folder console and whose bundle is embedded
// here. The files are public and the same on every server: the page gets all its data from the HTTP API, with the
// user's own token.
//
// Every URL and redirect is relative, so the console works below any path prefix of a reverse proxy.
package console

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/forwarded"
)

// Path is where the console is served.
const Path = "/console/"

// contentSecurityPolicy lets the page load only its own files and call only its own server.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"frame-ancestors 'none'; base-uri 'none'; form-action 'none'"

// mediaTypes replaces package mime, whose results depend on the machine: Windows can report a script as plain text.
var mediaTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".txt":  "text/plain; charset=utf-8",
	".svg":  "image/svg+xml",
	".png":  "image/png",
}

//go:embed dist
var bundle embed.FS

// file is one file of the bundle.
type file struct {
	mediaType, etag   string
	plain, compressed []byte
}

// Handler serves the console's files, and redirects browsers to them. It is safe for concurrent use.
type Handler struct {
	// files returns the files by their URL path. They are compressed at the first request, to keep the start fast.
	files func() (map[string]*file, error)
}

// New returns a handler for the embedded bundle.
func New() *Handler { return &Handler{files: sync.OnceValues(loadFiles)} }

// Matches reports whether r is a request for the console, or comes from a person who opened the server's root in a
// browser.
func (*Handler) Matches(r *http.Request) bool {
	return strings.HasPrefix(r.URL.Path+"/", Path) || r.URL.Path == "/" && isPlainBrowserRequest(r)
}

// isPlainBrowserRequest also checks User-Agent, because some HTTP libraries ask for HTML by default.
func isPlainBrowserRequest(r *http.Request) bool {
	return r.Method == http.MethodGet && r.URL.RawQuery == "" &&
		strings.Contains(r.Header.Get("Accept"), "text/html") && strings.HasPrefix(r.UserAgent(), "Mozilla/")
}

// ServeHTTP serves a request that Matches has accepted.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r.Pattern = Path
	header := w.Header()
	header.Set("Content-Security-Policy", contentSecurityPolicy)
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Referrer-Policy", "no-referrer")
	header.Set("Cache-Control", "no-cache") // the names stay the same across versions, so browsers must revalidate
	switch {
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		header.Set("Allow", "GET, HEAD")
		http.Error(w, "the console supports only GET and HEAD", http.StatusMethodNotAllowed)
	case !strings.HasPrefix(r.URL.Path, Path):
		// http.Redirect would make the location absolute, which drops a proxy's path prefix.
		header.Set("Location", relativePath(r))
		w.WriteHeader(http.StatusFound)
	default:
		h.serveFile(w, r)
	}
}

// relativePath returns Path relative to the URL that the browser has requested.
func relativePath(r *http.Request) string {
	if received := forwarded.ReceivedPath(r); r.URL.Path == "/" && !strings.HasSuffix(received, "/") {
		return path.Base(received) + Path // the request is for a path prefix without its final slash
	}
	return strings.TrimPrefix(Path, "/")
}

func (h *Handler) serveFile(w http.ResponseWriter, r *http.Request) {
	files, err := h.files()
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	f := files[r.URL.Path]
	if f == nil {
		http.Error(w, "the console has no such file", http.StatusNotFound)
		return
	}
	header, content := w.Header(), f.plain
	header.Set("Content-Type", f.mediaType)
	header.Set("ETag", f.etag)
	header.Add("Vary", "Accept-Encoding")
	if len(f.compressed) < len(f.plain) && acceptsGzip(r) && r.Header.Get("Range") == "" {
		header.Set("Content-Encoding", "gzip")
		content = f.compressed
	}
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(content))
}

func acceptsGzip(r *http.Request) bool {
	for coding := range strings.SplitSeq(r.Header.Get("Accept-Encoding"), ",") {
		name, weight, _ := strings.Cut(strings.ReplaceAll(strings.ToLower(coding), " ", ""), ";q=")
		if name == "gzip" {
			q, err := strconv.ParseFloat(weight, 64)
			return err != nil || q > 0
		}
	}
	return false
}

func loadFiles() (map[string]*file, error) {
	files := make(map[string]*file)
	err := fs.WalkDir(bundle, "dist", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			files[Path+strings.TrimPrefix(name, "dist/")], err = loadFile(name)
		}
		return err
	})
	files[Path] = files[Path+"index.html"]
	return files, err
}

func loadFile(name string) (*file, error) {
	mediaType := mediaTypes[path.Ext(name)]
	if mediaType == "" {
		return nil, fmt.Errorf("the console's file %s has no known media type", name)
	}
	plain, err := bundle.ReadFile(name)
	if err != nil {
		return nil, err
	}
	// The level is valid and the buffer accepts every write, so none of these calls can fail.
	var compressed bytes.Buffer
	gz, _ := gzip.NewWriterLevel(&compressed, gzip.BestCompression)
	_, _ = gz.Write(plain)
	_ = gz.Close()
	// The ETag is weak because both encodings share it.
	sum := sha256.Sum256(plain)
	return &file{mediaType: mediaType, etag: fmt.Sprintf(`W/"%x"`, sum[:12]), plain: plain, compressed: compressed.Bytes()}, nil
}

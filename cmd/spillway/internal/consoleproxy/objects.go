package consoleproxy

import (
	"io"
	"net/http"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// isDownload reports whether r is for a presigned URL of the server. A browser that navigates to one cannot send the secret.
func isDownload(r *http.Request) bool {
	return r.Method == http.MethodGet && strings.HasPrefix(r.URL.Path, signedurl.BasePath)
}

// forwardDownload streams a body from the server, which the browser may be unable to reach or to verify. It adds neither token nor
// signature, so only the URL's own signature authorizes it. If it returns an error, nothing has been written to w.
func (p *Proxy) forwardDownload(w http.ResponseWriter, r *http.Request) error {
	key := strings.TrimPrefix(r.URL.EscapedPath(), signedurl.BasePath)
	if err := blob.ValidateKey("key", key); err != nil {
		return err
	}
	// #nosec G704 -- the host is the operator's, and a valid key cannot leave the path
	req, err := http.NewRequestWithContext(r.Context(), http.MethodGet, p.options.Endpoint+signedurl.BasePath+key+"?"+r.URL.RawQuery, http.NoBody)
	if err != nil {
		return queue.Invalid("query", nil, "is not percent-encoded correctly")
	}
	copyHeaders(req.Header, r.Header, []string{"Range", "If-Range"})
	req.Header.Set("Accept-Encoding", "identity") // the browser detects a truncated body by its length
	req.Header.Set("User-Agent", p.options.Client.UserAgent)
	resp, err := p.transport.RoundTrip(req)
	if err != nil {
		return failure("spillway console got no response from "+p.options.Endpoint, true)
	}
	defer resp.Body.Close() //nolint:errcheck // it is only read

	copyHeaders(w.Header(), resp.Header, []string{"Content-Type", "Content-Length", "Content-Range", "Accept-Ranges", "ETag", "Last-Modified"})
	w.Header().Set("Content-Disposition", "attachment")
	w.WriteHeader(resp.StatusCode)
	if _, err := io.Copy(w, resp.Body); err != nil {
		panic(http.ErrAbortHandler) // closing the connection is the only way to show that the body is incomplete
	}
	return nil
}

package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/tempbody"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// minURLLifetime is how long a URL that is handed to the application lasts at least.
const minURLLifetime = 5 * time.Minute

// ErrNoURL is wrapped by the error of Received.URL if no URL yields exactly the body.
var ErrNoURL = errors.New("the body has no URL of its own")

// ContentType returns the media type of the body, which is its header "content-type", or "" if it has none.
func (m *Received) ContentType() string {
	value, _ := contentTypeOf(m.Headers())
	return value
}

// contentTypeOf returns the header "content-type", which producers may spell in any case.
func contentTypeOf(headers map[string]string) (value string, ok bool) {
	if value, ok := headers[queue.HeaderContentType]; ok {
		return value, true
	}
	for name, value := range headers {
		if strings.EqualFold(name, queue.HeaderContentType) {
			return value, true
		}
	}
	return "", false
}

// Open returns the body as a stream, from memory or from the object store. The caller must close the stream, and ctx must
// last as long as the stream is read. The caller may pause for any time: the download resumes where it broke, and
// renews its URL, for which a claimed message needs its claim. A body above 16 MiB is read ahead in parallel ranges,
// through at most 96 MiB of buffers for the whole Client.
//
// The stream ends with io.EOF only if the length and the checksum match. If the body is damaged, it fails with an error of
// KindCorrupt before it yields its last bytes.
func (m *Received) Open(ctx context.Context) (io.ReadCloser, error) {
	if m.Err != nil {
		return nil, m.Err
	}
	if !m.ByReference() {
		return io.NopCloser(bytes.NewReader(m.Body)), nil
	}
	d, err := m.startDownload(ctx)
	if err != nil {
		return nil, err
	}
	return d.stream(ctx)
}

// Bytes returns the whole body, and fetches it if needed, as Save does. It does not set Body.
func (m *Received) Bytes(ctx context.Context) ([]byte, error) {
	if m.Err != nil || !m.ByReference() {
		return m.Body, m.Err
	}
	d, err := m.startDownload(ctx)
	if err != nil {
		return nil, err
	}
	if at := d.current.Load(); at.source == nil {
		return at.data, nil
	}
	body := make(memoryFile, d.size)
	if err := d.copyTo(ctx, body); err != nil {
		return nil, err
	}
	return body, nil
}

// memoryFile is an io.WriterAt of a fixed size.
type memoryFile []byte

func (f memoryFile) WriteAt(b []byte, pos int64) (int, error) { return copy(f[pos:], b), nil }

// Save writes the body to a file, which it creates or replaces. The download resumes and renews its URL as for Open, and
// fetches a body above 16 MiB in parallel ranges. If the checksum differs, it is repeated once and then fails with an error
// of KindCorrupt.
//
// The file appears under path only when it is whole and verified. Until then it has a temporary name in the same directory.
// Like os.WriteFile, Save does not sync the file to disk.
func (m *Received) Save(ctx context.Context, path string) error {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return queue.Invalid("path", nil, "must name a regular file, and %s is none", path)
	}
	partial := filepath.Join(filepath.Dir(path), ".spillway-"+queue.NewIDs(nil).ID()+".partial")
	// #nosec G302 G304 -- the caller chooses the directory, and the umask applies as for os.Create
	file, err := os.OpenFile(partial, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	if err != nil {
		return fmt.Errorf("save the body: %w", err)
	}
	if err := m.fill(ctx, file); err != nil {
		_ = os.Remove(partial)
		return err
	}
	if err := os.Rename(partial, path); err != nil {
		_ = os.Remove(partial)
		return fmt.Errorf("save the body: %w", err)
	}
	return nil
}

// File saves the body as Save does, to a file in os.TempDir that only the current user can read, and returns its path.
// Further calls return the same path. File must not be called concurrently for one message. If it cannot write the file, the error
// is a *TempFolderError, which the handler should return.
//
// A Consumer or Reader removes the file when the message's handler returns. For a message from elsewhere, such as
// Client.Claim, call RemoveFile. If the process is killed first, a later call of File in another process removes it.
func (m *Received) File(ctx context.Context) (path string, err error) {
	if m.file != nil {
		return m.file.Path, nil
	}
	namer := new(tempbody.Namer)
	if m.origin != nil && m.origin.client != nil {
		namer = &m.origin.client.tempBodies
	}
	reserved, err := namer.Reserve()
	if err != nil {
		return "", tempbody.Diagnose(err, max(m.Size, 1))
	}
	file, err := os.OpenFile(reserved.Path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err == nil {
		err = m.fill(ctx, file)
	}
	if err == nil {
		m.file = reserved
		return reserved.Path, nil
	}
	size := max(m.Size, 1)
	if partial, err := os.Stat(reserved.Path); err == nil && m.Size < 0 {
		size = partial.Size() + 1
	}
	_ = reserved.Remove()
	if tempbody.IsAbout(err, reserved.Path) {
		err = tempbody.Diagnose(err, size)
	}
	return "", err
}

// RemoveFile removes the file that File has created. It succeeds if there is none, or if it was moved.
func (m *Received) RemoveFile() error {
	if m.file == nil {
		return nil
	}
	if err := m.file.Remove(); err != nil {
		return fmt.Errorf("remove the body's file: %w", err)
	}
	m.file = nil
	return nil
}

// removeFileOf removes the file of a message whose handler has ended. A failure is not the handler's, and is only logged.
func (c *Client) removeFileOf(m *Received) {
	if err := m.RemoveFile(); err != nil {
		c.logger.Warn("spillway: a temporary file remains", "error", err)
	}
}

// fill writes the body to a new file and closes that.
func (m *Received) fill(ctx context.Context, file *os.File) error {
	err := m.writeTo(ctx, file)
	if closeErr := file.Close(); err == nil && closeErr != nil {
		err = fmt.Errorf("save the body: %w", closeErr)
	}
	return err
}

func (m *Received) writeTo(ctx context.Context, w io.WriterAt) error {
	if m.Err != nil {
		return m.Err
	}
	if !m.ByReference() {
		if _, err := w.WriteAt(m.Body, 0); err != nil {
			return fmt.Errorf("save the body: %w", err)
		}
		return nil
	}
	d, err := m.startDownload(ctx)
	if err != nil {
		return err
	}
	return d.copyTo(ctx, w)
}

// URL returns a presigned URL from which a tool such as curl or ffprobe can read the body, without headers or credentials.
// The URL lasts for at least 5 more minutes, and is a secret until then. Call URL again for a later one. Unlike Open, a
// tool does not verify the body's checksum.
//
// The error wraps ErrNoURL if the body is only a part of an object, as that of a small message is, or if the URL needs
// headers. Use File or Open for such a body.
func (m *Received) URL(ctx context.Context) (string, error) {
	if m.Err != nil {
		return "", m.Err
	}
	s := m.source
	if s == nil || s.whyNoURL() != "" || s.expires.Sub(s.client.clock()) < minURLLifetime {
		if m.origin == nil {
			return "", noURL("it did not come from a server")
		}
		fresh, err := m.renewReference(ctx, 0)
		if err != nil {
			return "", err
		}
		if fresh.source == nil {
			return "", noURL("the server delivers it only inline")
		}
		s = fresh.source
	}
	if reason := s.whyNoURL(); reason != "" {
		return "", noURL(reason)
	}
	url, _ := s.client.endpoints.relocate(s.url)
	return url, nil
}

// whyNoURL says why the source's URL does not yield exactly one body, or returns "" if it does.
func (s *bodySource) whyNoURL() string {
	switch {
	case s.isBatch || s.pos != 0:
		return "it is only a part of a stored object"
	case len(s.headers) > 0:
		return "the server has signed a URL that works only with headers"
	}
	return ""
}

func noURL(reason string) error {
	return &queue.Error{Op: "get body URL", Kind: queue.KindInvalid, Message: "use a file or a stream", Err: fmt.Errorf("%w: %s", ErrNoURL, reason)}
}

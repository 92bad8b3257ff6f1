package blobtest

import (
	"context"
	"io"
	"regexp"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// The key layout that package blob describes.
const (
	namePattern  = `[a-z0-9][a-z0-9-]{0,63}`
	topicPattern = `[a-z0-9]{1,64}/`
	flatPattern  = `(?:` + blob.PrefixBatches + `|` + blob.PrefixSegments + `|` + blob.PrefixProbes + `)`
)

var (
	layoutKey = regexp.MustCompile(`^(?:` + flatPattern + namePattern + `|` + blob.PrefixUploads + topicPattern + namePattern +
		`|` + blob.PrefixFiles + topicPattern + `day=\d{4}-\d\d-\d\d/` + namePattern + `\.parquet)$`)
	layoutFolder = regexp.MustCompile(`^(?:|` + flatPattern + `|` + blob.PrefixUploads + `|` + blob.PrefixFiles + `(?:` + topicPattern + `)?)$`)
)

// Reporter is the part of testing.TB that Checked needs.
type Reporter interface {
	Errorf(format string, args ...any)
}

// Checked returns a store that forwards to s, and fails the test if a caller writes or lists outside the key layout of
// package blob. The suite runs through it, and so do the tests of the product, which keeps both within one contract.
func Checked(t Reporter, s blob.Store) blob.Store { return &checked{s, t} }

type checked struct {
	blob.Store
	t Reporter
}

// Create implements blob.Store. Every driver rejects an invalid prefix, so that is within the contract.
func (s *checked) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	if blob.ValidatePrefix("prefix", prefix) == nil && prefix != blob.PrefixBatches {
		s.t.Errorf("blob contract: Create is called with the prefix %q", prefix)
	}
	key, err := s.Store.Create(ctx, prefix, data)
	if err == nil && !layoutKey.MatchString(key) {
		s.t.Errorf("blob contract: Create returned the key %q, which is outside the layout", key)
	}
	return key, err
}

// Put implements blob.Store.
func (s *checked) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	s.checkKey("Put", key)
	return s.Store.Put(ctx, key, r, want)
}

// StartMultipart implements blob.MultipartStore.
func (s *checked) StartMultipart(ctx context.Context, key string, size int64, contentType string) (blob.Multipart, error) {
	s.checkKey("StartMultipart", key)
	return s.Store.StartMultipart(ctx, key, size, contentType)
}

func (s *checked) checkKey(method, key string) {
	if blob.ValidateKey("key", key) == nil && !layoutKey.MatchString(key) {
		s.t.Errorf("blob contract: %s is called with the key %q, which is outside the layout", method, key)
	}
}

// List implements blob.Store.
func (s *checked) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	if !layoutFolder.MatchString(prefix) {
		s.t.Errorf("blob contract: List is called with the prefix %q, which is not a folder that may be listed", prefix)
	}
	// The cursor of an empty page has a driver's own form, which no valid key has.
	if blob.ValidateKey("after", after) == nil && (!strings.HasPrefix(after, prefix) || !layoutKey.MatchString(after)) {
		s.t.Errorf("blob contract: List is called with the cursor %q, which is not a key below %q", after, prefix)
	}
	return s.Store.List(ctx, prefix, after, limit)
}

package s3blob_test

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// startFake starts an in-process gofakes3, wrapped in strictFake.
func startFake(t testing.TB) endpoint {
	t.Helper()
	return serve(t, newStrictFake())
}

func newStrictFake() *strictFake {
	backend := s3mem.New()
	return &strictFake{
		inner:   gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server(),
		backend: backend, sums: map[string]string{}, parts: map[string]map[int]fakePart{},
	}
}

func serve(t testing.TB, handler http.Handler) endpoint {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return endpoint{url: server.URL, key: "key", secret: "secret", huge: -1}
}

const checksumHeader = "X-Amz-Checksum-Crc32c"

// strictFake adds what the driver needs and gofakes3 lacks: checksum verification, the checksums of parts in
// listings, and conditional completion of a multipart upload with a full-object checksum.
type strictFake struct {
	inner   http.Handler
	backend gofakes3.Backend

	mu   sync.Mutex // guards all below, and makes a completion atomic with its condition check
	sums map[string]string
	// parts holds the parts of each upload ID by their numbers.
	parts map[string]map[int]fakePart
}

type fakePart struct {
	sum  uint32
	size int64
}

func (f *strictFake) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	uploadID := r.URL.Query().Get("uploadId")
	switch {
	case r.Method == http.MethodPut:
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return
		}
		if want := r.Header.Get(checksumHeader); want != "" && want != sumOf(body) {
			writeS3Error(w, http.StatusBadRequest, "BadDigest")
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		if number, err := strconv.Atoi(r.URL.Query().Get("partNumber")); err == nil {
			f.addPart(uploadID, number, body)
		}
	case r.Method == http.MethodGet && uploadID != "":
		f.listParts(w, r, uploadID)
		return
	case r.Method == http.MethodPost && uploadID != "":
		f.mu.Lock()
		defer f.mu.Unlock()
		bucket, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
		if _, err := f.backend.HeadObject(bucket, key); err == nil && r.Header.Get("If-None-Match") == "*" {
			writeS3Error(w, http.StatusPreconditionFailed, "PreconditionFailed")
			return
		}
		if sum := r.Header.Get(checksumHeader); sum != "" {
			if sum != f.combinedSum(uploadID) {
				writeS3Error(w, http.StatusBadRequest, "BadDigest")
				return
			}
			f.sums[r.URL.Path] = sum
		}
	case r.Method == http.MethodGet, r.Method == http.MethodHead:
		f.mu.Lock()
		if sum, ok := f.sums[r.URL.Path]; ok {
			w.Header().Set(checksumHeader, sum)
		}
		f.mu.Unlock()
	}
	f.inner.ServeHTTP(w, r)
}

func (f *strictFake) addPart(uploadID string, number int, body []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.parts[uploadID] == nil {
		f.parts[uploadID] = map[int]fakePart{}
	}
	f.parts[uploadID][number] = fakePart{blob.CRC32C(body), int64(len(body))}
}

// combinedSum returns the checksum of an upload's parts. The caller holds f.mu.
func (f *strictFake) combinedSum(uploadID string) string {
	var sum uint32
	for number := 1; number <= len(f.parts[uploadID]); number++ {
		part := f.parts[uploadID][number]
		sum = blob.CombineCRC32C(sum, part.sum, part.size)
	}
	return sumText(sum)
}

func (f *strictFake) listParts(w http.ResponseWriter, r *http.Request, uploadID string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	listing := httptest.NewRecorder()
	f.inner.ServeHTTP(listing, r)
	text := listing.Body.String()
	for number, part := range f.parts[uploadID] {
		tag := "<PartNumber>" + strconv.Itoa(number) + "</PartNumber>"
		text = strings.Replace(text, tag, tag+"<ChecksumCRC32C>"+sumText(part.sum)+"</ChecksumCRC32C>", 1)
	}
	w.WriteHeader(listing.Code)
	_, _ = io.WriteString(w, text)
}

// writeS3Error writes an error response in S3's format.
func writeS3Error(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	_, _ = io.WriteString(w, errorText(code))
}

func errorText(code string) string {
	return `<?xml version="1.0" encoding="UTF-8"?><Error><Code>` + code + `</Code><Message>said the test</Message></Error>`
}

func sumOf(data []byte) string { return sumText(blob.CRC32C(data)) }

func sumText(sum uint32) string {
	return base64.StdEncoding.EncodeToString(binary.BigEndian.AppendUint32(nil, sum))
}

// randomBytes returns size deterministic pseudo-random bytes.
func randomBytes(size int64) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{7}).Read(data) // never fails
	return data
}

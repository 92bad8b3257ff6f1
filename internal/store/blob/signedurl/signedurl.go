// Package signedurl creates and serves presigned URLs for the local server, which let a client without credentials
// write or read one object. The signature is an HMAC-SHA256 of the Terms of the URL: method, key and expiry; for a PUT,
// the size, the optional checksum and the part; and for a GET, the content type.
//
// Invariants:
//   - A request that does not match the terms is rejected with 403 before its body is read. This covers tampering,
//     expiry, a different method or length, and repeated or extra parameters.
//   - A set of terms has exactly one URL.
//   - A browser never renders an object, because it is served as an attachment with nosniff, and with no type that
//     can run scripts (blob.ServedType).
//
// Non-goals: credentials of the API itself, rotation of keys (a new key invalidates earlier URLs,
// which live for minutes), browser uploads by form.
package signedurl

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// BasePath is the path below which objects are served; a key follows it.
	BasePath = "/v1/objects/"
	// KeyBytes is the length of a Signer's key.
	KeyBytes = 32

	// version is the first field of the signed text, so that its format can change later.
	version = "spillway-url-1"

	paramExpires = "expires"
	paramSize    = "size"
	// paramChecksum holds the 8 digits only: a ":" is escaped by some clients and not by others.
	paramChecksum  = "crc32c"
	paramUpload    = "upload"
	paramTotal     = "total"
	paramPart      = "part"
	paramSignature = "signature"
	// paramType holds a content type with "_" for its "/", for the same reason as paramChecksum.
	paramType = "type"
)

// Terms are the properties of a request that a URL's signature covers.
type Terms struct {
	// Method is PUT, or GET, which also allows HEAD.
	Method  string
	Key     string
	Expires time.Time // rounded down to seconds
	// Put holds size and checksum of a PUT.
	Put blob.Expected
	// Part is the number of the part that a PUT stores in Multipart, or 0 if it stores a whole object.
	Part      int
	Multipart blob.Multipart
	// ContentType is the type with which a GET is served. Empty means blob.UnknownType.
	ContentType string
}

// Signer creates and verifies presigned URLs. It implements blob.Presigner and is safe for concurrent use.
type Signer struct{ key [KeyBytes]byte }

var _ blob.Presigner = (*Signer)(nil)

// NewSigner signs with key, which must stay secret.
func NewSigner(key [KeyBytes]byte) *Signer { return &Signer{key} }

// PresignPut implements blob.Presigner. The request's URL is a path with query; its headers carry
// the checksum, if want has one. The body's length must be sent as Content-Length.
func (s *Signer) PresignPut(ctx context.Context, key string, want blob.Expected, expires time.Time) (blob.Request, error) {
	if err := want.Validate(); err != nil {
		return blob.Request{}, err
	}
	return s.presign(ctx, Terms{Method: http.MethodPut, Key: key, Expires: expires, Put: want})
}

// PresignPart implements blob.Presigner.
func (s *Signer) PresignPart(ctx context.Context, up blob.Multipart, number int, want blob.Expected, expires time.Time) (blob.Request, error) {
	if _, err := up.ValidatePart(number, want); err != nil {
		return blob.Request{}, err
	}
	if !validUploadID(up.ID) {
		return blob.Request{}, up.NotInProgress("presign part") // a bucket began it, before the data was restored here
	}
	return s.presign(ctx, Terms{Method: http.MethodPut, Key: up.Key, Expires: expires, Put: want, Part: number, Multipart: up})
}

func validUploadID(id string) bool {
	return id != "" && strings.Trim(id, "0123456789abcdefghijklmnopqrstuvwxyz") == ""
}

// RequiresMD5 implements blob.Presigner. The Handler verifies the CRC32C.
func (*Signer) RequiresMD5() bool { return false }

// PresignGet implements blob.Presigner.
func (s *Signer) PresignGet(ctx context.Context, key, contentType string, expires time.Time) (blob.Request, error) {
	t := Terms{Method: http.MethodGet, Key: key, Expires: expires}
	if served := blob.ServedType(contentType); served != blob.UnknownType {
		t.ContentType = served
	}
	return s.presign(ctx, t)
}

func (s *Signer) presign(ctx context.Context, t Terms) (blob.Request, error) {
	if err := blob.ValidateKey("key", t.Key); err != nil {
		return blob.Request{}, err
	}
	if t.Expires.Unix() <= 0 {
		return blob.Request{}, queue.Invalid("expires", nil, "must be a time after 1970")
	}
	if err := blob.Canceled(ctx, "presign", t.Key); err != nil {
		return blob.Request{}, err
	}
	// No key or parameter contains characters that need escaping.
	req := blob.Request{Method: t.Method, URL: BasePath + t.Key + "?" + query(t, s.sign(t))}
	if t.Put.HasCRC32C {
		req.Headers = map[string]string{blob.ChecksumHeader: blob.FormatChecksum(t.Put.CRC32C)}
	}
	return req, nil
}

// query formats the terms and signature in the canonical form, the only one that Verify accepts.
func query(t Terms, signature string) string {
	var b strings.Builder
	b.WriteString(paramExpires + "=" + strconv.FormatInt(t.Expires.Unix(), 10))
	if t.Method == http.MethodPut {
		b.WriteString("&" + paramSize + "=" + strconv.FormatInt(t.Put.Size, 10))
		if t.Put.HasCRC32C {
			b.WriteString("&" + paramChecksum + "=" + digits(t.Put.CRC32C))
		}
	}
	b.WriteString(optionalQuery(t))
	b.WriteString("&" + paramSignature + "=" + signature)
	return b.String()
}

// optionalQuery formats the part of a PUT or the type of a GET. It is empty if there is neither.
func optionalQuery(t Terms) string {
	switch {
	case t.Method == http.MethodPut && t.Part != 0:
		return fmt.Sprintf("&%s=%s&%s=%d&%s=%d", paramUpload, t.Multipart.ID, paramTotal, t.Multipart.Size, paramPart, t.Part)
	case t.Method == http.MethodGet && t.ContentType != "":
		return "&" + paramType + "=" + strings.Replace(t.ContentType, "/", "_", 1)
	}
	return ""
}

func digits(sum uint32) string { return fmt.Sprintf("%08x", sum) }

// sign computes the signature of t. No field can contain a newline, so the joined text is unambiguous.
func (s *Signer) sign(t Terms) string {
	fields := []string{version, t.Method, t.Key, strconv.FormatInt(t.Expires.Unix(), 10), "", ""}
	if t.Method == http.MethodPut {
		fields[4] = strconv.FormatInt(t.Put.Size, 10)
		if t.Put.HasCRC32C {
			fields[5] = digits(t.Put.CRC32C)
		}
	}
	if optional := optionalQuery(t); optional != "" {
		fields = append(fields, optional)
	}
	mac := hmac.New(sha256.New, s.key[:])
	_, _ = mac.Write([]byte(strings.Join(fields, "\n"))) // a hash never fails
	return hex.EncodeToString(mac.Sum(nil))
}

// Attempt holds the parts of an HTTP request that Verify checks.
type Attempt struct {
	Method string
	// EscapedPath is the path as it was sent: url.URL.EscapedPath.
	EscapedPath string
	// RawQuery is the query as it was sent.
	RawQuery string
	// ContentLength is -1 if it is not known.
	ContentLength int64
	Header        http.Header
}

// AttemptOf extracts an Attempt from r.
func AttemptOf(r *http.Request) Attempt {
	return Attempt{r.Method, r.URL.EscapedPath(), r.URL.RawQuery, r.ContentLength, r.Header}
}

// Verify returns the terms that a request was signed with. Any mismatch is a KindDenied error with CodeForbidden. The
// error names the cause only for expiry, length and checksum, which legitimate clients run into.
func (s *Signer) Verify(a Attempt, now time.Time) (Terms, error) {
	t, signature, ok := parse(a)
	// The signature is compared first: without a valid one the error reveals nothing.
	if !ok || !hmac.Equal([]byte(signature), []byte(s.sign(t))) {
		return Terms{}, denied("the signature does not match this request")
	}
	if !now.Before(t.Expires) {
		return Terms{}, denied("the URL has expired; request a new one")
	}
	if t.Method != http.MethodPut {
		return t, nil
	}
	if a.ContentLength != t.Put.Size {
		return Terms{}, deniedFor("Content-Length", "differs from the size that was announced")
	}
	if sent := a.Header.Values(blob.ChecksumHeader); t.Put.HasCRC32C &&
		(len(sent) != 1 || sent[0] != blob.FormatChecksum(t.Put.CRC32C)) {
		return Terms{}, deniedFor(blob.ChecksumHeader, "is missing, or differs from the checksum that was announced")
	}
	return t, nil
}

func denied(message string) error {
	return &queue.Error{Op: "verify presigned URL", Kind: queue.KindDenied, Code: queue.CodeForbidden, Message: message}
}

func deniedFor(field, what string) error {
	return &queue.Error{
		Op: "verify presigned URL", Kind: queue.KindDenied, Code: queue.CodeForbidden, Field: field,
		Message: field + ": " + what,
	}
}

// parse extracts the terms from a request. ok is false unless the URL has exactly the form that presign produces.
func parse(a Attempt) (t Terms, signature string, ok bool) {
	t.Method = a.Method
	if a.Method == http.MethodHead {
		t.Method = http.MethodGet
	}
	if t.Method != http.MethodGet && t.Method != http.MethodPut {
		return t, "", false
	}
	// A valid key has no character that needs escaping, so a path with escapes fails validation.
	t.Key, ok = strings.CutPrefix(a.EscapedPath, BasePath)
	if !ok || blob.ValidateKey("key", t.Key) != nil {
		return t, "", false
	}
	for pair := range strings.SplitSeq(a.RawQuery, "&") {
		name, value, _ := strings.Cut(pair, "=")
		if !t.setParam(name, value, &signature) {
			return t, "", false
		}
	}
	// Comparing with the rebuilt query rejects missing, repeated and reordered parameters.
	return t, signature, t.Put.Validate() == nil && a.RawQuery == query(t, signature)
}

func (t *Terms) setParam(name, value string, signature *string) bool {
	switch name {
	case paramExpires:
		sec, err := strconv.ParseInt(value, 10, 64)
		t.Expires = time.Unix(sec, 0)
		return err == nil && sec > 0
	case paramSize:
		size, err := strconv.ParseInt(value, 10, 64)
		t.Put.Size = size
		return err == nil
	case paramChecksum:
		sum, err := strconv.ParseUint(value, 16, 32)
		t.Put.CRC32C, t.Put.HasCRC32C = uint32(sum), true
		return err == nil
	case paramUpload:
		t.Multipart.Key, t.Multipart.ID = t.Key, value
		return validUploadID(value)
	case paramTotal:
		size, err := strconv.ParseInt(value, 10, 64)
		t.Multipart.Size = size
		return err == nil
	case paramPart:
		number, err := strconv.Atoi(value)
		t.Part = number
		return err == nil
	case paramType:
		t.ContentType = strings.Replace(value, "_", "/", 1)
		return blob.ServedType(t.ContentType) == t.ContentType
	case paramSignature:
		*signature = value
		return true
	}
	return false
}

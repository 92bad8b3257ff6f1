package signedurl

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"math"
	"net/http"
	"strconv"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// copyBytes is the buffer of one download.
const copyBytes = 64 << 10

// Handler serves PUT, GET and HEAD requests under BasePath from store, if signer signed them. PUT responds with 201, or
// 409 if the key is taken. GET supports a single range. Errors use the API's error format.
func Handler(store blob.Store, signer *Signer, clock queue.Clock) http.Handler {
	return &handler{store, signer, clock}
}

type handler struct {
	store  blob.Store
	signer *Signer
	clock  queue.Clock
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	head := w.Header()
	head.Set("X-Content-Type-Options", "nosniff")
	head.Set("Cache-Control", "no-store")
	var err error
	switch r.Method {
	case http.MethodPut, http.MethodGet, http.MethodHead:
		var t Terms
		if t, err = h.signer.Verify(AttemptOf(r), h.clock()); err != nil {
			break
		}
		if t.Method == http.MethodPut {
			err = h.put(w, r, t)
		} else {
			err = h.get(w, r, t)
		}
	default:
		head.Set("Allow", "GET, HEAD, PUT")
		err = &queue.Error{
			Op: "serve object", Kind: queue.KindInvalid, Code: queue.CodeMethodNotAllowed,
			Message: "objects support only GET, HEAD and PUT",
		}
	}
	if err != nil {
		writeError(w, r, err)
	}
}

func (h *handler) put(w http.ResponseWriter, r *http.Request, t Terms) error {
	if r.Header.Get("Content-Range") != "" {
		// RFC 9110, 14.5: a partial put must not succeed.
		return queue.Invalid("Content-Range", nil, "is not supported: upload the object in one request, or start a multipart upload")
	}
	// Verify a checksum that the client sends, even if the URL was signed without one.
	if sent := r.Header.Values(blob.ChecksumHeader); len(sent) > 0 && !t.Put.HasCRC32C {
		sum, err := blob.ParseChecksum(blob.ChecksumHeader, sent[0])
		if err != nil {
			return err
		}
		if len(sent) > 1 {
			return queue.Invalid(blob.ChecksumHeader, 1, "is sent more than once")
		}
		t.Put.CRC32C, t.Put.HasCRC32C = sum, true
	}
	var err error
	if t.Part != 0 {
		err = h.store.PutPart(r.Context(), t.Multipart, t.Part, r.Body, t.Put)
	} else {
		err = h.putObject(w, r, t)
	}
	if err != nil {
		return err
	}
	w.Header().Set("Content-Length", "0")
	w.WriteHeader(http.StatusCreated)
	return nil
}

func (h *handler) putObject(w http.ResponseWriter, r *http.Request, t Terms) error {
	// The note comes first, because a retry that finds the object stored does not expect anything else to be missing.
	if contentType := blob.DeclaredType(r.Header.Get("Content-Type")); contentType != "" {
		if err := blob.PutNote(r.Context(), h.store, t.Key, blob.UploadNote{ContentType: contentType}); err != nil {
			return err
		}
	}
	info, err := h.store.Put(r.Context(), t.Key, r.Body, t.Put)
	if err == nil {
		describe(w.Header(), info)
	}
	if queue.Is(err, queue.KindExists) {
		// The response tells a retry that its object is stored. A client that is cut off while it sends would not see it.
		_, _ = io.Copy(io.Discard, r.Body)
	}
	return err
}

func describe(head http.Header, info blob.Info) {
	head.Set(blob.ChecksumHeader, blob.FormatChecksum(info.CRC32C))
	head.Set("ETag", etag(info))
	head.Set("Last-Modified", info.Modified.UTC().Format(http.TimeFormat))
}

// etag returns the object's entity tag. It only has to be unique per key, and a key is never reused.
func etag(info blob.Info) string {
	return `"` + digits(info.CRC32C) + "-" + strconv.FormatInt(info.Size, 16) + `"`
}

func (h *handler) get(w http.ResponseWriter, r *http.Request, t Terms) error {
	info, err := h.store.Head(r.Context(), t.Key)
	if err != nil {
		return err
	}
	head := w.Header()
	head.Set("Accept-Ranges", "bytes")
	if noneMatch(r.Header.Get("If-None-Match"), etag(info)) {
		describe(head, info)
		w.WriteHeader(http.StatusNotModified)
		return nil
	}
	span, status := blob.Span{}, http.StatusOK
	if rangeApplies(r, info) {
		var ok, partial bool
		if span, partial, ok = parseRange(r.Header.Get("Range"), info.Size); !ok {
			head.Set("Content-Range", "bytes */"+strconv.FormatInt(info.Size, 10))
			return errRange(info.Size)
		}
		if partial {
			status = http.StatusPartialContent
		}
	}
	head.Set("Content-Type", cmp.Or(t.ContentType, blob.UnknownType))
	return h.send(w, r, info, span, status)
}

// rangeApplies reports whether r has a Range header and its If-Range condition, if any, holds.
func rangeApplies(r *http.Request, info blob.Info) bool {
	cond := r.Header.Get("If-Range")
	return r.Header.Get("Range") != "" && (cond == "" || cond == etag(info))
}

func (h *handler) send(w http.ResponseWriter, r *http.Request, info blob.Info, span blob.Span, status int) error {
	body := io.NopCloser(http.NoBody)
	if r.Method != http.MethodHead {
		var err error
		if body, _, err = h.store.Open(r.Context(), info.Key, span); err != nil {
			return err
		}
	}
	defer body.Close() //nolint:errcheck // only read
	head := w.Header()
	describe(head, info)
	head.Set("Content-Disposition", "attachment")
	length := info.Size
	if status == http.StatusPartialContent {
		length = span.Len
		head.Set("Content-Range", "bytes "+strconv.FormatInt(span.Pos, 10)+"-"+
			strconv.FormatInt(span.Pos+span.Len-1, 10)+"/"+strconv.FormatInt(info.Size, 10))
	}
	head.Set("Content-Length", strconv.FormatInt(length, 10))
	w.WriteHeader(status)
	if r.Method == http.MethodHead {
		return nil
	}
	_, err := io.CopyBuffer(struct{ io.Writer }{w}, struct{ io.Reader }{body}, make([]byte, copyBytes))
	if err != nil {
		// The status has been sent: only closing the connection can show that the body is incomplete.
		panic(http.ErrAbortHandler)
	}
	return nil
}

// errorBody is the API's error format, described in docs/openapi.yaml. It is duplicated here because the wire types are
// in a higher layer than this package.
type errorBody struct {
	Error errorFields `json:"error"`
}

type errorFields struct {
	Code      queue.Code    `json:"code"`
	Message   string        `json:"message"`
	Retryable bool          `json:"retryable"`
	Details   *errorDetails `json:"details,omitempty"`
}

type errorDetails struct {
	Field string `json:"field,omitempty"`
	Limit any    `json:"limit,omitempty"`
	// RetryAfter is in seconds.
	RetryAfter float64 `json:"retry_after,omitempty"`
}

func writeError(w http.ResponseWriter, r *http.Request, err error) {
	fields, status := fieldsOf(err)
	head := w.Header()
	if d := fields.Details; d != nil && d.RetryAfter > 0 {
		// Round up, because a client that retries too early is rejected again.
		head.Set("Retry-After", strconv.FormatInt(int64(math.Ceil(d.RetryAfter)), 10))
	}
	if r.Method == http.MethodPut && r.ContentLength != 0 {
		// Do not read the rest of a rejected upload.
		head.Set("Connection", "close")
	}
	head.Set("Content-Type", "application/json")
	w.WriteHeader(status)
	if r.Method != http.MethodHead {
		// The client may have disconnected.
		_ = json.NewEncoder(w).Encode(errorBody{fields})
	}
}

// fieldsOf returns the response fields and status for err. It omits the operation and cause, which may contain server
// paths. For internal errors it reveals only the code.
func fieldsOf(err error) (errorFields, int) {
	code := queue.CodeOf(err)
	fields := errorFields{Code: code, Message: code.Info().Doc, Retryable: code.Retryable()}
	e, ok := errors.AsType[*queue.Error](err)
	if !ok || code.Status() == http.StatusInternalServerError {
		return fields, code.Status()
	}
	if e.Message != "" {
		fields.Message = e.Message
	}
	if e.Field != "" || e.Limit != nil || e.RetryAfter > 0 {
		fields.Details = &errorDetails{e.Field, e.Limit, e.RetryAfter.Seconds()}
	}
	if e.Field == rangeField {
		return fields, http.StatusRequestedRangeNotSatisfiable
	}
	return fields, code.Status()
}

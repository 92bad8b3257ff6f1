package rest

import (
	"bytes"
	"encoding/base64"
	"net/http"
	"strings"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/consume/framing"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// frameOf converts a delivery to a frame, from which JSON is rendered, too.
func (s *server) frameOf(r *http.Request, d *consume.Delivery) *wire.Frame {
	f := framing.FromDelivery(d)
	framing.HideSource(f, topics.ScopeOf(r.Context()))
	if f.Reference != nil {
		f.Reference.URL = s.absolute(r, f.Reference.URL)
	}
	return f
}

// absolute prefixes a presigned URL that is only a path with the address that the caller used.
func (s *server) absolute(r *http.Request, url string) string {
	if !strings.HasPrefix(url, "/") {
		return url
	}
	if s.BaseURL != "" {
		return strings.TrimSuffix(s.BaseURL, "/") + url
	}
	plainHost := r.Host != "" && strings.IndexFunc(r.Host, func(c rune) bool {
		return (c < '0' || c > '9') && (c < 'A' || c > 'Z') && (c < 'a' || c > 'z') && !strings.ContainsRune(".:-_[]", c)
	}) < 0
	if !plainHost {
		return url
	}
	if r.TLS != nil {
		return "https://" + r.Host + url
	}
	return "http://" + r.Host + url
}

// messageOf renders one message of a frame. A message that cannot be read carries the error.
func messageOf(f *wire.Frame, d *wire.Delivered, err error) wire.Message {
	out := wire.Message{
		ID: d.ID.String(), Headers: d.Headers.Map(), DedupID: string(d.DedupID), Attempt: d.Attempt,
		CreatedAt: wire.Time(d.Created), VisibleAt: wire.Time(d.Visible), ExpiresAt: wire.Time(d.Expires),
		ClaimExpiresAt: wire.Time(d.ClaimExpires),
	}
	if f.Claimed {
		out.Receipt = d.Receipt.String()
	}
	out.Key, out.KeyBase64 = textOr64(d.Key)
	switch {
	case err != nil:
		out.Error = wire.ErrorOf(err)
	case f.Reference != nil:
		out.Reference = framing.Reference(f, d)
	default:
		out.Body, out.BodyBase64 = bodyText(d.Body)
	}
	return out
}

func textOr64(b []byte) (text, b64 string) {
	if utf8.Valid(b) {
		return string(b), ""
	}
	return "", base64.StdEncoding.EncodeToString(b)
}

func bodyText(b []byte) (text, b64 *string) {
	t, b6 := textOr64(b)
	if b6 != "" {
		return nil, &b6
	}
	return &t, nil
}

// shrink copies the delivered records out of their batch if that saves more than half of the bytes: it costs a copy, and
// blocks at the ends are compressed again. If it fails, the whole batch is sent. The caller recycles the
// buffer, if there is one, after the frame has been sent.
//
// With exact the records are always copied, and a failure is an error: the rest of the batch may be another topic's.
func (s *server) shrink(f *wire.Frame, exact bool) (*bytes.Buffer, error) {
	buf, err := s.slice(f, exact)
	if !exact {
		err = nil
	}
	return buf, err
}

func (s *server) slice(f *wire.Frame, always bool) (*bytes.Buffer, error) {
	if f.Kind != wire.FrameBatch || f.Reference != nil {
		return nil, nil
	}
	header, err := batch.ParseHeader(f.Payload)
	if err != nil || header.Records == f.Count {
		return nil, err
	}
	index := f.Opened
	if index == nil {
		if index, err = batch.OpenIndex(f.Payload); err != nil {
			return nil, err
		}
	}
	_, bodies := index.Span(int(f.First), f.Count)
	entries := int64(header.PrefixLen()) * int64(f.Count) / int64(header.Records)
	if !always && 2*(bodies+entries) >= int64(len(f.Payload)) {
		return nil, nil
	}
	buf := s.buffer()
	buf.Grow(int(bodies+entries) + batch.HeaderSize)
	cut, err := index.Slice(buf.AvailableBuffer(), f.Payload, int(f.First), f.Count, s.IDs.Nonce())
	if err != nil {
		s.recycle(buf)
		return nil, err
	}
	buf.Write(cut)
	f.First, f.Payload, f.Opened = 0, buf.Bytes(), nil
	return buf, nil
}

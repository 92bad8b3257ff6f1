package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file returns a message with a URL that serves exactly its body, wherever that is stored.

// wantsDownload parses the parameter download.
func (c *requestContext) wantsDownload() (bool, error) {
	download, err := c.query.flag("download")
	if download && c.bodyBytes != nil {
		return false, queue.Invalid("download", nil, "cannot be combined with body_bytes")
	}
	return download, err
}

func (s *server) downloadMessage(c *requestContext, id queue.MessageID) error {
	found, err := s.sys.LogRead.MessagePrefix(c.readContext(), c.topic, id, new(0))
	if err != nil {
		return err
	}
	out := s.convertDelivery(c, &found)[0]
	download, err := s.sys.LogRead.Views.Download(c.Context(), &found, out.Headers[queue.HeaderContentType])
	if err != nil {
		return err
	}
	return s.writeDownload(c, &out, download)
}

func (s *server) downloadDelayed(c *requestContext) error {
	msg, ref, err := s.sys.Delay.GetWithRef(c.Context(), c.topic, c.delayed, new(0))
	if err != nil {
		return err
	}
	download, err := s.sys.LogRead.Views.DownloadDelayed(c.Context(), ref, msg.Headers[queue.HeaderContentType])
	if err != nil {
		return err
	}
	return s.writeDownload(c, new(delayedMessage(&msg, false)), download)
}

func (s *server) writeDownload(c *requestContext, m *wire.Message, d logview.Download) error {
	m.Body, m.BodyBase64, m.Truncated, m.Size = nil, nil, false, &d.Body.Len
	m.Reference = &wire.Reference{URL: s.absoluteURL(c.Request, d.URL), Length: d.Body.Len, ExpiresAt: wire.Time(d.Expires), Format: wire.FormatPayload}
	if d.Body.HasCRC {
		m.Reference.Checksum = blob.FormatChecksum(d.Body.CRC)
	}
	return s.writeJSON(c.w, http.StatusOK, m)
}

package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5" // #nosec G501 -- only for its size
	"encoding/base64"
	"errors"
	"io"
	"mime"
	"net/http"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const opUpload = "upload"

// Object is an uploaded object. Submit it with Client.Reference before garbage collection deletes it.
type Object struct {
	// Name is the object's key.
	Name string
	Size int64
	// CRC32C is the checksum of the object's bytes. It is valid only if HasCRC is set.
	CRC32C uint32
	HasCRC bool
	// ContentType, if set, becomes the header "content-type" of the message, unless the message has that header.
	ContentType string
}

// checksum returns the checksum in the API's format, or "" if there is none.
func (o Object) checksum() string {
	if !o.HasCRC {
		return ""
	}
	return formatCRC(o.CRC32C)
}

// UploadOptions are the optional arguments of Client.UploadWith, Producer.SendReader and Producer.SendFile.
type UploadOptions struct {
	// ContentType is the media type of the body, such as "video/mp4". See Received.ContentType.
	ContentType string
	// Progress, if set, is called with the number of bytes sent and their total. done never decreases, and equals total only
	// in the last call, when the object is stored. Calls are frequent, do not overlap, and must not block.
	Progress func(done, total int64)
}

func (o UploadOptions) validate(size int64) error {
	switch {
	case size < 0 || size > queue.MaxUploadBytes:
		return queue.Invalid("size", queue.Bound(size, 0, queue.MaxUploadBytes), "must be 0 to %d bytes, not %d", int64(queue.MaxUploadBytes), size)
	case !validContentType(o.ContentType):
		return queue.Invalid("content_type", maxContentTypeBytes, "must be a media type such as video/mp4, of at most %d ASCII characters", maxContentTypeBytes)
	}
	return nil
}

const maxContentTypeBytes = 255

func validContentType(s string) bool {
	name, _, _ := mime.ParseMediaType(s) // it returns the name even if a parameter is malformed
	return (s == "" || strings.Contains(name, "/")) && len(s) <= maxContentTypeBytes &&
		!strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' })
}

// Upload writes the next size bytes of r, 0 to queue.MaxUploadBytes, directly to the object store, with a checksum that the
// store verifies. A body above 16 MiB goes in parts, up to 12 at a time for the whole Client, and only a failed part is sent
// again. The upload may take any time while it makes progress; see RetryPolicy.StallTimeout.
//
// A reader that has ReadAt and Seek, such as a file, is read by position and needs no buffers. Its bytes must not change. Any
// other reader is read in order, through at most 96 MiB of buffers for the whole Client and 16 MiB for each upload. If ctx
// ends, Upload does not wait for a call of Read that blocks. If it fails, it seeks back to where it began, if it can.
//
// A server without multipart uploads takes every body in one request. That is not retried if the body exceeds 16 MiB and r
// cannot seek.
func (c *Client) Upload(ctx context.Context, topic string, r io.Reader, size int64) (Object, error) {
	return c.UploadWith(ctx, topic, r, size, UploadOptions{})
}

// UploadWith is Upload with a content type or a progress callback.
func (c *Client) UploadWith(ctx context.Context, topic string, r io.Reader, size int64, o UploadOptions) (Object, error) {
	if err := cmp.Or(o.validate(size), checkNotExhausted(r, size)); err != nil {
		return Object{}, err
	}
	return c.newUpload(topic, r, size, o).run(ctx)
}

// UploadBytes is Upload for data in memory.
func (c *Client) UploadBytes(ctx context.Context, topic string, data []byte) (Object, error) {
	return c.Upload(ctx, topic, bytes.NewReader(data), int64(len(data)))
}

// CreateUploadOptions are the optional arguments of CreateUpload.
type CreateUploadOptions struct {
	// CRC32C, if HasCRC is set, is the checksum that the uploaded bytes must have.
	CRC32C uint32
	HasCRC bool
	// MD5, if set, is the digest that they must have, 16 bytes. It is used only if the store may ignore CRC32C.
	MD5 []byte
}

// PresignedUpload lets someone without credentials, such as a browser, upload one object.
type PresignedUpload struct {
	// Object is what to pass to Client.Reference once the upload is done.
	Object Object
	// The uploader sends the body to URL with Method and exactly these Headers, and may add a Content-Type. Status 412, or 409
	// with the code "exists", means that an earlier request has stored the object. URL is a secret.
	URL     string
	Method  string
	Headers map[string]string
	// Expires is when the URL expires, by the server's clock.
	Expires time.Time
	// MD5Required reports that the store may ignore CRC32C, and verifies the bytes only if CreateUploadOptions.MD5 was set.
	MD5Required bool
}

// CreateUpload returns a URL for uploading exactly size bytes, 0 to queue.MaxUploadBytes, in one request. It uploads nothing.
func (c *Client) CreateUpload(ctx context.Context, topic string, size int64, o CreateUploadOptions) (*PresignedUpload, error) {
	if err := (UploadOptions{}).validate(size); err != nil {
		return nil, err
	}
	if len(o.MD5) != 0 && len(o.MD5) != md5.Size {
		return nil, queue.Invalid("md5", md5.Size, "must have %d bytes, not %d", md5.Size, len(o.MD5))
	}
	object := Object{Size: size, CRC32C: o.CRC32C, HasCRC: o.HasCRC}
	var target *wire.Upload
	var md5Required bool
	u := &upload{transfer: transfer{client: c}, topic: topic}
	err := u.newRetrier().run(ctx, opUpload, func() (err error) {
		target, md5Required, err = u.requestURL(ctx, object, base64.StdEncoding.EncodeToString(o.MD5))
		return err
	})
	if err != nil {
		return nil, err
	}
	object.Name = target.Object
	return &PresignedUpload{
		Object: object, URL: target.URL, Method: target.Method, Headers: target.Headers,
		Expires: target.ExpiresAt.Millis().Time(), MD5Required: md5Required,
	}, nil
}

// upload is the transfer of one body to the object store.
type upload struct {
	transfer
	topic       string
	result      *resultUpload // nil unless the body is the result of a job
	contentType string
	source      *uploadSource
	progress    *uploadProgress
	uploadHooks
}

// uploadHooks apply to the request that begins an upload, so before any byte is sent.
type uploadHooks struct {
	// message, unless nil, lets the server refuse the message that the body belongs to.
	message *wire.UploadMessage
	// onKeyRule, unless nil, gets the topic's partition_key. Its error ends the upload.
	onKeyRule func(rule string) error
}

func (c *Client) newUpload(topic string, r io.Reader, size int64, o UploadOptions) *upload {
	return &upload{
		transfer: transfer{client: c}, topic: topic, contentType: o.ContentType, source: newUploadSource(r, size),
		progress: &uploadProgress{client: c, report: o.Progress, total: size},
	}
}

func (u *upload) run(ctx context.Context) (Object, error) {
	object, err := u.send(ctx)
	if err != nil {
		u.source.rewind()
		return Object{}, err
	}
	u.source.skipBody()
	u.progress.finish()
	object.ContentType = u.contentType
	return object, nil
}

// send uploads the body whole or in parts, depending on its size.
func (u *upload) send(ctx context.Context) (Object, error) {
	if u.source.size <= parallelAbove {
		whole, err := u.source.piece(ctx, 0, u.source.size, func(size int64) []byte { return make([]byte, size) })
		if err != nil {
			return Object{}, err
		}
		return u.sendWhole(ctx, whole)
	}
	object, err := u.sendParts(ctx)
	if hasType[uploadGoneError](err) && u.source.rewind() {
		u.progress.restart()
		object, err = u.sendParts(ctx)
	}
	return object, err
}

// sendWhole uploads the body in one PUT. Each attempt has a new URL and object, because the previous URL may have caused the
// failure. An object whose response was lost is left to garbage collection.
func (u *upload) sendWhole(ctx context.Context, p *piece) (Object, error) {
	object := Object{Size: p.size}
	retrier := u.newRetrier()
	err := retrier.run(ctx, opUpload, func() error {
		target, err := u.signWhole(ctx, p)
		if err != nil {
			return err
		}
		object.Name = target.Object
		return u.put(ctx, retrier, p, target, u.contentType)
	})
	object.CRC32C, object.HasCRC = p.crc, p.hasCRC
	return object, err
}

// signWhole requests the URL for a whole body, with the digests that the store verifies.
func (u *upload) signWhole(ctx context.Context, p *piece) (*wire.Upload, error) {
	for withMD5 := u.client.md5Required.Load(); ; withMD5 = true {
		if err := p.digest(ctx, withMD5); err != nil {
			return nil, err
		}
		target, md5Required, err := u.requestURL(ctx, Object{Size: p.size, CRC32C: p.crc, HasCRC: p.hasCRC}, p.md5)
		if err != nil || withMD5 || !md5Required {
			return target, err
		}
	}
}

// requestURL requests the URL for one PUT of an object. md5 may be empty.
func (u *upload) requestURL(ctx context.Context, o Object, md5 string) (target *wire.Upload, md5Required bool, err error) {
	request := &wire.UploadsRequest{Objects: []wire.ObjectIn{{Size: &o.Size, Checksum: o.checksum(), MD5: md5}}}
	response, err := u.call(ctx, request, 1)
	if err != nil {
		return nil, false, err
	}
	u.client.md5Required.Store(response.MD5Required)
	return &response.Uploads[0], response.MD5Required, nil
}

// call makes one attempt of POST uploads, whose response must have this many URLs.
func (u *upload) call(ctx context.Context, in *wire.UploadsRequest, urls int) (*wire.UploadsAnswer, error) {
	begins := in.Objects != nil || in.Start != nil
	if begins {
		in.Message = u.message
	}
	response, err := u.sendStep(ctx, in)
	if err == nil && begins && u.onKeyRule != nil {
		err = u.onKeyRule(response.PartitionKey)
	}
	if err != nil {
		return nil, err
	}
	if len(response.Uploads) != urls {
		return nil, malformed(opUpload, errCount(len(response.Uploads), urls))
	}
	for i := range response.Uploads {
		if err := apiError(opUpload, response.Uploads[i].Error); err != nil {
			return nil, err
		}
	}
	return response, nil
}

func (u *upload) sendStep(ctx context.Context, in *wire.UploadsRequest) (*wire.UploadsAnswer, error) {
	timeout := u.client.retry.AttemptTimeout
	timeout = min(timeout, cmp.Or(u.period, timeout))
	if u.result != nil {
		return u.result.call(ctx, u.client, in, timeout)
	}
	var response wire.UploadsAnswer
	r := &request{
		op: opUpload, method: http.MethodPost, path: topicPath(u.topic, "uploads"), in: in, out: &response, attempts: 1, timeout: timeout,
	}
	return &response, u.client.onTopic(ctx, u.topic, r)
}

// put makes one attempt to send a piece to its presigned URL. contentType may be empty.
func (u *upload) put(ctx context.Context, retrier *retrier, p *piece, target *wire.Upload, contentType string) error {
	content, err := p.open()
	if err != nil {
		return readError(err)
	}
	request := u.client.newPresignedRequest(withSmallSendQueue(ctx), opUpload)
	defer request.close()
	body := &putBody{request: request, piece: p, content: content, progress: u.progress}
	var reader io.Reader = body
	if p.size == 0 {
		reader = http.NoBody
	}
	header := http.Header{}
	if contentType != "" {
		header.Set("Content-Type", contentType)
	}
	furthest := p.furthest
	resp, err := request.send(target.Method, target.URL, header, target.Headers, reader, p.size) //nolint:bodyclose // drainAndClose closes it
	if err == nil {
		request.expectProgress()
		drainAndClose(resp.Body)
	}
	if readErr := body.detach(); readErr != nil {
		return readErr
	}
	if body.sent > furthest {
		retrier.restart()
	}
	if body.sent == p.size && request.stalled() {
		p.responseTimeouts++
	}
	api, ok := errors.AsType[*APIError](err)
	switch {
	case !ok:
		return err
	case api.Status == http.StatusPreconditionFailed, api.Status == http.StatusConflict && api.Code != queue.CodeUnavailable:
		return nil // an earlier attempt has stored the piece
	}
	// Retry if the bytes were damaged in transit or the URL had expired.
	api.Retryable = api.Retryable || staleURL(err) || api.Code == queue.CodeObjectInvalid
	return err
}

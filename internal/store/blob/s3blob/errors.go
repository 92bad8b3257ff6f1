package s3blob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Codes of S3's errors (https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html).
const (
	codeBadDigest        = "BadDigest"
	codeChecksumMismatch = "XAmzContentChecksumMismatch"
	codeConflict         = "ConditionalRequestConflict"
	codeInvalidPart      = "InvalidPart"
	codeNoSuchKey        = "NoSuchKey"
	codeNoSuchBucket     = "NoSuchBucket"
	codeNoSuchUpload     = "NoSuchUpload"
	codeSlowDown         = "SlowDown"
)

// effect distinguishes calls that may change an object from those that cannot.
type effect bool

const (
	// reading marks a call that has no visible effect.
	reading effect = false
	// writing marks a call that may have taken effect.
	writing effect = true
)

// attemptTracker is the Retryer of one SDK call. It records whether any failed attempt was ambiguous, because the SDK
// returns only the last attempt's error. It needs no lock, since attempts are sequential.
type attemptTracker struct {
	aws.RetryerV2
	ambiguous bool
}

func (w *attemptTracker) wrap(inner aws.Retryer) aws.Retryer {
	v2, ok := inner.(aws.RetryerV2)
	if !ok {
		// All of the SDK's retryers implement RetryerV2. With any other, attempts cannot be observed, so assume that
		// one was ambiguous.
		w.ambiguous = true
		return inner
	}
	w.RetryerV2 = v2
	return w
}

// IsErrorRetryable is called once for each failed attempt.
func (w *attemptTracker) IsErrorRetryable(err error) bool {
	w.ambiguous = w.ambiguous || isAmbiguous(err)
	return w.RetryerV2.IsErrorRetryable(err)
}

// requireETag rejects a write response without an ETag. S3 always sends one, so such a response comes from something
// else, such as a proxy that responds 200 to everything.
func (w *attemptTracker) requireETag(etag *string) error {
	if aws.ToString(etag) != "" {
		return nil
	}
	w.ambiguous = true
	return errors.New("the response has no ETag: it is not from S3")
}

// isAmbiguous reports whether the attempt that failed with err may have taken effect.
func isAmbiguous(err error) bool {
	if status, code := statusOf(err); status != 0 {
		// S3 responds with SlowDown before it does any work. After any other 5xx, or a response that cannot be parsed,
		// the outcome is unknown.
		return code != codeSlowDown && (status < http.StatusBadRequest || status >= http.StatusInternalServerError)
	}
	var send *smithyhttp.RequestSendError
	if !errors.As(err, &send) {
		// The request failed before it was sent, for example for lack of credentials.
		return false
	}
	var netErr *net.OpError
	return !errors.As(send.Err, &netErr) || netErr.Op != "dial"
}

// statusOf returns the HTTP status and S3 error code in err. The status is 0 if there was no response.
func statusOf(err error) (status int, code string) {
	if resp, ok := errors.AsType[*smithyhttp.ResponseError](err); ok {
		status = resp.HTTPStatusCode()
	}
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		code = api.ErrorCode()
	}
	return status, code
}

// isUploadGone reports whether err means that a multipart upload was completed or aborted, or never existed.
func isUploadGone(err error) bool {
	_, code := statusOf(err)
	return code == codeNoSuchUpload || code == codeNoSuchKey
}

// isConflict reports whether another request for the key interfered. A completion may report that behind status 200.
func isConflict(err error) bool {
	status, code := statusOf(err)
	return status == http.StatusConflict || code == codeConflict
}

// isChecksumMismatch reports whether the store has rejected the checksum of a request.
func isChecksumMismatch(err error) bool {
	_, code := statusOf(err)
	return code == codeBadDigest || code == codeChecksumMismatch
}

// call describes a store call, for use in its errors.
type call struct {
	ctx    context.Context // a call lives no longer than its context
	op     string
	key    string
	effect effect
}

// fail translates the error of an SDK call.
func (c call) fail(w *attemptTracker, err error) *queue.Error {
	status, code := statusOf(err)
	e := &queue.Error{Op: c.op, Subject: c.key, Err: err}
	if c.ctx.Err() != nil && !queue.StoreTimedOut(c.ctx) {
		// The SDK's error does not always wrap the context's error.
		e.Kind, e.Err = queue.KindCanceled, c.ctx.Err()
		return e
	}
	e.Kind, e.Message = kindOf(status, code)
	if api, ok := errors.AsType[smithy.APIError](err); ok && code == "AccessDenied" {
		e.Message = cmp.Or(explainDenial(api.ErrorMessage()), e.Message)
	}
	switch {
	case e.Kind == queue.KindNotFound:
		e.Code = queue.CodeObjectNotFound
	case e.Kind == queue.KindExists:
		e.Message = blob.Exists(c.key).Message
	case c.effect == writing && (e.Kind == queue.KindUnavailable || e.Kind == queue.KindThrottled) &&
		(w.ambiguous || isAmbiguous(err)):
		e.Kind = queue.KindOutcomeUnknown
	}
	return e
}

// explainDenial returns advice for the message of an AccessDenied, or "". The message itself names roles and accounts.
func explainDenial(message string) string {
	switch {
	case strings.Contains(message, "kms:"):
		return "the credentials may not use the KMS key: allow kms:Decrypt and kms:GenerateDataKey, also in the key's policy"
	case strings.Contains(message, "s3:PutObject") && strings.Contains(message, "explicit deny"):
		return "a policy denies the write: if it demands a KMS key, name that key with the stack's kmsKey, or with --aws --kms-key"
	}
	return ""
}

// partialDeleteError returns the error for a DeleteObjects call that failed for some keys.
func (c call) partialDeleteError(keyErr *types.Error, failed, of int) *queue.Error {
	code := aws.ToString(keyErr.Code)
	e := &queue.Error{
		Op: c.op, Subject: aws.ToString(keyErr.Key),
		Message: fmt.Sprintf("%d of %d keys were not deleted, this one for %s", failed, of, code),
	}
	switch code {
	case "InternalError", "ServiceUnavailable":
		e.Kind = queue.KindOutcomeUnknown
	default:
		e.Kind, _ = kindOf(http.StatusBadRequest, code)
	}
	return e
}

// kindOf classifies a response, without regard to ambiguous attempts. It also returns a message if the code alone is
// not actionable. status is 0 if there was no response.
func kindOf(status int, code string) (queue.Kind, string) {
	if _, ok := retry.DefaultThrottleErrorCodes[code]; ok || code == codeSlowDown || status == http.StatusTooManyRequests {
		return queue.KindThrottled, ""
	}
	// S3 passes on the errors of KMS. Whatever their status, they do not mean that the object is missing.
	switch {
	case code == "KMS.ThrottlingException":
		return queue.KindThrottled, "KMS throttles the use of the key"
	case strings.HasPrefix(strings.ToUpper(code), "KMS"):
		return queue.KindUnavailable, "the KMS key cannot be used (" + code + "): check that it is enabled, and not scheduled for deletion"
	}
	switch code {
	case "BadRequest": // the SDK's code for a response without a body
		return queue.KindUnavailable, "the store rejected the request without a reason, as it does for HEAD if the KMS key is disabled or the credentials have expired"
	case codeNoSuchBucket:
		return queue.KindInternal, "the bucket does not exist: create it, or correct the setting"
	case codeNoSuchUpload:
		return queue.KindUnavailable, "the multipart upload ended without creating an object"
	case codeBadDigest, "InvalidDigest", codeChecksumMismatch, "XAmzContentSHA256Mismatch", "IncompleteBody":
		// The bytes were verified before they were sent, so they were corrupted in transit.
		return queue.KindUnavailable, "the bytes were corrupted in transit"
	case "RequestTimeout", codeConflict, "OperationAborted":
		return queue.KindUnavailable, ""
	case "EntityTooLarge":
		return queue.KindTooLarge, ""
	case "ExpiredToken", "InvalidToken", "TokenRefreshRequired":
		return queue.KindUnavailable, "the store rejected the credentials: " + code
	case "XMinioStorageFull", "QuotaExceeded":
		return queue.KindFull, ""
	}
	switch {
	case status == http.StatusNotFound:
		return queue.KindNotFound, ""
	case status == http.StatusPreconditionFailed:
		return queue.KindExists, ""
	case status == http.StatusRequestedRangeNotSatisfiable:
		return queue.KindInvalid, "span: is outside the object"
	case status == http.StatusUnauthorized, status == http.StatusForbidden:
		return queue.KindUnavailable, "the store rejected the credentials: " + code
	case status == http.StatusInsufficientStorage:
		return queue.KindFull, ""
	case status == 0, status < http.StatusBadRequest, status >= http.StatusInternalServerError:
		if status == http.StatusNotImplemented {
			return queue.KindInternal, "the store does not implement a required S3 feature"
		}
		return queue.KindUnavailable, ""
	}
	return queue.KindInternal, ""
}

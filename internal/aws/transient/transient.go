// Package transient decides which AWS errors are worth waiting for: throttling, brief outages, and failed renewals of
// credentials. Commands and starting servers share this classification.
//
// The SDK reports missing credentials and a failed renewal in the same way, so Is can tell them apart only for a
// configuration from TrackCredentials. Missing credentials and denied requests are never transient.
//
// A running server does not use Wait: its stores report a fault quickly, and their callers decide when to retry.
package transient

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// Is reports whether a request that failed with err may succeed later without anyone's intervention.
func Is(err error) bool {
	switch {
	case err == nil, errors.Is(err, context.Canceled), errors.As(err, new(*noCredentialsError)):
		return false
	case errors.Is(err, ErrCredentials), errors.Is(err, context.DeadlineExceeded), IsResponse(responseOf(err)):
		return true
	}
	return retry.RetryableConnectionError{}.IsErrorRetryable(err).Bool()
}

// IsResponse is Is for a response that no SDK client has decoded, or for one entry of a batch, whose status is 0.
func IsResponse(status int, code string) bool {
	_, outage := retry.DefaultRetryableHTTPStatusCodes[status]
	_, timeout := retry.DefaultRetryableErrorCodes[code]
	return outage || timeout || isThrottling(status, code) ||
		slices.Contains([]string{"InternalError", "InternalFailure", "InternalServerError", "ServiceUnavailable"}, code)
}

func isThrottling(status int, code string) bool {
	_, known := retry.DefaultThrottleErrorCodes[code]
	// The SDK does not know SQS's codes for a throttled KMS key, in both protocols, and for too many messages in flight.
	return known || status == http.StatusTooManyRequests || slices.Contains([]string{"KmsThrottled", "KMS.ThrottlingException", "OverLimit"}, code)
}

// IsDenied reports whether err means that there are no credentials, or that AWS rejected them or denied a permission.
func IsDenied(err error) bool {
	if Is(err) {
		return false
	}
	status, code := responseOf(err)
	return errors.As(err, new(*noCredentialsError)) || status == http.StatusUnauthorized || status == http.StatusForbidden ||
		strings.Contains(code, "AccessDenied") || strings.Contains(code, "Token") || strings.Contains(code, "Signature") ||
		slices.Contains([]string{"UnrecognizedClientException", "InvalidAccessKeyId", "Forbidden"}, code)
}

// Describe returns the cause of an SDK error, without the request IDs and the layers that the SDK adds.
func Describe(err error) string {
	if unavailable, ok := errors.AsType[*unavailableError](err); ok {
		return unavailable.Error()
	}
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		return strings.TrimSpace(api.ErrorMessage() + " (" + api.ErrorCode() + ")")
	}
	if send, ok := errors.AsType[*smithyhttp.RequestSendError](err); ok {
		return send.Err.Error()
	}
	return err.Error()
}

// responseOf returns the HTTP status and the error code in err. The status is 0 if there was no response.
func responseOf(err error) (status int, code string) {
	if response, ok := errors.AsType[*smithyhttp.ResponseError](err); ok {
		status = response.HTTPStatusCode()
	}
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		code = api.ErrorCode()
	}
	return status, code
}

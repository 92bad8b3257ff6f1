package sqsapi

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Error is an SQS error response.
type Error = awsapi.Error

// errorKind is an Error without its message.
type errorKind struct {
	status    int
	typ, code string
}

const (
	modeled = "com.amazonaws.sqs#"
	common  = "com.amazon.coral.service#"
	legacy  = "AWS.SimpleQueueService."
)

// The errors of SQS's service model, against which a test checks them, followed by those common to all AWS services.
var (
	errIDsNotDistinct  = errorKind{400, modeled + "BatchEntryIdsNotDistinct", legacy + "BatchEntryIdsNotDistinct"}
	errBatchTooLong    = errorKind{400, modeled + "BatchRequestTooLong", legacy + "BatchRequestTooLong"}
	errEmptyBatch      = errorKind{400, modeled + "EmptyBatchRequest", legacy + "EmptyBatchRequest"}
	errAddress         = errorKind{404, modeled + "InvalidAddress", "InvalidAddress"}
	errAttributeName   = errorKind{400, modeled + "InvalidAttributeName", "InvalidAttributeName"}
	errAttributeValue  = errorKind{400, modeled + "InvalidAttributeValue", "InvalidAttributeValue"}
	errEntryID         = errorKind{400, modeled + "InvalidBatchEntryId", legacy + "InvalidBatchEntryId"}
	errContents        = errorKind{400, modeled + "InvalidMessageContents", "InvalidMessageContents"}
	errOverLimit       = errorKind{403, modeled + "OverLimit", "OverLimit"}
	errPurgeInProgress = errorKind{403, modeled + "PurgeQueueInProgress", legacy + "PurgeQueueInProgress"}
	errDeletedRecently = errorKind{400, modeled + "QueueDeletedRecently", legacy + "QueueDeletedRecently"}
	errNoQueue         = errorKind{400, modeled + "QueueDoesNotExist", legacy + "NonExistentQueue"}
	errNameExists      = errorKind{400, modeled + "QueueNameExists", "QueueAlreadyExists"}
	errHandle          = errorKind{404, modeled + "ReceiptHandleIsInvalid", "ReceiptHandleIsInvalid"}
	errThrottled       = errorKind{403, modeled + "RequestThrottled", "RequestThrottled"}
	errNoResource      = errorKind{404, modeled + "ResourceNotFoundException", "ResourceNotFoundException"}
	errTooManyEntries  = errorKind{400, modeled + "TooManyEntriesInBatchRequest", legacy + "TooManyEntriesInBatchRequest"}
	errUnsupported     = errorKind{400, modeled + "UnsupportedOperation", legacy + "UnsupportedOperation"}

	errAccessDenied  = errorKind{403, common + "AccessDeniedException", "AccessDenied"}
	errAction        = errorKind{400, common + "UnknownOperationException", "InvalidAction"}
	errParameter     = errorKind{400, common + "InvalidParameterValueException", "InvalidParameterValue"}
	errMissing       = errorKind{400, common + "MissingRequiredParameterException", "MissingParameter"}
	errSerialization = errorKind{400, common + "SerializationException", "MalformedInput"}
	errInternal      = errorKind{500, common + "InternalFailure", "InternalFailure"}
	errUnavailable   = errorKind{503, common + "ServiceUnavailableException", "ServiceUnavailable"}

	// This has no type, because a JSON request never fails with it as a whole.
	errEmptyValue = errorKind{400, "", "EmptyValue"}
)

func (k errorKind) with(format string, args ...any) *Error {
	return &Error{Status: k.status, Type: k.typ, Code: k.code, Message: awsapi.Format(format, args...)}
}

func invalid(parameter string, value any, reason string) error {
	return errParameter.with("Value %v for parameter %s is invalid. Reason: %s.", value, parameter, reason)
}

func missing(parameter string) error {
	return errMissing.with("The request must contain the parameter %s.", parameter)
}

const (
	characters        = "#x9 | #xA | #xD | [#x20-#xD7FF] | [#xE000-#xFFFD] | [#x10000-#x10FFFF]."
	allowedCharacters = "the set of allowed characters is " + characters
)

func noSuchQueue() *Error { return errNoQueue.with("The specified queue does not exist.") }

func isNoQueue(err error) bool {
	return err != nil && (queue.CodeOf(err) == queue.CodeTopicNotFound || queue.CodeOf(err) == queue.CodeSubscriptionNotFound)
}

// errorOf converts an error to an SQS error. Retryable errors get a code that the SDKs retry.
func (c *request) errorOf(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	native, kind := wire.ErrorOf(err), errInternal
	switch k := native.Code.Kind(); {
	case isNoQueue(err):
		return noSuchQueue()
	case errors.Is(c.ctx.Err(), context.Canceled): // the client is gone, which is not a server error
		kind = errorKind{queue.CodeCanceled.Status(), errUnavailable.typ, string(queue.CodeCanceled)}
	case k == queue.KindDenied:
		kind = errAccessDenied
	case k == queue.KindInvalid, k == queue.KindTooLarge:
		kind = errParameter
	case k == queue.KindSealed, k == queue.KindFenced:
		kind = errUnsupported
	case k == queue.KindThrottled:
		kind = errThrottled
	case native.Code.Retryable(), c.ctx.Err() != nil:
		kind = errUnavailable
	}
	return kind.with("%s", native.Message)
}

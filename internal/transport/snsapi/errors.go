package snsapi

import (
	"context"
	"errors"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// errorKind is an awsapi.Error without its message.
type errorKind struct {
	status int
	code   string
}

// The errors of SNS's service model, followed by those common to all AWS services.
var (
	errAuthorization     = errorKind{403, "AuthorizationError"}
	errIDsNotDistinct    = errorKind{400, "BatchEntryIdsNotDistinct"}
	errBatchTooLong      = errorKind{400, "BatchRequestTooLong"}
	errEmptyBatch        = errorKind{400, "EmptyBatchRequest"}
	errFilterLimit       = errorKind{403, "FilterPolicyLimitExceeded"}
	errInternal          = errorKind{500, "InternalError"}
	errEntryID           = errorKind{400, "InvalidBatchEntryId"}
	errParameter         = errorKind{400, "InvalidParameter"}
	errNotFound          = errorKind{404, "NotFound"}
	errParameterValue    = errorKind{400, "ParameterValueInvalid"}
	errNoResource        = errorKind{404, "ResourceNotFound"}
	errSubscriptionLimit = errorKind{403, "SubscriptionLimitExceeded"}
	errTagLimit          = errorKind{400, "TagLimitExceeded"}
	errTooManyEntries    = errorKind{400, "TooManyEntriesInBatchRequest"}
	errTopicLimit        = errorKind{403, "TopicLimitExceeded"}

	errAction      = errorKind{400, "InvalidAction"}
	errUnavailable = errorKind{503, "ServiceUnavailable"}
	errThrottled   = errorKind{400, "Throttling"}
	errValidation  = errorKind{400, "ValidationError"}
)

func (k errorKind) with(format string, args ...any) *awsapi.Error {
	return &awsapi.Error{Status: k.status, Code: k.code, Message: awsapi.Format(format, args...)}
}

const invalidPrefix = "Invalid parameter: "

func invalid(format string, args ...any) error {
	return errParameter.with(invalidPrefix+format, args...)
}

// inAttributes words an error about one attribute as CreateTopic and Subscribe do, which take a map of them.
func inAttributes(err error) error {
	return invalid("Attributes Reason: %s", strings.TrimPrefix(err.Error(), invalidPrefix))
}

func missing(member string) error {
	return errValidation.with("1 validation error detected: Value null at '%s' failed to satisfy constraint: Member must not be null", member)
}

// isNotFound reports whether a topic or subscription does not exist.
func isNotFound(err error) bool {
	return err != nil && (queue.CodeOf(err) == queue.CodeTopicNotFound || queue.CodeOf(err) == queue.CodeSubscriptionNotFound)
}

func ignoreNotFound(err error) error {
	if isNotFound(err) {
		return nil
	}
	return err
}

// errorOf converts an error to an SNS error. Retryable errors get a code that the SDKs retry.
func (c *request) errorOf(err error) *awsapi.Error {
	if e, ok := errors.AsType[*awsapi.Error](err); ok {
		return e
	}
	native, kind := wire.ErrorOf(err), errInternal
	switch k := native.Code.Kind(); {
	case isNotFound(err) && c.at.subscription != "":
		return errNotFound.with("Subscription does not exist")
	case isNotFound(err) && c.in.ResourceARN != "":
		return errNoResource.with("Resource does not exist")
	case isNotFound(err):
		return errNotFound.with("Topic does not exist")
	case errors.Is(c.ctx.Err(), context.Canceled): // the client is gone, which is not a server error
		kind = errorKind{queue.CodeCanceled.Status(), string(queue.CodeCanceled)}
	case native.Details != nil && native.Details.Field == topics.FieldMaxTopics:
		kind = errTopicLimit
	case native.Details != nil && native.Details.Field == topics.FieldFilterBytes:
		return errFilterLimit.with("The filter policies of a topic can have at most %d bytes together.", topics.MaxFilterBytes)
	case k == queue.KindDenied:
		kind = errAuthorization
	case k == queue.KindInvalid, k == queue.KindTooLarge, k == queue.KindSealed, k == queue.KindFenced:
		return errParameter.with(invalidPrefix+"%s", native.Message)
	case k == queue.KindThrottled:
		kind = errThrottled
	case native.Code.Retryable(), k == queue.KindConflict, c.ctx.Err() != nil:
		kind = errUnavailable
	}
	return kind.with("%s", native.Message)
}

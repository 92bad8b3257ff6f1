package dynamometa

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// call tracks one SDK call across the SDK's retries.
type call struct {
	op, subject string
	write       bool
	// pk is the partition key of a write to a single item.
	pk string
	// attemptFailed is set once the SDK has reported a failed attempt. ambiguous is set if a failed attempt may have
	// taken effect.
	attemptFailed, ambiguous bool
	// noResend forbids the SDK to resend the request once an attempt may have taken effect.
	noResend bool
}

// trackAttempts returns an SDK option that records how each attempt ended. The final error alone is not enough, because it
// says nothing about an earlier attempt that was throttled or whose response was lost.
func (c *call) trackAttempts(ctx context.Context) func(*dynamodb.Options) {
	return func(o *dynamodb.Options) {
		if o.Retryer != nil {
			o.Retryer = &attemptTracker{Retryer: o.Retryer, call: c, onFailure: func(err error) { c.recordAttempt(ctx, err) }}
		}
	}
}

// attemptTracker wraps the SDK's retryer to observe the attempts.
type attemptTracker struct {
	aws.Retryer
	call      *call
	onFailure func(error)
}

// IsErrorRetryable implements aws.Retryer. The SDK calls it for every failed attempt.
func (w *attemptTracker) IsErrorRetryable(err error) bool {
	w.onFailure(err)
	if w.call.noResend && w.call.ambiguous {
		return false
	}
	return w.Retryer.IsErrorRetryable(err)
}

// GetAttemptToken implements aws.RetryerV2.
func (w *attemptTracker) GetAttemptToken(ctx context.Context) (func(error) error, error) {
	if v2, ok := w.Retryer.(aws.RetryerV2); ok {
		return v2.GetAttemptToken(ctx)
	}
	return w.Retryer.GetInitialToken(), nil
}

func (c *call) recordAttempt(ctx context.Context, err error) {
	c.attemptFailed = true
	kind, definite := classify(err)
	if !definite {
		c.ambiguous = true
	}
	if kind == queue.KindThrottled {
		meta.NotifyThrottling(ctx, c.throttlingCause(err))
	}
}

// throttlingCause marks the error of a throttled attempt if it has met the limit of its partition.
func (c *call) throttlingCause(err error) error {
	if c.pk != "" && isHotPartition(err) {
		return &meta.HotPartition{PK: c.pk, Err: err}
	}
	return err
}

// fail translates the final error of the call.
func (c *call) fail(ctx context.Context, err error) error {
	if !c.attemptFailed {
		c.recordAttempt(ctx, err)
	}
	kind, _ := classify(err)
	message := messageOf(err)
	switch {
	case c.write && c.ambiguous:
		kind = queue.KindOutcomeUnknown
	case ctx.Err() != nil:
		// No write is in flight, because the case above covers every write that may be.
		kind, err = queue.KindCanceled, errors.Join(context.Cause(ctx), err)
	case kind == queue.KindThrottled:
		err = c.throttlingCause(err)
	}
	return &queue.Error{Op: c.op, Subject: c.subject, Kind: kind, Message: message, Err: err}
}

// unknown returns the error for a resent request that found the record changed, perhaps by its own first copy. The
// cause is kept as text only, so that the error does not unwrap to a *meta.ConditionFailed.
func (c *call) unknown(err error) error {
	if _, failed := meta.AsConditionFailed(err); failed {
		err = errors.New(err.Error())
	}
	return &queue.Error{
		Op: c.op, Subject: c.subject, Kind: queue.KindOutcomeUnknown, Err: err,
		Message: "a retry found the record changed, perhaps by the attempt whose response was lost",
	}
}

// classify returns the kind of an SDK error, and whether the request definitely changed nothing. An unrecognized error
// is not definite.
func classify(err error) (kind queue.Kind, definite bool) {
	var api smithy.APIError
	var res *smithyhttp.ResponseError
	var dial *net.OpError
	switch {
	case errors.As(err, &res) && res.HTTPStatusCode() == http.StatusRequestEntityTooLarge:
		return queue.KindTooLarge, true
	case errors.As(err, &res) && res.HTTPStatusCode() >= http.StatusInternalServerError:
		return queue.KindUnavailable, false
	case errors.As(err, &api):
		return classifyCode(api)
	case errors.As(err, &dial) && dial.Op == "dial":
		return queue.KindUnavailable, true
	case strings.Contains(err.Error(), "get identity: "):
		return queue.KindUnavailable, true // no credentials, so nothing was sent; the SDK has no error type for this
	}
	return queue.KindUnavailable, false
}

// isKeyFailure recognizes an error of KMS, which DynamoDB reports under codes that also have other causes.
func isKeyFailure(api smithy.APIError) bool { return strings.HasPrefix(api.ErrorMessage(), "KMS ") }

func classifyCode(api smithy.APIError) (queue.Kind, bool) {
	switch api.ErrorCode() {
	case "ConditionalCheckFailedException", "TransactionConflictException", "ReplicatedWriteConflictException",
		"TransactionCanceledException":
		return queue.KindConflict, true
	case "ProvisionedThroughputExceededException", "ThrottlingException", "ThrottledException", "Throttling",
		"RequestLimitExceeded", "TooManyRequestsException", "LimitExceededException", "RequestThrottledException",
		"RequestThrottled", "SlowDown":
		return queue.KindThrottled, true
	case "ItemCollectionSizeLimitExceededException":
		return queue.KindFull, true
	case "ValidationException", "ValidationError":
		if isTooLarge(api.ErrorMessage()) {
			return queue.KindTooLarge, true
		}
		if isKeyFailure(api) {
			return queue.KindUnavailable, true
		}
		return queue.KindInternal, true
	case "InternalServerError", "InternalFailure", "ServiceUnavailable", "TransactionInProgressException",
		"IdempotentParameterMismatchException", "RequestTimeout", "RequestTimeoutException":
		return queue.KindUnavailable, false
	}
	if api.ErrorFault() == smithy.FaultServer {
		return queue.KindUnavailable, false
	}
	// The table is missing, or the permissions, credentials or clock are wrong. An operator must fix that.
	return queue.KindUnavailable, true
}

// keyRangeReason is the throttling reason of a write that exceeds the throughput of its partition.
const keyRangeReason = "TableWriteKeyRangeThroughputExceeded"

// isHotPartition reports whether a write was throttled by its partition, and by no limit of the table or the account.
func isHotPartition(err error) bool {
	var reasons []types.ThrottlingReason
	var message string
	if e, ok := errors.AsType[*types.ThrottlingException](err); ok {
		reasons, message = e.ThrottlingReasons, e.ErrorMessage()
	} else if e, ok := errors.AsType[*types.ProvisionedThroughputExceededException](err); ok {
		reasons, message = e.ThrottlingReasons, e.ErrorMessage()
	}
	if len(reasons) == 0 {
		return mentionsHotPartition(message)
	}
	return !slices.ContainsFunc(reasons, func(r types.ThrottlingReason) bool { return aws.ToString(r.Reason) != keyRangeReason })
}

// mentionsHotPartition is for errors without throttling reasons, such as those of a transaction's items. An on-demand
// table advises to "check if you have a hot key", whereas its messages for quotas and configured limits name those.
func mentionsHotPartition(message string) bool {
	return strings.Contains(message, "hot key") || strings.Contains(message, keyRangeReason)
}

// isTooLarge recognizes DynamoDB's messages for an item or a transaction above its size limit, which have no error code
// of their own.
func isTooLarge(message string) bool {
	return strings.Contains(message, "size has exceeded") || strings.Contains(message, "size to update has exceeded") ||
		strings.Contains(message, "aggregate size") || strings.Contains(message, "payload size cannot exceed")
}

// messageOf returns advice for the operator, or "" if there is none.
func messageOf(err error) string {
	api, ok := errors.AsType[smithy.APIError](err)
	if !ok {
		return ""
	}
	if isKeyFailure(api) {
		return "the table's KMS key cannot be used: check that it is enabled, and that the credentials have kms:Decrypt, also in the key's policy"
	}
	switch api.ErrorCode() {
	case "ResourceNotFoundException":
		return "the table is missing: check its name, region and that the stack is deployed"
	case "ValidationException":
		if isKeySchemaMismatch(strings.ToLower(api.ErrorMessage())) {
			return "the table's keys are not pk and sk: it is another program's table, or an older version's; correct the setting"
		}
	case "AccessDeniedException", "UnrecognizedClientException", "ExpiredTokenException", "MissingAuthenticationTokenException":
		return "DynamoDB does not accept the credentials, or they lack a permission"
	}
	return ""
}

// isKeySchemaMismatch recognizes DynamoDB's messages for a request whose keys do not match the table. They have no
// error code of their own, and differ by operation.
func isKeySchemaMismatch(message string) bool {
	return strings.Contains(message, "key element") || strings.Contains(message, "key schema") ||
		strings.Contains(message, "missing the key") || strings.Contains(message, "conditions on the keys")
}

// isWriteConflict reports whether a write was rejected because a transaction held its record at that moment.
func isWriteConflict(err error) bool {
	var c *types.TransactionConflictException
	var r *types.ReplicatedWriteConflictException
	return errors.As(err, &c) || errors.As(err, &r)
}

// conditionFailedItem reports whether err is a failed condition, and returns the item for which it failed. The item is
// nil if it did not exist or the server did not return it.
func conditionFailedItem(err error) (attrs, bool) {
	c, ok := errors.AsType[*types.ConditionalCheckFailedException](err)
	if !ok {
		return nil, false
	}
	return c.Item, true
}

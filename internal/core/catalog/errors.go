package catalog

import (
	"context"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// FieldMaxBacklog is the name of a topic's backlog limit in errors.
const FieldMaxBacklog = "max_backlog_bytes"

// NotFoundError returns the error for a topic that does not exist.
func NotFoundError(op, name string, cause error) error {
	return &queue.Error{
		Op: op, Subject: name, Kind: queue.KindNotFound, Code: queue.CodeTopicNotFound,
		Message: "the topic does not exist", Err: cause,
	}
}

// ContentionError returns the error of an operation whose attempts all conflicted with concurrent changes.
func ContentionError(op, subject string) error {
	return &queue.Error{Op: op, Subject: subject, Kind: queue.KindConflict, Message: "it is being changed by other requests; try again"}
}

// CanceledError returns the error of a request about a topic whose context has ended.
func CanceledError(ctx context.Context, name string) error {
	return &queue.Error{Op: "load topic", Subject: name, Kind: queue.KindCanceled, Err: context.Cause(ctx)}
}

// NoSubscriptionError returns the error for a subscription that does not exist.
func NoSubscriptionError(op, name string) error {
	return &queue.Error{
		Op: op, Subject: name, Kind: queue.KindNotFound, Code: queue.CodeSubscriptionNotFound,
		Message: "the topic has no such subscription",
	}
}

package cloud

import (
	"context"
	"errors"
	"net/url"
	"strings"

	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/lib/manual"
	"github.com/spillway-mq/spillway/internal/lib/stall"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Check verifies that the table and the bucket exist and are accessible, that the table has Spillway's keys, and that
// its first topic name, if any, is readable. It costs a one-record query and an empty listing, and needs no more
// permissions than serving does.
//
// Errors name the table or bucket and say what to do. The kind is NotFound if it is missing, Denied if credentials or a
// permission are missing, and Corrupt if the table has other keys or holds records of another program or a newer
// version. Most other errors keep the store's kind.
func (s *Stores) Check(ctx context.Context) error {
	// The lower bound makes the table compare sort keys, which exposes a table that has none.
	names := meta.Range{PK: record.NamespacePK, From: firstName, Limit: 1}
	if _, err := s.Meta.Query(ctx, names); err != nil {
		return explain(err, "open table", s.config.Table, deniedOnAWS())
	}
	return checkBucket(ctx, s.Blob, s.config.Bucket, deniedOnAWS())
}

// deniedOnAWS returns the advice for rejected credentials in a deployment on AWS.
func deniedOnAWS() string {
	return "the credentials were rejected or lack a permission (" + manual.Link("docs/guides/aws-servers.md#permissions") + " lists them)"
}

// deniedBucket is the advice for rejected credentials for the bucket of a PostgreSQL database.
const deniedBucket = "the credentials were rejected or lack a permission: check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, " +
	"or the profile or role in use, and allow them to list, read, write and delete the bucket's objects"

// CheckBucket verifies that a bucket from OpenBucket exists and is accessible. It writes nothing. Errors are those of Check.
func CheckBucket(ctx context.Context, bucket blob.Store, name string) error {
	return checkBucket(ctx, bucket, name, deniedBucket)
}

func checkBucket(ctx context.Context, bucket blob.Store, name, denied string) error {
	if _, err := bucket.List(ctx, emptyPrefix, "", 1); err != nil {
		return explain(err, "open bucket", name, denied)
	}
	return nil
}

// ExplainBucketError shortens the error of a request to a bucket from OpenBucket to its cause and what to do. The kinds are
// those of Check. It returns nil, a cancellation and a failed checksum unchanged.
func ExplainBucketError(err error, op, name string) error {
	if err == nil || errors.Is(err, context.Canceled) || queue.Is(err, queue.KindCorrupt) {
		return err
	}
	e := explain(err, op, name, deniedBucket)
	var cause string
	api, responded := errors.AsType[smithy.APIError](err)
	request, unanswered := errors.AsType[*url.Error](err)
	stored, _ := errors.AsType[*queue.Error](err)
	const checkEndpoint = "check --bucket-endpoint, --region and the network"
	switch {
	case errors.Is(err, transient.ErrCredentials):
	case e.Err == nil: // a timeout
		e.Message += ": " + checkEndpoint
	case responded:
		cause = api.ErrorCode()
		switch {
		case cause == "NoSuchBucket":
			e.Message = "it does not exist: create it, or correct its name"
		case cause == "RequestTimeTooSkewed":
			e.Message = "the store rejected the time of the request: correct this machine's clock"
		case e.Kind == queue.KindInvalid && e.Message != "":
			e.Message += ": correct --region"
		case e.Kind == queue.KindDenied:
		case e.Kind == queue.KindFull:
			e.Message = "the store is full: free space, or raise its quota"
		case e.Kind == queue.KindThrottled || transient.Is(err):
			e.Message = "the store is overloaded or failing, which is usually temporary"
		default:
			e.Message, cause = "the store rejected the request: check --bucket-endpoint and --region", cause+": "+api.ErrorMessage()
		}
	case unanswered && e.Kind != queue.KindDenied:
		e.Message, cause = "it cannot be reached: "+checkEndpoint, request.Err.Error()
	case e.Kind == queue.KindDenied || stored == nil:
		cause = transient.Describe(err)
	case stored.Err == nil:
		e.Message = stored.Message
	default:
		e.Message, cause = "the response is not valid: "+checkEndpoint, innermost(err).Error()
	}
	e.Err = nil
	if cause != "" {
		e.Message += " (" + cause + ")"
	}
	return e
}

func innermost(err error) error {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return err
}

// emptyPrefix is the folder for the files of a topic that cannot exist, so listing it does not scan delete markers.
const emptyPrefix = blob.PrefixFiles + "none/"

// firstName sorts before every topic name.
const firstName = "!"

// explain adds advice for the operator to a store error. denied is the advice for rejected credentials.
func explain(err error, op, subject, denied string) *queue.Error {
	e := &queue.Error{Op: op, Subject: subject, Kind: queue.KindOf(err), Err: err}
	code := ""
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		code, e.Err = api.ErrorCode(), api // the wrapping errors add no information
	}
	switch {
	case errors.Is(err, transient.ErrCredentials):
		e.Kind, e.Message, e.Err = queue.KindUnavailable, transient.Describe(err), nil
	case code == "ResourceNotFoundException", code == "NoSuchBucket":
		e.Kind, e.Code = queue.KindNotFound, queue.CodeNotFound
		e.Message = "it does not exist: check the name, region and account"
	case code == "ValidationException", code == "ValidationError":
		e.Kind = queue.KindCorrupt
		e.Message = "it is not a Spillway table: its keys must be the strings pk and sk"
	case e.Kind == queue.KindCorrupt:
		e.Message = "it holds records of another program, or of a newer version of this one"
	case code == "PermanentRedirect", code == "IllegalLocationConstraintException", code == "AuthorizationHeaderMalformed":
		e.Kind, e.Message = queue.KindInvalid, "it is in another region"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, stall.ErrTimeout):
		// Drop the cause: the CLI would mistake the deadline for one of its own.
		e.Kind, e.Message, e.Err = queue.KindUnavailable, "no response in time", nil
	case strings.Contains(err.Error(), "get identity: "):
		e.Kind, e.Message = queue.KindDenied, "no AWS credentials were found"
	case transient.IsDenied(err):
		e.Kind, e.Message = queue.KindDenied, denied
	case e.Kind == queue.KindUnavailable && e.Message == "":
		e.Message = "it cannot be reached"
	}
	return e
}

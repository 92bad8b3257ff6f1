package sqsdrain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxBatch is SQS's limit on the messages of one request.
	maxBatch = 10
	// requestTimeout bounds a request to SQS, not counting the wait of a long poll.
	requestTimeout = 15 * time.Second
)

var (
	urlPattern    = regexp.MustCompile(`^(https?://[^@?#]+)/(\d{12})/([\w.-]+)/?$`)
	regionPattern = regexp.MustCompile(`[/.]([a-z]{2,4}(?:-[a-z]+)+-\d+)\.(?:queue\.|vpce\.)?(?:amazonaws|api)\.`)
)

// Address is a parsed queue URL or ARN.
type Address struct {
	// Region is empty if the address does not name one.
	Region, Name string
	// endpoint is empty for an ARN.
	endpoint, account string
}

// IsAddress reports whether text is a URL or an ARN rather than a file name.
func IsAddress(text string) bool {
	return strings.HasPrefix(text, "arn:") || strings.HasPrefix(text, "https://") || strings.HasPrefix(text, "http://")
}

// ParseAddress parses a queue's URL or ARN.
func ParseAddress(text string) (Address, error) {
	if arn, ok := awsarn.Parse("sqs", text); ok && arn.WellFormed() {
		return Address{Region: arn.Region, account: arn.Account, Name: arn.Name}, nil
	}
	m := urlPattern.FindStringSubmatch(text)
	if m == nil { // the text is not quoted, because a URL may contain a secret
		return Address{}, exit.Usagef("the source is not an SQS queue: use https://sqs.REGION.amazonaws.com/ACCOUNT/NAME or " +
			"arn:aws:sqs:REGION:ACCOUNT:NAME; to import a file from the web, download it first")
	}
	a := Address{endpoint: m[1], account: m[2], Name: m[3]}
	if region := regionPattern.FindStringSubmatch(a.endpoint); region != nil {
		a.Region = region[1]
	}
	return a, nil
}

// Queue is the source of an import.
type Queue struct {
	Name string
	FIFO bool
	// HasRedrivePolicy means that SQS moves a message to a dead-letter queue after some receives.
	HasRedrivePolicy bool
	// Created is the queue's creation time in Unix seconds. Header is the header of a response from its server. Both help
	// to recognize a queue that Spillway serves.
	Created int64
	Header  http.Header

	api *sqs.Client
	url string
}

// Open looks up a queue without receiving from it. The host in a URL overrides the endpoint of cfg, because
// AWS_ENDPOINT_URL_SQS often points at Spillway during a migration.
func Open(ctx context.Context, cfg aws.Config, a Address) (*Queue, error) {
	q := &Queue{Name: a.Name, url: a.endpoint + "/" + a.account + "/" + a.Name}
	q.api = sqs.NewFromConfig(cfg, func(o *sqs.Options) {
		o.Region = cmp.Or(a.Region, o.Region, "us-east-1")
		if a.endpoint != "" {
			o.BaseEndpoint = &a.endpoint
		}
	})
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if a.endpoint == "" {
		out, err := q.api.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: &a.Name, QueueOwnerAWSAccountId: &a.account})
		if err != nil {
			return nil, q.explain("GetQueueUrl", err)
		}
		q.url = aws.ToString(out.QueueUrl)
	}
	out, err := q.attributes(ctx)
	if err != nil {
		return nil, err
	}
	q.FIFO, q.HasRedrivePolicy = out.Attributes["FifoQueue"] == "true", out.Attributes["RedrivePolicy"] != ""
	q.Created = number(out, "CreatedTimestamp")
	if response, ok := awsmiddleware.GetRawResponse(out.ResultMetadata).(*smithyhttp.Response); ok {
		q.Header = response.Header
	}
	return q, nil
}

// Remaining holds SQS's approximate message counts, which can be a minute old.
type Remaining struct {
	Visible  int64 `json:"visible"`
	Delayed  int64 `json:"delayed"`
	InFlight int64 `json:"in_flight"`
}

// Remaining counts the messages that are still in the queue.
func (q *Queue) Remaining(ctx context.Context) (*Remaining, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	out, err := q.attributes(ctx)
	if err != nil {
		return nil, err
	}
	const prefix = "ApproximateNumberOfMessages"
	return &Remaining{Visible: number(out, prefix), Delayed: number(out, prefix+"Delayed"), InFlight: number(out, prefix+"NotVisible")}, nil
}

func (q *Queue) attributes(ctx context.Context) (*sqs.GetQueueAttributesOutput, error) {
	out, err := q.api.GetQueueAttributes(ctx, &sqs.GetQueueAttributesInput{QueueUrl: &q.url, AttributeNames: []types.QueueAttributeName{"All"}})
	return out, q.explain("GetQueueAttributes", err)
}

func number(out *sqs.GetQueueAttributesOutput, name string) int64 {
	n, _ := strconv.ParseInt(out.Attributes[name], 10, 64) // a missing attribute counts as 0
	return n
}

func (q *Queue) receive(ctx context.Context, wait time.Duration) ([]types.Message, error) {
	ctx, cancel := context.WithTimeout(ctx, wait+requestTimeout)
	defer cancel()
	out, err := q.api.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{
		QueueUrl: &q.url, MaxNumberOfMessages: maxBatch, WaitTimeSeconds: int32(wait / time.Second), VisibilityTimeout: visibilitySeconds,
		MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
	})
	if err != nil {
		return nil, q.explain("ReceiveMessage", err)
	}
	return out.Messages, nil
}

// deleteBatch deletes messages, and returns the errors of individual messages by their ID.
func (q *Queue) deleteBatch(ctx context.Context, messages []types.Message) (map[string]error, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	in := &sqs.DeleteMessageBatchInput{QueueUrl: &q.url}
	for i, m := range messages {
		in.Entries = append(in.Entries, types.DeleteMessageBatchRequestEntry{Id: aws.String(strconv.Itoa(i)), ReceiptHandle: m.ReceiptHandle})
	}
	out, err := q.api.DeleteMessageBatch(ctx, in)
	if err != nil {
		return nil, q.explain("DeleteMessage", err)
	}
	errs := map[string]error{}
	for i, m := range messages {
		for _, failed := range out.Failed {
			if aws.ToString(failed.Id) == strconv.Itoa(i) {
				errs[aws.ToString(m.MessageId)] = q.deleteError(failed)
			}
		}
	}
	return errs, nil
}

func (q *Queue) setVisibility(ctx context.Context, handles []string, seconds int32) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	in := &sqs.ChangeMessageVisibilityBatchInput{QueueUrl: &q.url}
	for i := range handles {
		in.Entries = append(in.Entries, types.ChangeMessageVisibilityBatchRequestEntry{
			Id: aws.String(strconv.Itoa(i)), ReceiptHandle: &handles[i], VisibilityTimeout: seconds,
		})
	}
	// Failed entries are expected: a message may have been deleted since the handles were listed.
	_, err := q.api.ChangeMessageVisibilityBatch(ctx, in)
	return q.explain("ChangeMessageVisibility", err)
}

// errInvalidHandle reports that a message can be deleted only after it is received again.
var errInvalidHandle = errors.New("its receipt handle is invalid or has expired")

// deleteError classifies a failed entry of a batch deletion.
func (q *Queue) deleteError(entry types.BatchResultErrorEntry) error {
	switch code := aws.ToString(entry.Code); {
	case code == "ReceiptHandleIsInvalid", code == "InvalidParameterValue": // SQS uses both codes for an expired handle
		return errInvalidHandle
	case entry.SenderFault && !transient.IsResponse(0, code):
		return q.explain("DeleteMessage", errors.New(code))
	default:
		return &queue.Error{Op: "sqs:DeleteMessage", Subject: q.Name, Kind: queue.KindUnavailable, Message: code}
	}
}

// explain classifies an error of the SDK. It does not wrap the cause, because the command line would then attribute a
// network error to the Spillway server.
func (q *Queue) explain(action string, err error) error {
	if err == nil {
		return nil
	}
	e := &queue.Error{Op: "sqs:" + action, Subject: q.Name, Kind: queue.KindInternal, Message: err.Error()}
	switch {
	case errors.As(err, new(*types.QueueDoesNotExist)):
		e.Kind, e.Message = queue.KindNotFound, "the queue does not exist, or these AWS credentials cannot see it; check its name, account and region"
	case transient.Is(err):
		e.Kind, e.Message = queue.KindUnavailable, transient.Describe(err)
	case strings.Contains(e.Message, "get identity"): // the SDK has no error type for missing credentials
		e.Message = exit.Line(&sigv4.CredentialsError{Err: err}, "")
	case exit.StatusOf(err) == http.StatusForbidden, strings.Contains(e.Message, "AccessDenied"):
		e.Message += fmt.Sprintf("; check that the AWS credentials are valid and allow sqs:%s on the queue", action)
	}
	return e
}

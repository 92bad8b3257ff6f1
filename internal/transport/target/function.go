package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	dryRunTimeout = 10 * time.Second
	// configurationTimeout is shorter, because a server's start waits for the read and succeeds without it.
	configurationTimeout = 5 * time.Second
)

var (
	functionName = regexp.MustCompile(`^((arn:aws[a-z-]*:lambda:[a-z0-9-]+:)?\d{12}:function:)?[\w-]+(:[\w$.-]+)?$`)
	// callerARN finds the denied principal in Lambda's error message, which saves a request to STS.
	callerARN = regexp.MustCompile(`arn:(aws[a-z-]*):(?:sts|iam)::(\d{12}):(assumed-role/[\w+=,.@-]+|user/[\w+=,.@/-]+)`)
)

type function struct {
	o      Options
	lambda *invoke.Client
	name   string
}

func (t *Targets) function(c trigger.Config) (trigger.Target, error) {
	f, err := t.openFunction(c.Function)
	if err != nil {
		return nil, err
	}
	return f, nil
}

func (t *Targets) openFunction(name string) (*function, error) {
	if !functionName.MatchString(name) {
		return nil, queue.Invalid("function", nil, "must be the name or ARN of a Lambda function, with or without a version or alias")
	}
	if t.o.Lambda == nil {
		return nil, queue.Invalid("function", nil, "this server has no access to AWS")
	}
	lambda, err := t.o.Lambda()
	if errors.Is(err, invoke.ErrNoEndpoint) {
		return nil, queue.Invalid("function", nil, "cannot be invoked, because test mode never calls AWS. Start the server with the URL of "+
			"a Lambda emulator in AWS_ENDPOINT_URL_LAMBDA, or in Go with a client for that URL in local.Options.Triggers.Lambda")
	}
	if err != nil {
		return nil, queue.Invalid("function", nil, "this server has no access to AWS: %v", err)
	}
	f := &function{t.o, lambda, name}
	f.o.Region = cmp.Or(f.o.Region, lambda.Region(f.name))
	if f.o.Region == "" {
		return nil, queue.Invalid("function", nil, "its region is not known: use its ARN, or start the server with AWS_REGION")
	}
	return f, nil
}

// Deliver implements trigger.Target.
func (f *function) Deliver(ctx context.Context, b trigger.Batch) trigger.Result {
	return deliverEvents(&b, f.o.eventByLineage, func(e event) trigger.Result {
		var response []byte
		var err error
		if b.JobTimeout != 0 {
			err = f.lambda.SendTraced(ctx, f.name, e.json, longestLineage(e.messages))
		} else {
			response, err = f.lambda.CallTraced(ctx, f.name, e.json, longestLineage(e.messages))
		}
		if err == nil {
			return e.parseResponse(response)
		}
		return invokeFailure(ctx, err)
	})
}

// invokeFailure classifies an error of Invoke. The delivery counts only if the handler may have run, or if Lambda will
// never accept this event. Lambda's other errors concern the function's state, network, keys or quotas, and can have
// almost any status.
func invokeFailure(ctx context.Context, err error) trigger.Result {
	if refusal, ok := errors.AsType[*invoke.ServiceError](err); ok {
		badEvent := refusal.Status == http.StatusRequestEntityTooLarge || refusal.Type == "InvalidRequestContentException" ||
			refusal.Type == "RecursiveInvocationException"
		return trigger.Result{Err: err, Rejected: badEvent, Throttled: !badEvent}
	}
	if failure, ok := errors.AsType[*invoke.FunctionError](err); ok {
		err = &queue.StackTraceError{Err: err, StackTrace: failure.StackTrace}
	}
	return trigger.Result{Err: sanitize(ctx, err), Throttled: isDialError(err) || errors.Is(err, invoke.ErrNoCredentials)}
}

// isDialError reports whether a request has failed before any of it was sent.
func isDialError(err error) bool {
	network, ok := errors.AsType[*net.OpError](err)
	return ok && network.Op == "dial"
}

// statusOf returns the HTTP status with which Lambda rejected a request, or 0 for other errors.
func statusOf(err error) int {
	if refusal, ok := errors.AsType[*invoke.ServiceError](err); ok {
		return refusal.Status
	}
	return 0
}

func (f *function) dryRun(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, dryRunTimeout)
	defer cancel()
	err := f.lambda.DryRun(ctx, f.name)
	status := statusOf(err)
	if err == nil || status == http.StatusTooManyRequests || status == http.StatusConflict { // busy, or still being created
		return nil
	}
	if principal := deniedPrincipal(err); principal != "" {
		return queue.Invalid("function", nil, "the server may not invoke it. Grant the permission and try again: %s",
			f.grantCommand(principal, "spillway", "InvokeFunction"))
	}
	if status/100 == 4 || errors.Is(err, invoke.ErrNoCredentials) && !errors.Is(err, transient.ErrCredentials) {
		return queue.Invalid("function", nil, "the dry run failed: %v", err)
	}
	return &queue.Error{Kind: queue.KindUnavailable, Message: fmt.Sprintf("the dry run of the function failed: %v", sanitize(ctx, err))}
}

func (f *function) readTimeout(ctx context.Context) trigger.FunctionTimeout {
	ctx, cancel := context.WithTimeout(ctx, configurationTimeout)
	defer cancel()
	timeout, err := f.lambda.Timeout(ctx, f.name)
	if err == nil {
		return trigger.FunctionTimeout{Timeout: timeout}
	}
	failure := sanitize(ctx, err).Error()
	if principal := deniedPrincipal(err); principal != "" {
		failure = "the server may not read its configuration. Grant that with: " + f.grantCommand(principal, "spillway-read", "GetFunctionConfiguration")
	}
	return trigger.FunctionTimeout{Failure: failure, Denied: statusOf(err) == http.StatusForbidden}
}

// deniedPrincipal returns the ARN of the role or user to which Lambda has denied a request, or "".
func deniedPrincipal(err error) string {
	match := callerARN.FindStringSubmatch(err.Error())
	if match == nil || statusOf(err) != http.StatusForbidden {
		return ""
	}
	return "arn:" + match[1] + ":iam::" + match[2] + ":" + strings.TrimPrefix(match[3], "assumed-")
}

// grantCommand returns the command that allows principal an action on the function. It changes the function's policy rather
// than the role, which a stack manages.
func (f *function) grantCommand(principal, statement, action string) string {
	return fmt.Sprintf("aws lambda add-permission --region %s --function-name '%s' --statement-id %s-%08x --action lambda:%s --principal %s",
		f.lambda.Region(f.name), f.name, statement, crc32.ChecksumIEEE([]byte(principal)), action, principal)
}

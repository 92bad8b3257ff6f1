// Package stsapi implements GetCallerIdentity, the one action of Amazon STS that clients of SQS and SNS need. They call it
// at the same endpoint to learn the account for their ARNs. Package snsapi passes the requests on.
//
// The package makes no store calls and issues no credentials. Error texts quote the caller's values, so only codes may be
// logged.
package stsapi

import (
	"errors"
	"net/http"

	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The values of the parameters Version and Action.
const (
	Version = "2011-06-15"
	Action  = "GetCallerIdentity"
)

const namespace = "https://sts.amazonaws.com/doc/" + Version + "/"

// Serve responds to an STS request. As on AWS, the caller needs a valid key but no right. authenticate and account are as
// in sqsapi.Deps.
func Serve(x *rest.Exchange, authenticate sqsapi.Authenticator, account string) rest.Outcome {
	o := rest.Outcome{Route: "sts:other"}
	// The action comes first, because requests such as AssumeRoleWithWebIdentity have no signature.
	err := validate(x)
	if err == nil {
		o.Route = "sts:" + Action
		if o.Token, err = identify(x, authenticate); err != nil {
			x.NoteRejectedCredentials()
		}
	}
	var out awsapi.Writer
	status := http.StatusOK
	if err == nil {
		renderIdentity(&out, account, o.Token, x.RequestID)
	} else {
		e := errorOf(err)
		status, o.Code = e.Status, queue.Code(e.Code)
		if !e.SenderFault() || queue.Is(err, queue.KindThrottled) {
			o.Err = err
		}
		out.Failure(namespace, e, x.RequestID)
	}
	_ = out.Send(x, status, awsapi.ContentTypeXML) // fails only if the client has disconnected
	return o
}

func validate(x *rest.Exchange) error {
	if x.Rejection != nil {
		return x.Rejection
	}
	_, action, err := awsapi.ParseQuery(x.Request, x.Body)
	if err != nil || action == Action {
		return err
	}
	return &awsapi.Error{Status: http.StatusBadRequest, Code: "InvalidAction", Message: awsapi.Format(
		"The action %s is not valid for this endpoint. Of STS, Spillway supports only %s; set AWS_ENDPOINT_URL_STS to send other actions elsewhere.",
		action, Action)}
}

func identify(x *rest.Exchange, authenticate sqsapi.Authenticator) (*rest.Token, error) {
	if authenticate == nil {
		return nil, &queue.Error{Kind: queue.KindDenied, Message: "This server has no keys for AWS clients; see spillway serve --aws-keys."}
	}
	return authenticate(x.Request, x.Body)
}

// renderIdentity presents a key as the IAM user of the same name. On a server without keys, the caller is the account's root.
func renderIdentity(out *awsapi.Writer, account string, key *rest.Token, requestID string) {
	arn, user := awsapi.RootARN(account), account
	if key != nil {
		user = awsapi.Printable(key.Name)
		arn = "arn:aws:iam::" + account + ":user/" + user
	}
	out.Begin(namespace, Action, true)
	out.Text("Arn", arn)
	out.Text("UserId", user)
	out.Text("Account", account)
	out.End(Action, true, requestID)
}

// errorOf converts an error to one of the errors that all AWS services have.
func errorOf(err error) *awsapi.Error {
	if e, ok := errors.AsType[*awsapi.Error](err); ok {
		return e
	}
	native := wire.ErrorOf(err)
	e := &awsapi.Error{Status: http.StatusServiceUnavailable, Code: "ServiceUnavailable", Message: native.Message}
	switch native.Code.Kind() {
	case queue.KindDenied:
		e.Status, e.Code = http.StatusForbidden, "AccessDenied"
	case queue.KindInvalid, queue.KindTooLarge:
		e.Status, e.Code = http.StatusBadRequest, "ValidationError"
	case queue.KindThrottled:
		e.Status, e.Code = http.StatusBadRequest, "Throttling"
	}
	return e
}

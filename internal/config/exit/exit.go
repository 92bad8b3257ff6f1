// Package exit converts the error of a command to an exit code and a one-line message that says what went wrong, which
// field and limit are involved, and what to do.
//
// Scripts depend on the codes, so a kind of error never changes its code.
package exit

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Code is a process exit code.
type Code int

// The exit codes; docs/reference/cli.md and `spillway help exit-codes` list them.
const (
	OK          Code = 0
	Failure     Code = 1
	Usage       Code = 2
	NotFound    Code = 3
	Conflict    Code = 4
	Unavailable Code = 5
	Partial     Code = 6
	Problems    Code = 7
	Pending     Code = 8
	NoResult    Code = 9
	Cancelled   Code = 10
	Interrupted Code = 130
)

// Help is the table of exit codes that `spillway help exit-codes` prints.
const Help = `Exit codes:
    0  success
    1  failure: any other error, such as a rejected token or a corrupt file
    2  usage: an invalid command, flag, name or value; nothing was done
    3  not found: no such topic, subscription, message or file
    4  conflict: exists with different settings, is sealed, or was claimed or changed by another caller
    5  unavailable: no server, a timeout or throttling; a retry may succeed
    6  partial: the command finished, but some messages failed; for fsck, only space is wasted
    7  problems: status --fail-on found a problem
    8  pending: the job whose result was requested has not ended
    9  no result: that job has failed; for spillway result, it may also have succeeded without one
   10  cancelled: the job was cancelled
  130  interrupted by a signal
`

// UsageError reports an invalid command, flag or argument.
type UsageError struct {
	Err error
	// Command is the command's full name, used to refer the user to its help.
	Command string
}

// Error returns the cause's message.
func (e *UsageError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *UsageError) Unwrap() error { return e.Err }

// Usagef returns a UsageError with a formatted message.
func Usagef(format string, args ...any) error {
	return &UsageError{Err: fmt.Errorf(format, args...)}
}

// PartialError reports that some messages failed while the others succeeded.
type PartialError struct {
	Failed, Total uint64
	// What is a past participle, such as "produced".
	What string
	// First is the first failure, or nil if it was already printed.
	First error
}

// Error reports how many messages failed.
func (e *PartialError) Error() string {
	s := fmt.Sprintf("%d of %d messages were not %s", e.Failed, e.Total, e.What)
	if e.First != nil {
		s += "; the first: " + Line(e.First, "")
	}
	return s
}

// ErrInterrupted is the cause of a context that a signal canceled.
var ErrInterrupted = errors.New("interrupted")

// ShutdownError is a failure of the shutdown that a signal has requested. It is reported instead of ErrInterrupted.
type ShutdownError struct{ Err error }

// Error returns the cause's message.
func (e *ShutdownError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *ShutdownError) Unwrap() error { return e.Err }

// SilentError sets the exit code without printing a message, for commands that have already reported the problem.
type SilentError struct{ Code Code }

// Error returns a message for logs. It is not shown to the user.
func (e *SilentError) Error() string { return fmt.Sprintf("exit code %d", int(e.Code)) }

// CodeOf returns the exit code for err.
func CodeOf(err error) Code {
	var usage *UsageError
	var partial *PartialError
	var silent *SilentError
	switch {
	case err == nil:
		return OK
	case errors.As(err, &silent):
		return silent.Code
	case errors.Is(err, ErrInterrupted):
		return Interrupted
	case errors.As(err, &usage):
		return Usage
	case errors.As(err, &partial):
		return Partial
	}
	if e, ok := errors.AsType[*queue.Error](err); ok {
		return codeOfKind(e)
	}
	switch {
	case errors.Is(err, os.ErrNotExist):
		return NotFound
	case errors.Is(err, context.DeadlineExceeded), unreachable(err):
		return Unavailable
	}
	return Failure
}

func codeOfKind(e *queue.Error) Code {
	if e.Code == queue.CodeJobCancelled {
		return Cancelled
	}
	switch e.Kind {
	case queue.KindNotFound:
		return NotFound
	case queue.KindExists, queue.KindConflict, queue.KindSealed, queue.KindFenced:
		return Conflict
	case queue.KindInvalid, queue.KindTooLarge:
		return Usage
	case queue.KindThrottled, queue.KindUnavailable, queue.KindOutcomeUnknown, queue.KindCanceled, queue.KindFull:
		return Unavailable
	case queue.KindInternal, queue.KindCorrupt, queue.KindDenied:
	}
	if unreachable(e.Err) || errors.Is(e.Err, context.DeadlineExceeded) {
		return Unavailable
	}
	return Failure
}

// unreachable reports whether err is a failure to connect.
func unreachable(err error) bool {
	var dns *net.DNSError
	var op *net.OpError
	return errors.Is(err, syscall.ECONNREFUSED) || errors.As(err, &dns) || errors.As(err, &op) && op.Op == "dial"
}

// UntrustedCertificate reports whether err may come from a certificate of an unknown authority. The verifier of macOS rejects many
// private certificates with an untyped error, such as "not standards compliant".
func UntrustedCertificate(err error) bool {
	if errors.As(err, new(x509.HostnameError)) || errors.As(err, new(x509.CertificateInvalidError)) {
		return false
	}
	return errors.As(err, new(x509.UnknownAuthorityError)) || errors.As(err, new(*tls.CertificateVerificationError))
}

// Line returns a one-line message for err, without the program's name. endpoint is the server's URL, or "" if the error
// is not about a server.
func Line(err error, endpoint string) string {
	var partial *PartialError
	var usage *UsageError
	switch {
	case errors.As(err, &partial):
		return oneLine(err.Error())
	case errors.As(err, &usage):
		line := oneLine(usage.Error())
		if usage.Command != "" {
			line += " (see: " + usage.Command + " --help)"
		}
		return line
	case credentialsLine(err, endpoint) != "":
		return credentialsLine(err, endpoint)
	case UntrustedCertificate(err) && endpoint != "":
		return oneLine(err.Error()) + "; to trust a private certificate authority, use --ca-file FILE"
	case unreachable(err) && strings.HasPrefix(endpoint, "https://"):
		return fmt.Sprintf("no server at %s : check the host name and your network", endpoint)
	case unreachable(err) && endpoint != "":
		return fmt.Sprintf("no server at %s : start one with: spillway serve", endpoint)
	case errors.Is(err, context.DeadlineExceeded) && (endpoint != "" || !queue.Is(err, queue.KindUnavailable)): // --timeout does not apply to stores
		where := ""
		if endpoint != "" {
			where = " from " + endpoint
		}
		return "no response" + where + " in time; increase --timeout to wait longer"
	}
	var e *queue.Error
	if !errors.As(err, &e) {
		return oneLine(err.Error())
	}
	line := oneLine(err.Error())
	var api *client.APIError
	if errors.As(err, &api) {
		line = responseLine(api)
		if source, ok := errors.AsType[*client.SourceError](err); ok {
			line = source.Topic + "/" + source.Subscription + ": " + line
		}
	}
	if e.Field != "" && !strings.Contains(line, e.Field) {
		line += " (field " + e.Field + ")"
	}
	limit := fmt.Sprint(e.Limit)
	if number, ok := e.Limit.(float64); ok { // numbers decoded from JSON are float64
		limit = queue.Plain(number)
	}
	if e.Limit != nil && !strings.Contains(line, limit) {
		line += " (limit " + limit + ")"
	}
	switch hint := hintFor(e); {
	case e.Kind == queue.KindDenied && api == nil && endpoint == "": // a store has denied access, not a server
	case e.APICode() == queue.CodeForbidden && strings.Contains(line, `token "`): // the token is valid, and the line says what it lacks
	case e.APICode() == queue.CodeForbidden && api != nil && api.RequestID != "" && api.Advice == "": // the server rejected the request, not a gateway
	case api != nil && api.Status == http.StatusBadRequest && api.RequestID == "" && strings.Contains(line, "HTTP status") && strings.HasPrefix(endpoint, "http://"):
		line += "; if the server uses TLS, --endpoint must start with https://"
	case api != nil && api.Advice != "":
		line += "; " + api.Advice
	case functionURLHint(api, endpoint) != "":
		line += "; " + functionURLHint(api, endpoint)
	case hint != "" && (strings.Contains(e.Message, "a link to ") || strings.Contains(e.Message, "the link is suspended")): // no topic can be created under a link's name
		line += "; see: spillway link list, and spillway link set LINK TOPIC"
	case e.APICode() == queue.CodeTopicExists && e.Op != "create topic": // the conflict is the name, not the config
	case e.APICode() == queue.CodeSubscriptionExists && strings.HasSuffix(e.Op, "job queue"): // the message names the remedy
	case hint != "":
		line += "; " + hint
	case e.APICode() == queue.CodeConflict: // many are permanent, so the remedy is left to the message
	case api != nil && api.Retryable && api.Code != queue.CodeTooManyInFlight:
		line += "; try again"
	}
	return line
}

// JSON returns err in the API's error format, with Line as the message. An error that did not come from the server has
// the name of its exit code as its code.
func JSON(err error, endpoint string) wire.ErrorAnswer {
	code := CodeOf(err)
	out := wire.Error{Retryable: code == Unavailable, Code: map[Code]queue.Code{
		Failure: "failure", Usage: "usage", NotFound: "not_found", Conflict: "conflict", Unavailable: "unavailable",
		Partial: "partial", Interrupted: "interrupted",
	}[code]}
	if api, ok := errors.AsType[*client.APIError](err); ok {
		out.Code, out.Retryable, out.Details = api.Code, api.Retryable, wire.ErrorOf(err).Details
	} else if queue.Is(err, queue.KindOutcomeUnknown) {
		out.Code = queue.CodeOutcomeUnknown
	} else if e, ok := errors.AsType[*queue.Error](err); ok && (e.Code == queue.CodeForbidden || e.Code == queue.CodeUnauthorized) {
		out.Code = e.Code // from a request that was sent without the SDK
	}
	out.Message = Line(err, endpoint)
	return wire.ErrorAnswer{Error: out}
}

// responseLine formats an error response. It includes the request ID only for 5xx errors, where the server's log has
// more details.
func responseLine(e *client.APIError) string {
	// The rest of this message is advice for direct users of the HTTP API.
	message, _, _ := strings.Cut(oneLine(e.Message), "; use PATCH")
	line := fmt.Sprintf("%s: %s (%s)", e.Op, message, e.Code)
	if e.Status >= http.StatusInternalServerError && e.RequestID != "" {
		line += ", request " + e.RequestID
	}
	return line
}

// hintFor is like hintOf, but does not suggest creating a topic or subscription that the user wanted to purge, pause or
// resume.
func hintFor(e *queue.Error) string {
	switch verb, _, _ := strings.Cut(e.Op, " "); {
	case verb != "purge" && verb != "pause" && verb != "resume":
	case e.APICode() == queue.CodeTopicNotFound:
		return "list them with: spillway topic list"
	case e.APICode() == queue.CodeSubscriptionNotFound:
		return "list them with: spillway subscription list TOPIC"
	}
	return hintOf(e.APICode())
}

// hintOf returns advice for an error code, or "" if the error needs none.
func hintOf(c queue.Code) string {
	switch c {
	case queue.CodeTopicNotFound:
		return "check the name with: spillway topic list, or create it with: spillway topic create NAME"
	case queue.CodeSubscriptionNotFound:
		return "check the name with: spillway subscription list TOPIC, or create it with: spillway subscription create TOPIC NAME"
	case queue.CodeGroupNotFound:
		return "list them with: spillway group list TOPIC"
	case queue.CodeScheduleNotFound:
		return "list them with: spillway schedule list TOPIC"
	case queue.CodeTriggerNotFound:
		return "list them with: spillway trigger list"
	case queue.CodeRedriveNotFound, queue.CodeRedriveRunning:
		return "list them with: spillway redrive list TOPIC"
	case queue.CodeUnfinishedMessages:
		return "the flag for that is --skip-unfinished"
	case queue.CodeJobsRunning:
		return "list them with: spillway pending list TOPIC SUBSCRIPTION"
	case queue.CodeLinkNotFound:
		return "list them with: spillway link list"
	case queue.CodeTopicExists:
		return "see its config with: spillway topic show NAME, and change it with: spillway topic update NAME"
	case queue.CodeSubscriptionExists:
		return "see its config with: spillway subscription show TOPIC NAME, and change it with: spillway subscription update, or seek"
	case queue.CodeSegmentSealed, queue.CodeSegmentNotFound:
		return "list the segments with: spillway segments TOPIC"
	case queue.CodeSegmentBounds:
		return "change the bounds with: spillway topic update TOPIC --min-segments N --max-segments N"
	case queue.CodeRouteNotFound:
		return "the server may be older than this program, or the path of --endpoint may be wrong"
	case queue.CodeWrongDeployment:
		return "list only servers that share their storage in --endpoint or SPILLWAY_ENDPOINT"
	case queue.CodeUnauthorized:
		return "pass the server's token with --token-file FILE or in SPILLWAY_TOKEN"
	case queue.CodeForbidden:
		return "for an API Gateway with IAM authorization or a function URL, use --auth iam"
	default:
		return ""
	}
}

func oneLine(s string) string {
	return strings.Join(strings.FieldsFunc(s, func(r rune) bool { return r == '\n' || r == '\r' }), " ")
}

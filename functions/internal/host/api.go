package host

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-lambda-go/events"
	"github.com/awslabs/aws-lambda-go-api-proxy/core"

	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// gatewayTimeout is one second less than API Gateway's timeout. The leader and consume functions have longer Lambda
	// timeouts, for their non-HTTP events. Requests to a function URL get the same time, so that clients see no difference.
	gatewayTimeout = 29 * time.Second
	// maxResponseBytes is Lambda's response size limit, minus an allowance for headers.
	maxResponseBytes = 6<<20 - 16<<10
)

// API is a Host that serves HTTP. It is a separate type so that the compactor does not link the large HTTP API.
type API struct {
	*Host
	handler http.Handler
	// onlySQS is set if the handler serves the SQS API, which authenticates its callers itself.
	onlySQS bool
}

// API returns the host's HTTP API.
func (h *Host) API() *API { return &API{Host: h, handler: rest.New(h.System, h.restDeps(nil))} }

func (h *Host) restDeps(sqs rest.SQS) rest.Deps {
	return rest.Deps{
		SQS: sqs, Observe: h.metrics.observe, MaxResponseBytes: maxResponseBytes / 4 * 3, // allows for base64 encoding
		ProducerLinger: h.linger, PollPause: h.pollPause, PollPauseAfter: h.pollPauseAfter,
		IAM: true, Identify: identify, AuthorizeDestination: h.authorizeDestination, Caller: loggedCaller,
		Problems: func(ctx context.Context, _ record.Scope) []wire.Problem { return h.System.Maintenance.Problems(ctx) },
		Gate:     diagnose.NewGateMonitor(h.System.Diagnose, h.clock, nil),
	}
}

// HTTP serves one API request, from API Gateway or a function URL. It times out before Lambda and API Gateway do, so the
// caller always gets a response: an empty one for a long poll, or an error if a store hangs.
func (h *API) HTTP(ctx context.Context, event events.APIGatewayV2HTTPRequest) (events.APIGatewayV2HTTPResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, gatewayTimeout)
	defer cancel()
	ctx, stop := Budget(ctx)
	defer stop()
	var rejection *events.APIGatewayV2HTTPResponse
	if event.RouteKey == urlRouteKey {
		ctx, rejection = h.admitAtURL(ctx, &event)
	} else {
		rejection = h.admitAtGateway(ctx, &event)
	}
	if rejection != nil {
		if rejection.StatusCode >= http.StatusInternalServerError {
			h.metrics.problem("the stack's grants cannot be read")
		}
		return *rejection, nil
	}
	r, err := requestOf(withIAMCaller(ctx, &event), event)
	if err != nil {
		// This is not an API Gateway event. Its content is not logged.
		h.Logger.Error("event could not be parsed as an HTTP request")
		return BadEvent(), nil
	}
	w := core.NewProxyResponseWriterV2()
	h.handler.ServeHTTP(w, r)
	response, err := w.GetProxyResponse()
	if !response.IsBase64Encoded && len(response.Body) > maxResponseBytes/2 {
		// Escaping quotes in Lambda's JSON can double the size, while base64 adds only a third.
		response.Body, response.IsBase64Encoded = base64.StdEncoding.EncodeToString([]byte(response.Body)), true
	}
	return response, err
}

// admitAtGateway sets the event's path to the one that API Gateway authorized. It returns an error response if the
// request must be rejected.
func (h *API) admitAtGateway(ctx context.Context, event *events.APIGatewayV2HTTPRequest) *events.APIGatewayV2HTTPResponse {
	path, ok := pathOf(event)
	if !ok {
		return new(badRequest("a name in the path has a slash"))
	}
	event.RawPath = path
	return h.grants.check(ctx, event)
}

// pathOf returns the route that API Gateway authorized, with its path parameters filled in. RawPath is not used because
// it may have a prefix: a named stage, or a custom domain's base path. A parameter with a slash is rejected, since the
// path could then match a different route.
func pathOf(event *events.APIGatewayV2HTTPRequest) (path string, ok bool) {
	_, route, found := strings.Cut(event.RouteKey, " ")
	if !found {
		return event.RawPath, true
	}
	parts := strings.Split(route, "/")
	for i, part := range parts {
		if name, isName := strings.CutPrefix(part, "{"); isName {
			parts[i] = event.PathParameters[strings.TrimSuffix(name, "}")]
			if strings.Contains(parts[i], "/") {
				return "", false
			}
		}
	}
	return strings.Join(parts, "/"), true
}

// requestOf converts an event to an HTTP request. It re-encodes the path, so that a name with a special character is
// rejected rather than truncated. It copies the headers because the library splits them at commas.
func requestOf(ctx context.Context, event events.APIGatewayV2HTTPRequest) (*http.Request, error) {
	event.RawPath = (&url.URL{Path: event.RawPath}).EscapedPath()
	var library core.RequestAccessorV2
	r, err := library.EventToRequestWithContext(ctx, event)
	if err != nil {
		return nil, err
	}
	for name, value := range event.Headers {
		r.Header.Set(name, value)
	}
	return r, nil
}

// BadEvent returns the response to an event that is not an HTTP request.
func BadEvent() events.APIGatewayV2HTTPResponse {
	return badRequest("the event is not an HTTP request")
}

func badRequest(message string) events.APIGatewayV2HTTPResponse {
	return errorResponse(http.StatusBadRequest, queue.CodeInvalidArgument, message)
}

// errorResponse returns an API error response.
func errorResponse(status int, code queue.Code, message string) events.APIGatewayV2HTTPResponse {
	quoted, _ := json.Marshal(message) // strings always encode
	retryable := strconv.FormatBool(status >= http.StatusInternalServerError)
	return events.APIGatewayV2HTTPResponse{
		StatusCode: status, Headers: map[string]string{"Content-Type": "application/json"},
		Body: `{"error":{"code":"` + string(code) + `","message":` + string(quoted) + `,"retryable":` + retryable + `}}`,
	}
}

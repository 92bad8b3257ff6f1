package host

import (
	"context"
	"encoding/base64"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-lambda-go/events"
	"github.com/awslabs/aws-lambda-go-api-proxy/core"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// gatewayTimeout is a second less than API Gateway waits. Leader and consume have longer timeouts for their other events.
	gatewayTimeout = 29 * time.Second
	// answerBytes is Lambda's limit for a response, less room for headers.
	answerBytes = 6<<20 - 16<<10
)

// API is a Host that serves HTTP. It is separate because the compactor does not, and the HTTP API is a large part of a
// program.
type API struct {
	*Host
	handler http.Handler
}

// API makes the host serve HTTP.
func (h *Host) API() *API { return &API{h, h.newHandler(nil)} }

func (h *Host) newHandler(sqs rest.SQS) http.Handler {
	return rest.New(h.System, rest.Deps{
		SQS: sqs, Observe: h.metrics.observe, MaxResponseBytes: answerBytes / 4 * 3, // as base 64 has it
	})
}

// HTTP serves one call of the API. Its timeout is shorter than Lambda's and API Gateway's, so that there is always a response:
// an empty one for a long poll, an error if a store hangs.
func (h *API) HTTP(ctx context.Context, event events.APIGatewayV2HTTPRequest) (events.APIGatewayV2HTTPResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, gatewayTimeout)
	defer cancel()
	ctx, stop := Budget(ctx)
	defer stop()
	path, ok := pathOf(&event)
	if !ok {
		return refusal("a name in the path has a slash"), nil
	}
	event.RawPath = path
	if refused := h.grants.check(ctx, &event); refused != nil {
		return *refused, nil
	}
	r, err := requestOf(ctx, event)
	if err != nil {
		// Not an event of API Gateway: nothing of it is logged.
		h.Logger.Error("event could not be read as an HTTP call")
		return BadEvent(), nil
	}
	w := core.NewProxyResponseWriterV2()
	h.handler.ServeHTTP(w, r)
	answer, err := w.GetProxyResponse()
	if !answer.IsBase64Encoded && len(answer.Body) > answerBytes/2 {
		// Escaping the quotes in Lambda's JSON can double the size; base 64 adds a third.
		answer.Body, answer.IsBase64Encoded = base64.StdEncoding.EncodeToString([]byte(answer.Body)), true
	}
	return answer, err
}

// pathOf is the path within the API: that of the route which API Gateway authorized, with the caller's names in it. RawPath may
// have more in front: a named stage, or the path by which a custom domain leads here. A name with a slash is refused, as it could
// lead to another route here.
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

// requestOf is the HTTP request of an event. The path is encoded again, so that a name with a special character is refused and
// not truncated. Headers are copied because the library splits them at commas.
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

// BadEvent is the response to an event that is not an HTTP call.
func BadEvent() events.APIGatewayV2HTTPResponse { return refusal("the event is not an HTTP call") }

func refusal(message string) events.APIGatewayV2HTTPResponse {
	return failure(http.StatusBadRequest, queue.CodeInvalidArgument, message)
}

// failure is an error response of the API. The message must need no escaping in JSON.
func failure(status int, code queue.Code, message string) events.APIGatewayV2HTTPResponse {
	retryable := strconv.FormatBool(status >= http.StatusInternalServerError)
	return events.APIGatewayV2HTTPResponse{
		StatusCode: status, Headers: map[string]string{"Content-Type": "application/json"},
		Body: `{"error":{"code":"` + string(code) + `","message":"` + message + `","retryable":` + retryable + `}}`,
	}
}

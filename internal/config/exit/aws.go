package exit

import (
	"errors"
	"net/http"

	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

// StatusOf returns the HTTP status of an AWS error, 0 if err is nil, and -1 if there was no response.
func StatusOf(err error) int {
	var resp *awshttp.ResponseError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &resp) && resp.HTTPStatusCode() > 0:
		return resp.HTTPStatusCode()
	default:
		return -1
	}
}

// functionURLHint returns advice for an error that Lambda sent in place of the function behind a function URL, or "" for
// any other error. api may be nil.
func functionURLHint(api *client.APIError, endpoint string) string {
	if service, _ := sigv4.ServiceOf(endpoint); service != sigv4.Lambda || api == nil || api.RequestID != "" {
		return ""
	}
	switch api.Status {
	case http.StatusTooManyRequests:
		return "Lambda has reached a concurrency limit: try again, or raise the setting apiConcurrency or the account's quota"
	case http.StatusBadGateway:
		return "the consume function failed or ran out of memory, and the request may have taken effect: see the function's log"
	}
	return ""
}

package exit

import (
	"errors"

	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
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

package exit

import (
	"errors"
	"strings"

	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

// credentialsLine returns advice for missing AWS credentials, or "" for any other error. It replaces the SDK's message,
// which can be several hundred characters long, and matches on text because the error types differ by provider.
func credentialsLine(err error, endpoint string) string {
	missing, ok := errors.AsType[*sigv4.CredentialsError](err)
	if !ok {
		return ""
	}
	text := strings.ToLower(missing.Error())
	switch {
	case strings.Contains(text, "sso") || strings.Contains(text, "login"):
		return "the AWS session has expired; run: aws sso login"
	case strings.Contains(text, "imds"):
		line := "no AWS credentials: set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or run: aws configure"
		if endpoint != "" {
			line += "; use --auth none if the server needs no authentication"
		}
		return line
	case strings.Contains(text, "expiredtoken") || strings.Contains(text, "expired"):
		return "the AWS credentials have expired and must be renewed; AWS reported: " + oneLine(missing.Err.Error())
	}
	return oneLine(missing.Error())
}

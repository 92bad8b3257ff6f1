package secret

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
)

// echoHost responds with the request's host as the secret, and sends nothing.
type echoHost struct{}

func (echoHost) Do(r *http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(`{"SecretString":"` + r.URL.Host + `"}`))}, nil
}

func TestRequestGoesToThePartitionOfTheRegion(t *testing.T) {
	credentials := aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
		return aws.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}, nil
	})
	for region, suffix := range map[string]string{"eu-west-1": "amazonaws.com", "cn-north-1": "amazonaws.com.cn", "eusc-de-east-1": "amazonaws.eu"} {
		host, err := Read(t.Context(), aws.Config{Region: region, Credentials: credentials, HTTPClient: echoHost{}}, "", "arn")
		if want := "secretsmanager." + region + "." + suffix; err != nil || host != want {
			t.Errorf("%s, %v; want %s", host, err, want)
		}
	}
}

// Package secret reads secrets from AWS Secrets Manager and parameters from Parameter Store. It signs and sends the
// requests itself, which keeps those services' clients out of the function binaries.
//
// A secret is identified by its ARN and must be in the caller's region. Errors never contain its value. Nothing is
// cached.
package secret

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"

	"github.com/spillway-mq/spillway/internal/aws/partition"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxResponseBytes is ample for a secret of 64 KB in JSON.
const maxResponseBytes = 1 << 20

// Read returns the current value of a secret. endpoint is an emulator's URL, or empty. The error is Denied if the
// secret is missing or access is denied, and Unavailable otherwise.
func Read(ctx context.Context, config aws.Config, endpoint, arn string) (string, error) {
	var out struct {
		SecretString string
		SecretBinary []byte
	}
	err := request{
		op: "read secret", subject: arn, title: "Secrets Manager", service: "secretsmanager", target: "secretsmanager.GetSecretValue",
		in: map[string]string{"SecretId": arn},
	}.do(ctx, config, endpoint, &out)
	return cmp.Or(out.SecretString, string(out.SecretBinary)), err
}

// ReadParameters returns the values of all parameters directly below a path in Parameter Store. It fails like Read.
func ReadParameters(ctx context.Context, config aws.Config, endpoint, path string) (values []string, _ error) {
	r := request{
		op: "read parameters", subject: path, title: "Parameter Store", service: "ssm", target: "AmazonSSM.GetParametersByPath",
		in: map[string]string{"Path": path},
	}
	for {
		var page struct {
			Parameters []struct{ Value string }
			NextToken  string
		}
		if err := r.do(ctx, config, endpoint, &page); err != nil {
			return nil, err
		}
		for _, p := range page.Parameters {
			values = append(values, p.Value)
		}
		if page.NextToken == "" {
			return values, nil
		}
		r.in["NextToken"] = page.NextToken
	}
}

// request is a request in AWS's JSON protocol. op, subject and title are used in errors.
type request struct {
	op, subject, title string
	service, target    string
	in                 map[string]string
}

func (r request) do(ctx context.Context, config aws.Config, endpoint string, out any) (err error) {
	retry := backoff.Retry{Limit: 3, Delay: backoff.Outage} // the connection of a function that was frozen may be dead
	for range retry.Attempts(ctx) {
		if err = r.attempt(ctx, config, endpoint, out); !queue.Retryable(err) {
			break
		}
	}
	return err
}

func (r request) attempt(ctx context.Context, config aws.Config, endpoint string, out any) error {
	failure := &queue.Error{Op: r.op, Subject: r.subject, Kind: queue.KindUnavailable}
	resp, err := r.send(ctx, config, endpoint)
	failure.Err = err
	if err != nil {
		return failure
	}
	defer func() { _ = resp.Body.Close() }()
	var apiError struct {
		Type    string `json:"__type"`
		Message string
	}
	body := json.NewDecoder(io.LimitReader(resp.Body, maxResponseBytes))
	if resp.StatusCode != http.StatusOK {
		_ = body.Decode(&apiError) // the status alone is reported otherwise
	} else if body.Decode(out) == nil {
		return nil
	}
	if apiError.Type != "" && resp.StatusCode < http.StatusTooManyRequests && !strings.Contains(apiError.Type, "Throttling") {
		failure.Kind = queue.KindDenied
	}
	failure.Message = strings.TrimSpace(fmt.Sprintf("%s responded with %d %s %s", r.title, resp.StatusCode, apiError.Type, apiError.Message))
	return failure
}

func (r request) send(ctx context.Context, config aws.Config, endpoint string) (*http.Response, error) {
	body, _ := json.Marshal(r.in) // strings always encode
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, cmp.Or(endpoint, partition.URL(r.service, config.Region)), bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/x-amz-json-1.1")
	req.Header.Set("X-Amz-Target", r.target)
	credentials, err := config.Credentials.Retrieve(ctx)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(body)
	if err := v4.NewSigner().SignHTTP(ctx, credentials, req, hex.EncodeToString(sum[:]), r.service, config.Region, time.Now()); err != nil {
		return nil, err
	}
	return config.HTTPClient.Do(req)
}

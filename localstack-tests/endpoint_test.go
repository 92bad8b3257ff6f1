//go:build localstack

package localstack

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	account = "000000000000" // the default account of every emulator
	region  = "us-east-1"
)

// endpoint is the connection to the emulator, which all deployments share.
type endpoint struct {
	url    string
	client *http.Client
}

func newEndpoint(t *testing.T) *endpoint {
	t.Helper()
	raw := strings.TrimSuffix(os.Getenv("AWS_ENDPOINT_URL"), "/")
	u, err := url.Parse(raw)
	if raw == "" || err != nil || u.Host == "" {
		t.Fatalf("AWS_ENDPOINT_URL names no emulator: %q; `make test SUITE=aws` starts one", raw)
	}
	if strings.HasSuffix(u.Hostname(), "amazonaws.com") {
		t.Fatal("AWS_ENDPOINT_URL is AWS itself: these tests are for emulators")
	}
	transport := &http.Transport{}
	if bundle := os.Getenv("AWS_CA_BUNDLE"); bundle != "" {
		pem, err := os.ReadFile(bundle)
		if err != nil {
			t.Fatal(err)
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}
		transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem)
	}
	return &endpoint{url: raw, client: &http.Client{Timeout: time.Minute, Transport: transport}}
}

// environment returns the environment for programs that use the emulator.
func (e *endpoint) environment() []string {
	return append(os.Environ(), "AWS_EC2_METADATA_DISABLED=true",
		"AWS_ENDPOINT_URL="+e.url, "AWS_ENDPOINT_URL_S3="+e.url, "AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test",
		"AWS_REGION="+region, "AWS_DEFAULT_REGION="+region, "CDK_DEFAULT_ACCOUNT="+account, "CDK_DEFAULT_REGION="+region)
}

// response is an HTTP response.
type response struct {
	status int
	header http.Header
	body   []byte
}

func (a response) String() string {
	return fmt.Sprintf("%d %.600s", a.status, a.body)
}

// into decodes the response, which must have status 200 or 201.
func (a response) into(t *testing.T, out any) {
	t.Helper()
	if a.status != http.StatusOK && a.status != http.StatusCreated {
		t.Fatalf("got response %v, want status 200 or 201", a)
	}
	if err := json.Unmarshal(a.body, out); err != nil {
		t.Fatalf("decode response %v: %v", a, err)
	}
}

// code returns the response's error code, or "" if it has none.
func (a response) code() string {
	var e struct {
		Error struct{ Code string }
	}
	_ = json.Unmarshal(a.body, &e)
	return e.Error.Code
}

// sign signs a request by SigV4; hash is the body's SHA-256 in hex.
func sign(ctx context.Context, service string, req *http.Request, hash string) error {
	credentials := aws.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}
	return v4.NewSigner().SignHTTP(ctx, credentials, req, hash, service, region, time.Now())
}

// send sends a request, signed for service unless service is empty.
func (e *endpoint) send(ctx context.Context, service string, req *http.Request, body []byte) (response, error) {
	if service != "" {
		sum := sha256.Sum256(body)
		if err := sign(ctx, service, req, hex.EncodeToString(sum[:])); err != nil {
			return response{}, err
		}
	}
	resp, err := e.client.Do(req)
	if err != nil {
		return response{}, err
	}
	defer func() { _ = resp.Body.Close() }()
	data, err := io.ReadAll(resp.Body)
	return response{resp.StatusCode, resp.Header, data}, err
}

// service calls one of AWS's own APIs; target is empty for those that are plain REST.
func (e *endpoint) service(t *testing.T, service, method, path, target string, in, out any) {
	t.Helper()
	var body []byte
	if in != nil {
		var err error
		if body, err = json.Marshal(in); err != nil {
			t.Fatal(err)
		}
	}
	req, err := http.NewRequestWithContext(t.Context(), method, e.url+path, bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	if target != "" {
		req.Header.Set("Content-Type", "application/x-amz-json-1.1")
		req.Header.Set("X-Amz-Target", target)
	}
	a, err := e.send(t.Context(), service, req, body)
	if err != nil {
		t.Fatalf("%s: %v", service, err)
	}
	a.into(t, out)
}

// logs reads the newest lines of a function's log, by the deployment's and the function's name.
func (e *endpoint) logs(t *testing.T, stack, function string) []string {
	t.Helper()
	const target = "Logs_20140328."
	var groups struct {
		LogGroups []struct{ LogGroupName string }
	}
	e.service(t, "logs", "POST", "/", target+"DescribeLogGroups", map[string]any{}, &groups)
	var lines []string
	for _, g := range groups.LogGroups {
		if !strings.Contains(g.LogGroupName, stack) || !strings.Contains(g.LogGroupName, function+"Logs") {
			continue
		}
		token := ""
		for {
			in := map[string]any{"logGroupName": g.LogGroupName}
			if token != "" {
				in["nextToken"] = token
			}
			var page struct {
				Events    []struct{ Message string }
				NextToken string
			}
			e.service(t, "logs", "POST", "/", target+"FilterLogEvents", in, &page)
			for _, event := range page.Events {
				lines = append(lines, event.Message)
			}
			if page.NextToken == "" || page.NextToken == token {
				break
			}
			token = page.NextToken
		}
	}
	return lines
}

// loggedErrors returns the lines of a function's log that contain an error: its own, and those of the Lambda runtime.
func (e *endpoint) loggedErrors(t *testing.T, stack, function string) []string {
	t.Helper()
	return slices.DeleteFunc(e.logs(t, stack, function), func(line string) bool {
		return !strings.Contains(line, `"error":`) && !strings.Contains(line, `"errorMessage":`)
	})
}

// run is a scheduled run as reported by the function's metrics.
type run struct {
	Runs, Faults, Promoted, Deleted int
	Table                           string
	// OldestMessageAge is in seconds; nil where the line has none.
	OldestMessageAge *float64
}

func (e *endpoint) runs(t *testing.T, stack, function string) []run {
	t.Helper()
	var out []run
	for _, line := range e.logs(t, stack, function) {
		var r run
		if err := json.Unmarshal([]byte(line), &r); err == nil && r.Runs > 0 {
			out = append(out, r)
		}
	}
	return out
}

// speedUpSchedule checks the deployed rate of a function's schedule, then sets it to the fastest rate, once a minute.
func (e *endpoint) speedUpSchedule(t *testing.T, stack, function, deployed string) {
	t.Helper()
	var all struct {
		Schedules []struct{ Name, GroupName string }
	}
	e.service(t, "scheduler", "GET", "/schedules", "", nil, &all)
	for _, s := range all.Schedules {
		if !strings.HasPrefix(s.Name, stack+"-") || !strings.Contains(s.Name, function+"Schedule") {
			continue
		}
		var schedule map[string]any
		e.service(t, "scheduler", "GET", "/schedules/"+s.Name, "", nil, &schedule)
		if got := schedule["ScheduleExpression"]; got != deployed {
			t.Errorf("%s is scheduled by %v, want %s", function, got, deployed)
		}
		change := map[string]any{"ScheduleExpression": "rate(1 minute)"}
		for _, keep := range []string{"GroupName", "Target", "FlexibleTimeWindow", "State", "Description"} {
			if v, ok := schedule[keep]; ok {
				change[keep] = v
			}
		}
		e.service(t, "scheduler", "PUT", "/schedules/"+s.Name, "", change, &map[string]any{})
		return
	}
	t.Errorf("%s has no schedule of %s among %v", stack, function, all.Schedules)
}

// pollInterval is the pause between two checks of a condition. Faster polling would slow the emulator down.
const pollInterval = time.Second

// eventually waits for a condition, and reports an error if it does not hold within wait.Limit.
func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	within(t, wait.Limit, what, done)
}

// within is like eventually, for a limit that follows from the deployment's schedules or timeouts.
func within(t *testing.T, limit time.Duration, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(limit); !done(); time.Sleep(pollInterval) {
		if time.Now().After(deadline) {
			t.Errorf("timed out after %v waiting for: %s", limit, what)
			return
		}
	}
}

package cloud_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/aws/secret"
	"github.com/spillway-mq/spillway/internal/store/meta"
)

// earlyRejecter rejects a request as soon as it has read the last byte, and keeps the body.
type earlyRejecter struct{ body io.Reader }

func (h *earlyRejecter) Do(r *http.Request) (*http.Response, error) {
	if r.ContentLength > 0 {
		h.body = r.Body
	}
	_, err := io.CopyN(io.Discard, r.Body, r.ContentLength)
	return &http.Response{StatusCode: http.StatusForbidden, Body: io.NopCloser(strings.NewReader("")), Request: r}, err
}

// The test reads a request body to EOF as net/http does, and as late as net/http may: after the SDK has closed the
// body. Before smithy-go 1.31.2 that was an error.
func TestBodyReachesEOFAfterResponse(t *testing.T) {
	ctx, service := t.Context(), &earlyRejecter{}
	stores := storesOver(t, service)
	cfg := aws.Config{Region: "eu-west-1", HTTPClient: service, Credentials: credentials()}
	for name, call := range map[string]func(){
		"get record":    func() { _, _ = stores.Meta.Get(ctx, meta.Key{PK: "a", SK: "b"}) },
		"create object": func() { _, _ = stores.Blob.Create(ctx, "batches/", []byte("x")) },
		"delete object": func() { _ = stores.Blob.Delete(ctx, "batches/a") },
		"invoke":        func() { _ = invoke.New(cfg, "").Send(ctx, "function", []byte("{}")) },
		"read secret":   func() { _, _ = secret.Read(ctx, cfg, "", "arn") },
		"any client":    func() { _, _ = sts.NewFromConfig(cfg).GetCallerIdentity(ctx, nil) },
	} {
		service.body = nil
		call()
		if service.body == nil {
			t.Fatalf("%s sent no body", name)
		}
		if _, err := io.Copy(io.Discard, service.body); err != nil {
			t.Errorf("%s: %v: the connection would be closed while the response is read", name, err)
		}
	}
}

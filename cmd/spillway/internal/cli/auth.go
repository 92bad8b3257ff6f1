package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	awsconfig "github.com/aws/aws-sdk-go-v2/config"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

// Values of --auth and SPILLWAY_AUTH.
const (
	authAuto  = "auto"
	authIAM   = "iam"
	authToken = "token"
	authNone  = "none"
	// authIAMLambda is authIAM for a function URL whose address does not show that it is one.
	authIAMLambda = "iam-lambda"
)

// chooseAuth selects the authentication method. With auto it uses AWS signatures for a function URL, which accepts
// nothing else. Otherwise it uses the token if there is one, and AWS signatures if the endpoint is an API Gateway URL.
func (c *config) chooseAuth(flag string, lookup func(string) (string, bool)) error {
	source := "--auth"
	if flag == "" {
		flag = authAuto
		if v, ok := lookup(envAuth); ok && v != "" {
			flag, source = v, envAuth
		}
	}
	switch flag {
	case authAuto:
		_, onAWS := sigv4.Region(c.firstEndpoint())
		service, _ := sigv4.ServiceOf(c.firstEndpoint())
		switch {
		case onAWS && (service == sigv4.Lambda || c.token == ""):
			flag = authIAM
		case c.token != "":
			flag = authToken
		default:
			flag = authNone
		}
	case authToken:
		if c.token == "" {
			return exit.Usagef("%s: %s requires a token: use --token-file FILE or set %s", source, authToken, envToken)
		}
	case authIAM, authIAMLambda, authNone:
	default:
		return exit.Usagef("%s: %q is not one of %s, %s, %s, %s, %s", source, flag, authAuto, authIAM, authIAMLambda, authToken, authNone)
	}
	c.auth = flag
	return nil
}

// signs reports whether requests are signed with AWS credentials.
func (c *config) signs() bool { return c.auth == authIAM || c.auth == authIAMLambda }

// behindGateway reports whether the server appears to be a deployment behind API Gateway or a function URL.
func (c *config) behindGateway() bool {
	_, known := sigv4.ServiceOf(c.firstEndpoint())
	return known || c.signs()
}

// clientOptions returns the SDK options for the configured server, without a retry policy.
func (c *config) clientOptions(ctx context.Context, userAgent string) (client.Options, error) {
	o := client.Options{UserAgent: userAgent, TLS: c.tls, Logger: slog.New(slog.DiscardHandler)} // commands report errors themselves
	if c.behindGateway() {
		o.MaxRequestBytes = sigv4.MaxRequestBytes
	}
	switch {
	case c.signs():
		cfg, err := awsConfig(ctx, c.region)
		if err != nil {
			return o, err
		}
		o.TLS = cmp.Or(c.tls, tlsOf(cfg))
		if _, ok := sigv4.Region(c.firstEndpoint()); !ok && cfg.Region == "" {
			return o, exit.Usagef("--auth %s: cannot determine the region from %s: set AWS_REGION, or set a region in your AWS profile",
				c.auth, c.endpoint)
		}
		signing := sigv4.Options{Region: cfg.Region}
		if c.auth == authIAMLambda {
			signing.Service = sigv4.Lambda
		}
		o.Signer, err = sigv4.New(cfg.Credentials, signing)
		return o, err
	case c.auth == authToken && c.tokenFile != "":
		o.Signer = &fileToken{path: c.tokenFile, token: c.token}
	case c.auth == authToken:
		o.Token = c.token
	}
	return o, nil
}

// awsConfig loads the default AWS configuration: AWS_PROFILE, AWS_ACCESS_KEY_ID, SSO, container and instance roles. It
// sends no request. A non-empty region overrides the configured one.
func awsConfig(ctx context.Context, region string) (aws.Config, error) {
	var options []func(*awsconfig.LoadOptions) error
	if region != "" {
		options = append(options, awsconfig.WithRegion(region))
	}
	cfg, err := awsconfig.LoadDefaultConfig(ctx, options...)
	var profile awsconfig.SharedConfigProfileNotExistError
	switch {
	case errors.As(err, &profile):
		return cfg, exit.Usagef("AWS profile %q not found; list the profiles with: aws configure list-profiles", profile.Profile)
	case err != nil:
		return cfg, fmt.Errorf("AWS configuration: %w", err)
	}
	return cfg, nil
}

// tlsOf returns the TLS settings of the AWS configuration, so that AWS_CA_BUNDLE also applies to the Spillway API. It
// returns nil if there are none.
func tlsOf(cfg aws.Config) *tls.Config {
	h, ok := cfg.HTTPClient.(*awshttp.BuildableClient)
	if !ok {
		return nil
	}
	t := h.GetTransport().TLSClientConfig
	if t == nil || t.RootCAs == nil {
		return nil
	}
	return &tls.Config{RootCAs: t.RootCAs, MinVersion: tls.VersionTLS12}
}

// fileToken authenticates with a token from a file. It rereads the file when the server rejects the token, because
// another process may have renewed it.
type fileToken struct {
	path string

	mu    sync.Mutex // guards token
	token string
}

// Sign adds the token to the request.
func (f *fileToken) Sign(req *http.Request, _ []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	req.Header.Set("Authorization", "Bearer "+f.token)
	return nil
}

// Refused rereads the file, and asks for a retry if the token has changed.
func (f *fileToken) Refused(client.Refusal) (again bool, advice string) {
	advice = "the token was rejected: check that it has not expired and that it is for this API"
	token, err := setting.ReadToken(f.path)
	if err != nil {
		return false, advice
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if token == f.token {
		return false, advice
	}
	f.token = token
	return true, advice
}

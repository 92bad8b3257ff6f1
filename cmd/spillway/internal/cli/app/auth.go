package app

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net/http"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

// Values of --auth and SPILLWAY_AUTH.
const (
	authAuto  = "auto"
	AuthIAM   = "iam"
	AuthToken = "token"
	AuthNone  = "none"
	// AuthIAMLambda is AuthIAM for a function URL whose address does not show that it is one.
	AuthIAMLambda = "iam-lambda"
)

// ChooseAuth selects the authentication method. With auto it uses AWS signatures for a function URL, which accepts
// nothing else. Otherwise it uses the token if there is one, and AWS signatures if the endpoint is an API Gateway URL.
func (c *Config) ChooseAuth(flag string, lookup func(string) (string, bool)) error {
	source := "--auth"
	if flag == "" {
		flag = authAuto
		if v, ok := lookup(EnvAuth); ok && v != "" {
			flag, source = v, EnvAuth
		}
	}
	switch flag {
	case authAuto:
		_, onAWS := sigv4.Region(c.FirstEndpoint())
		service, _ := sigv4.ServiceOf(c.FirstEndpoint())
		switch {
		case onAWS && (service == sigv4.Lambda || c.Token == ""):
			flag = AuthIAM
		case c.Token != "":
			flag = AuthToken
		default:
			flag = AuthNone
		}
	case AuthToken:
		if c.Token == "" {
			return exit.Usagef("%s: %s requires a token: use --token-file FILE or set %s", source, AuthToken, EnvToken)
		}
	case AuthIAM, AuthIAMLambda, AuthNone:
	default:
		return exit.Usagef("%s: %q is not one of %s, %s, %s, %s, %s", source, flag, authAuto, AuthIAM, AuthIAMLambda, AuthToken, AuthNone)
	}
	c.Auth = flag
	return nil
}

// Signs reports whether requests are signed with AWS credentials.
func (c *Config) Signs() bool { return c.Auth == AuthIAM || c.Auth == AuthIAMLambda }

// BehindGateway reports whether the server appears to be a deployment behind API Gateway or a function URL.
func (c *Config) BehindGateway() bool {
	_, known := sigv4.ServiceOf(c.FirstEndpoint())
	return known || c.Signs()
}

// ClientOptions returns the SDK options for the configured server, without a retry policy.
func (c *Config) ClientOptions(ctx context.Context, userAgent string) (client.Options, error) {
	c.markEndpointUsed()
	o := client.Options{UserAgent: userAgent, TLS: c.TLS, Logger: slog.New(slog.DiscardHandler)} // commands report errors themselves
	if c.BehindGateway() {
		o.MaxRequestBytes = sigv4.MaxRequestBytes
	}
	switch {
	case c.Signs():
		cfg, err := AWSConfig(ctx, c.Region)
		if err != nil {
			return o, err
		}
		o.TLS = cmp.Or(c.TLS, TLSOf(cfg))
		if _, ok := sigv4.Region(c.FirstEndpoint()); !ok && cfg.Region == "" {
			return o, exit.Usagef("--auth %s: cannot determine the region from %s: set AWS_REGION, or set a region in your AWS profile",
				c.Auth, c.Endpoint)
		}
		signing := sigv4.Options{Region: cfg.Region}
		if c.Auth == AuthIAMLambda {
			signing.Service = sigv4.Lambda
		}
		o.Signer, err = sigv4.New(cfg.Credentials, signing)
		return o, err
	case c.Auth == AuthToken && c.tokenFile != "":
		o.Signer = &fileToken{path: c.tokenFile, token: c.Token}
	case c.Auth == AuthToken:
		o.Token = c.Token
	}
	return o, nil
}

// TLSOf returns the TLS settings of the AWS configuration, so that AWS_CA_BUNDLE also applies to the Spillway API. It
// returns nil if there are none.
func TLSOf(cfg aws.Config) *tls.Config {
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

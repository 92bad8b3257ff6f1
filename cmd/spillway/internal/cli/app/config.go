package app

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

// Environment variables for the global flags, and those that serve shares with the Lambda functions.
const (
	EnvEndpoint     = "SPILLWAY_ENDPOINT"
	EnvToken        = "SPILLWAY_TOKEN" // #nosec G101 -- the name of a variable
	EnvTokenFile    = EnvToken + "_FILE"
	envCAFile       = "SPILLWAY_CA_FILE"
	envStallTimeout = "SPILLWAY_STALL_TIMEOUT"
	EnvAuth         = "SPILLWAY_AUTH"
	EnvData         = "SPILLWAY_DATA"
	EnvPostgres     = "SPILLWAY_POSTGRES"
	EnvOutbox       = "SPILLWAY_OUTBOX"
	EnvTable        = "SPILLWAY_TABLE"
	EnvBucket       = "SPILLWAY_BUCKET"
	EnvKMSKey       = "SPILLWAY_KMS_KEY"
)

// Defaults of serve --listen, --endpoint and --timeout.
const (
	DefaultListen   = "127.0.0.1:8080"
	DefaultEndpoint = "http://" + DefaultListen
	defaultTimeout  = 30 * time.Second
)

// Globals are the flags that every command has.
type Globals struct {
	Endpoint, Auth, TokenFile, caFile, Output string
	Timeout, stallTimeout                     units.Duration
	// PinnedCertFile is not a flag. If set, it names the PEM file with the only certificate that the server may present.
	PinnedCertFile string
	// usedEndpoints is not a flag. It is the set of endpoints for which the command has created a client or a request.
	usedEndpoints *sync.Map
}

// AddGlobalFlags defines the flags that root and its subcommands parse into env.Globals.
func (env *Env) AddGlobalFlags(root *cobra.Command) {
	env.Globals.Timeout = units.NewDuration(defaultTimeout)
	env.Globals.usedEndpoints = new(sync.Map)
	f := root.PersistentFlags()
	f.StringVar(&env.Globals.Endpoint, "endpoint", "",
		"the server's `URL`, or several separated by commas (default "+DefaultEndpoint+")")
	f.StringVar(&env.Globals.Auth, "auth", "",
		"authentication `method`: iam or iam-lambda (AWS credentials), token, none or auto (default auto)")
	f.StringVar(&env.Globals.TokenFile, "token-file", "", "`file` with the bearer token (or "+EnvTokenFile+")")
	f.StringVar(&env.Globals.caFile, "ca-file", "", "PEM `file` with a private certificate authority to trust (or "+envCAFile+")")
	f.StringVarP(&env.Globals.Output, "output", "o", OutputTable, "output `format`: json or table")
	f.Var(&env.Globals.Timeout, "timeout", "timeout of each request, and how long to wait for an unavailable server")
	f.Var(&env.Globals.stallTimeout, "stall-timeout", "retry an upload or download when no byte has moved for this long (default 30s)")
}

// Config is the validated result of the global flags and the environment.
type Config struct {
	// Endpoint is a URL, or several with commas between them.
	Endpoint string
	// Auth is the resolved value of --auth. It is never authAuto.
	Auth string
	// Region, if set, replaces the AWS configuration's region in signatures.
	Region string
	// consumerName is the value of consume --name.
	consumerName string
	// Token is set even if auth does not send it, because serve uses it as the server's own token. tokenFile is the
	// file it was read from, if any.
	Token, tokenFile string
	// TLS is nil unless --ca-file adds certificate authorities, or a certificate is pinned.
	TLS     *tls.Config
	JSON    bool
	Timeout time.Duration
	// stallTimeout is 0 for the default of the SDK.
	stallTimeout time.Duration
	// warnings, if not nil, receives the server's warnings.
	warnings interface{ Warn(text string) }
	// httpClient is Env.HTTPClient.
	httpClient *http.Client
	// usedEndpoints is Globals.usedEndpoints. It may be nil.
	usedEndpoints *sync.Map
}

// withScheme turns HOST:PORT into a URL, with https for port 443 and http otherwise.
func withScheme(endpoint string) string {
	host, port, err := net.SplitHostPort(strings.TrimRight(endpoint, "/"))
	switch {
	case err != nil || host == "" || port == "" || strings.Trim(port, "0123456789") != "":
		return endpoint
	case port == "443":
		return "https://" + endpoint
	}
	return "http://" + endpoint
}

// parseEndpoints validates a comma-separated list of addresses, and returns them as URLs. source names the list in errors.
func parseEndpoints(source, list string) (string, error) {
	urls := strings.Split(list, ",")
	for i, address := range urls {
		address = withScheme(strings.TrimSpace(address))
		u, err := url.Parse(address)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
			if MayContainPassword(list) {
				return "", exit.Usagef("%s: is not a URL such as %s; pass a database as --postgres 'URL'", source, DefaultEndpoint)
			}
			if strings.Contains(list, "@") { // a password may precede it
				return "", exit.Usagef("%s: is not a URL such as %s", source, DefaultEndpoint)
			}
			return "", exit.Usagef("%s: %q is not a URL such as %s", source, address, DefaultEndpoint)
		}
		urls[i] = strings.TrimRight(address, "/")
	}
	return strings.Join(urls, ","), nil
}

// FirstEndpoint returns the endpoint that decides how the client authenticates.
func (c *Config) FirstEndpoint() string {
	first, _, _ := strings.Cut(c.Endpoint, ",")
	return first
}

// oneEndpoint returns the endpoint for requests that the SDK does not send. Of several, it returns the first that responds.
func (c *Config) oneEndpoint(ctx context.Context) (string, error) {
	if c.Endpoint == c.FirstEndpoint() {
		return c.Endpoint, nil
	}
	api, err := client.New(c.Endpoint, client.Options{
		TLS: c.TLS, Logger: slog.New(slog.DiscardHandler), Retry: client.RetryPolicy{AttemptTimeout: c.Timeout},
	})
	if err != nil {
		return "", err
	}
	defer api.Close()
	return api.Endpoint(ctx)
}

// Configure validates the global flags and the environment; a flag overrides its variable.
func Configure(g Globals, lookup func(string) (string, bool)) (Config, error) {
	c := Config{Endpoint: g.Endpoint, Timeout: g.Timeout.D, usedEndpoints: g.usedEndpoints}
	source := "--endpoint"
	if c.Endpoint == "" {
		c.Endpoint = DefaultEndpoint
		if v, ok := lookup(EnvEndpoint); ok && v != "" {
			c.Endpoint, source = v, EnvEndpoint
		}
	}
	var err error
	if c.Endpoint, err = parseEndpoints(source, c.Endpoint); err != nil {
		return c, err
	}
	switch g.Output {
	case OutputTable:
	case OutputJSON:
		c.JSON = true
	default:
		return c, exit.Usagef("--output: %q is neither %s nor %s", g.Output, OutputJSON, OutputTable)
	}
	if c.Timeout <= 0 {
		return c, exit.Usagef("--timeout: must be greater than 0")
	}
	if c.stallTimeout, err = stallTimeout(g.stallTimeout, lookup); err != nil {
		return c, err
	}
	if err := c.findToken(g.TokenFile, lookup); err != nil {
		return c, err
	}
	if err := c.addCAFile(cmp.Or(g.caFile, Getenv(lookup, envCAFile))); err != nil {
		return c, err
	}
	if g.PinnedCertFile != "" {
		c.TLS = pinnedTLS(g.PinnedCertFile)
	}
	err = c.ChooseAuth(g.Auth, lookup)
	return c, err
}

// stallTimeout returns the value of --stall-timeout or its variable, or 0 if neither is set.
func stallTimeout(value units.Duration, lookup func(string) (string, bool)) (time.Duration, error) {
	source := "--stall-timeout"
	if text := Getenv(lookup, envStallTimeout); !value.Given && text != "" {
		source = envStallTimeout
		if err := value.Set(text); err != nil {
			return 0, exit.Usagef("%s: %w", source, err)
		}
	}
	if value.Given && value.D <= 0 {
		return 0, exit.Usagef("%s: must be greater than 0", source)
	}
	return value.D, nil
}

// Getenv returns the value of an environment variable, or "" if it is not set.
func Getenv(lookup func(string) (string, bool), name string) string {
	value, _ := lookup(name)
	return value
}

// addCAFile adds the certificates in file to the system's roots, which are still needed for presigned S3 URLs.
func (c *Config) addCAFile(file string) error {
	if file == "" {
		return nil
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("--ca-file: %w", err)
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if !roots.AppendCertsFromPEM(text) {
		return exit.Usagef("--ca-file: %s contains no PEM certificate", file)
	}
	c.TLS = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
	return nil
}

// pinnedTLS accepts only the first certificate in file. It is for a server on this machine, whose certificate names its
// public host instead of the address that it listens on.
func pinnedTLS(file string) *tls.Config {
	verify := func(state tls.ConnectionState) error {
		text, err := os.ReadFile(file)
		if err != nil {
			return fmt.Errorf("tls-cert: %w", err)
		}
		block, rest := pem.Decode(bytes.TrimPrefix(text, []byte("\ufeff")))
		for block != nil && block.Type != "CERTIFICATE" { // the file may also hold the key
			block, rest = pem.Decode(rest)
		}
		if block == nil || !bytes.Equal(block.Bytes, state.PeerCertificates[0].Raw) {
			return fmt.Errorf("the server's certificate is not the one in %s; specify the server with --endpoint", file)
		}
		return nil
	}
	return &tls.Config{InsecureSkipVerify: true, VerifyConnection: verify, MinVersion: tls.VersionTLS12} // #nosec G402 -- verify replaces the default check
}

// findToken reads the token from --token-file, SPILLWAY_TOKEN or SPILLWAY_TOKEN_FILE, in that order of precedence.
func (c *Config) findToken(file string, lookup func(string) (string, bool)) (err error) {
	if file == "" && Getenv(lookup, EnvToken) == "" {
		file = Getenv(lookup, EnvTokenFile)
	}
	if file != "" {
		c.Token, err = setting.ReadToken(file)
		c.tokenFile = file
		return err
	}
	if v, ok := lookup(EnvToken); ok && v != "" {
		if c.Token, err = setting.ParseToken(v); err != nil {
			return exit.Usagef("%s: %w", EnvToken, err)
		}
	}
	return nil
}

// TokenFile returns the file that Token was read from, or "" if there is none.
func (c *Config) TokenFile() string { return c.tokenFile }

// NewClient returns an SDK client for the configured server.
func (c *Config) NewClient(ctx context.Context, version string) (*client.Client, error) {
	o, err := c.ClientOptions(ctx, "spillway-cli/"+version+" (severity-info)") // see rest.problemsForAgent
	if err != nil {
		return nil, err
	}
	if c.warnings != nil {
		o.OnWarning = c.warnings.Warn
	}
	o.HTTPClient = c.httpClient
	o.ConsumerName = c.consumerName
	// Only three attempts: the user is waiting, and should learn quickly that there is no server.
	o.Retry = client.RetryPolicy{Attempts: 3, AttemptTimeout: c.Timeout, StallTimeout: c.stallTimeout}
	return client.New(c.Endpoint, o)
}

// EndpointGiven reports whether --endpoint or SPILLWAY_ENDPOINT is set.
func (env *Env) EndpointGiven() bool {
	v, ok := env.LookupEnv(EnvEndpoint)
	return env.Globals.Endpoint != "" || ok && v != ""
}

// UsedEndpoint returns the configured endpoint, or "" if the command has not tried to use it. A failure to reach AWS or a
// database must not be reported as a failure of that server.
func (env *Env) UsedEndpoint() string {
	c, err := Configure(env.Globals, env.LookupEnv)
	if err != nil || c.usedEndpoints == nil {
		return ""
	}
	if _, used := c.usedEndpoints.Load(c.Endpoint); !used {
		return ""
	}
	return c.Endpoint
}

func (c *Config) markEndpointUsed() {
	if c.usedEndpoints != nil {
		c.usedEndpoints.Store(c.Endpoint, true)
	}
}

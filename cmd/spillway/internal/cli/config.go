package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

// Environment variables for the global flags, and those that serve shares with the Lambda functions.
const (
	envEndpoint  = "SPILLWAY_ENDPOINT"
	envToken     = "SPILLWAY_TOKEN" // #nosec G101 -- the name of a variable
	envTokenFile = envToken + "_FILE"
	envCAFile    = "SPILLWAY_CA_FILE"
	envAuth      = "SPILLWAY_AUTH"
	envData      = "SPILLWAY_DATA"
	envPostgres  = "SPILLWAY_POSTGRES"
	envOutbox    = "SPILLWAY_OUTBOX"
	envTable     = "SPILLWAY_TABLE"
	envBucket    = "SPILLWAY_BUCKET"
)

const (
	defaultListen   = "127.0.0.1:8080"
	defaultEndpoint = "http://" + defaultListen
	defaultTimeout  = 30 * time.Second
)

// globals are the flags that every command has.
type globals struct {
	endpoint, auth, tokenFile, caFile, output string
	timeout                                   units.Duration
}

// config is the validated result of the global flags and the environment.
type config struct {
	// endpoint is a URL, or several with commas between them.
	endpoint string
	// auth is the resolved value of --auth. It is never authAuto.
	auth string
	// region, if set, replaces the AWS configuration's region in signatures.
	region string
	// consumerName is the value of consume --name.
	consumerName string
	// token is set even if auth does not send it, because serve uses it as the server's own token. tokenFile is the
	// file it was read from, if any.
	token, tokenFile string
	// tls is nil unless --ca-file adds certificate authorities.
	tls     *tls.Config
	json    bool
	timeout time.Duration
	// warnings, if not nil, receives the server's warnings.
	warnings interface{ warn(text string) }
	// httpClient is app.httpClient.
	httpClient *http.Client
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
			if mayContainPassword(list) {
				return "", exit.Usagef("%s: is not a URL such as %s; pass a database as --postgres 'URL'", source, defaultEndpoint)
			}
			if strings.Contains(list, "@") { // a password may precede it
				return "", exit.Usagef("%s: is not a URL such as %s", source, defaultEndpoint)
			}
			return "", exit.Usagef("%s: %q is not a URL such as %s", source, address, defaultEndpoint)
		}
		urls[i] = strings.TrimRight(address, "/")
	}
	return strings.Join(urls, ","), nil
}

// firstEndpoint returns the endpoint that decides how the client authenticates.
func (c *config) firstEndpoint() string {
	first, _, _ := strings.Cut(c.endpoint, ",")
	return first
}

// oneEndpoint returns the endpoint for requests that the SDK does not send. Of several, it returns the first that responds.
func (c *config) oneEndpoint(ctx context.Context) (string, error) {
	if c.endpoint == c.firstEndpoint() {
		return c.endpoint, nil
	}
	api, err := client.New(c.endpoint, client.Options{
		TLS: c.tls, Logger: slog.New(slog.DiscardHandler), Retry: client.RetryPolicy{AttemptTimeout: c.timeout},
	})
	if err != nil {
		return "", err
	}
	defer api.Close()
	return api.Endpoint(ctx)
}

// configure validates the global flags and the environment; a flag overrides its variable.
func configure(g globals, lookup func(string) (string, bool)) (config, error) {
	c := config{endpoint: g.endpoint, timeout: g.timeout.D}
	source := "--endpoint"
	if c.endpoint == "" {
		c.endpoint = defaultEndpoint
		if v, ok := lookup(envEndpoint); ok && v != "" {
			c.endpoint, source = v, envEndpoint
		}
	}
	var err error
	if c.endpoint, err = parseEndpoints(source, c.endpoint); err != nil {
		return c, err
	}
	switch g.output {
	case outputTable:
	case outputJSON:
		c.json = true
	default:
		return c, exit.Usagef("--output: %q is neither %s nor %s", g.output, outputJSON, outputTable)
	}
	if c.timeout <= 0 {
		return c, exit.Usagef("--timeout: must be greater than 0")
	}
	if err := c.findToken(g.tokenFile, lookup); err != nil {
		return c, err
	}
	if err := c.addCAFile(cmp.Or(g.caFile, getenv(lookup, envCAFile))); err != nil {
		return c, err
	}
	err = c.chooseAuth(g.auth, lookup)
	return c, err
}

// getenv returns the value of an environment variable, or "" if it is not set.
func getenv(lookup func(string) (string, bool), name string) string {
	value, _ := lookup(name)
	return value
}

// addCAFile adds the certificates in file to the system's roots, which are still needed for presigned S3 URLs.
func (c *config) addCAFile(file string) error {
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
	c.tls = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
	return nil
}

// findToken reads the token from --token-file, SPILLWAY_TOKEN or SPILLWAY_TOKEN_FILE, in that order of precedence.
func (c *config) findToken(file string, lookup func(string) (string, bool)) (err error) {
	if file == "" && getenv(lookup, envToken) == "" {
		file = getenv(lookup, envTokenFile)
	}
	if file != "" {
		c.token, err = setting.ReadToken(file)
		c.tokenFile = file
		return err
	}
	if v, ok := lookup(envToken); ok && v != "" {
		if c.token, err = setting.ParseToken(v); err != nil {
			return exit.Usagef("%s: %w", envToken, err)
		}
	}
	return nil
}

// newClient returns an SDK client for the configured server.
func (c *config) newClient(ctx context.Context, version string) (*client.Client, error) {
	o, err := c.clientOptions(ctx, "spillway-cli/"+version)
	if err != nil {
		return nil, err
	}
	if c.warnings != nil {
		o.OnWarning = func(text string) {
			if !strings.Contains(text, ": delay_ignored: ") { // produce reports that in its summary, with a count
				c.warnings.warn(text)
			}
		}
	}
	o.HTTPClient = c.httpClient
	o.ConsumerName = c.consumerName
	// Only three attempts: the user is waiting, and should learn quickly that there is no server.
	o.Retry = client.RetryPolicy{Attempts: 3, AttemptTimeout: c.timeout}
	return client.New(c.endpoint, o)
}

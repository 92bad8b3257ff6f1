package server

import (
	"cmp"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"strings"

	"github.com/spillway-mq/spillway/internal/console"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/transport/forwarded"
	"github.com/spillway-mq/spillway/internal/transport/peer"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// prefixPattern matches the path prefixes that need no escaping, which proxies and signers would each do differently.
var prefixPattern = regexp.MustCompile(`^(/[\w.~-]+)*$`)

// behindProxy wraps the API so that it sees requests as their clients sent them, but without the public URL's prefix.
func (c *Config) behindProxy(api http.Handler) http.Handler {
	public, _ := c.parsePublicURL() // Validate has accepted it
	return forwarded.Handler(api, forwarded.Options{Public: public, Trusted: c.TrustedProxies, Logger: c.Logger})
}

// baseURL returns the configured beginning of the URLs that the server hands out, or "".
func (c *Config) baseURL() string { return cmp.Or(c.PublicURL, c.BaseURL) }

// parsePublicURL returns PublicURL without a final slash or a default port, or nil if it is not set. Errors do not quote
// the URL, which may contain a password.
func (c *Config) parsePublicURL() (*url.URL, error) {
	if c.PublicURL == "" {
		return nil, nil
	}
	u, err := url.Parse(strings.TrimSuffix(c.PublicURL, "/"))
	switch {
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || !isSpecificHost(u.Hostname()):
		return nil, queue.Invalid("public-url", nil, "must be the URL that clients use, such as https://queue.example.com or https://example.com/mq")
	case u.User != nil || strings.ContainsAny(c.PublicURL, "?#"):
		return nil, queue.Invalid("public-url", nil, "must have no user, password, query or fragment")
	case !prefixPattern.MatchString(u.EscapedPath()) || u.Path != "" && path.Clean(u.Path) != u.Path:
		return nil, queue.Invalid("public-url", nil, "must have a plain path such as /mq, with only letters, digits and the characters - _ . ~")
	case u.Path != "" && c.isOwnPath(u.Path):
		return nil, queue.Invalid("public-url", nil, "cannot have the prefix %s, because the server uses that path itself", u.Path)
	}
	u.Host = strings.TrimSuffix(u.Host, map[string]string{"http": ":80", "https": ":443"}[u.Scheme]) // as AWS's clients sign it
	return u, nil
}

// isOwnPath reports whether one of the server's paths can begin with prefix. The server could then not tell whether a
// proxy has already removed the prefix.
func (c *Config) isOwnPath(prefix string) bool {
	patterns := []string{console.Path, peer.Path, signedurl.BasePath, "/debug/pprof/"}
	if c.TestMode {
		patterns = append(patterns, rest.PathReset)
	}
	for _, route := range httpapi.Routes() {
		patterns = append(patterns, route.Pattern)
	}
	for _, pattern := range patterns {
		fixed, _, _ := strings.Cut(pattern, "{")
		if strings.HasPrefix(fixed+"/", prefix+"/") || strings.HasSuffix(fixed, "/") && strings.HasPrefix(prefix, fixed) {
			return true
		}
	}
	return false
}

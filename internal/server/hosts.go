package server

import (
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// In a DNS rebinding attack, a web page points its own name to 127.0.0.1. The browser then treats the server as the page's own
// site, so the cross-origin check passes. The Host header still has the attacker's name, which must be one in public DNS.

// privateHosts are names that no attacker can register. Those of LocalStack are public, but always resolve to the loopback address.
var privateHosts = []string{"*.localhost", "*.local", "*.internal", "*.test", "localhost.localstack.cloud", "*.localhost.localstack.cloud"}

var hostPattern = regexp.MustCompile(`^(\*|(\*\.)?[\w-]+(\.[\w-]+)*\.?)$`)

func validateHosts(hosts []string) error {
	for _, host := range hosts {
		if _, err := netip.ParseAddr(host); err != nil && !hostPattern.MatchString(host) {
			return queue.Invalid("allow-host", nil, "%q must be a name without scheme or port, such as queue.example.com, *.example.com or *", host)
		}
	}
	return nil
}

// hostCheck returns the function for rest.Deps.AllowHost, or nil if the server accepts every Host. cert may be nil.
func (o *Options) hostCheck(cert *certificate) func(hostport string) bool {
	if (o.guarded() || o.Insecure) && len(o.Hosts) == 0 {
		return nil
	}
	allowed := slices.Clone(privateHosts)
	for _, host := range o.Hosts {
		allowed = append(allowed, hostName(host))
	}
	for _, setting := range slices.Concat([]string{"//" + o.Listen, o.BaseURL, o.Triggers.BaseURL}, o.Origins) {
		if u, err := url.Parse(setting); err == nil && u.Host != "" {
			allowed = append(allowed, hostName(u.Host))
		}
	}
	return func(hostport string) bool {
		host := hostName(hostport)
		if _, err := netip.ParseAddr(host); err == nil || !strings.Contains(host, ".") {
			return true
		}
		return slices.ContainsFunc(allowed, func(pattern string) bool { return matchHost(pattern, host) }) || cert != nil && cert.covers(host)
	}
}

// hostName removes the port, the brackets of an IPv6 address and a final dot, and converts the rest to lower case.
func hostName(hostport string) string {
	if host, _, err := net.SplitHostPort(hostport); err == nil {
		hostport = host
	}
	return strings.ToLower(strings.TrimSuffix(strings.Trim(hostport, "[]"), "."))
}

func matchHost(pattern, host string) bool {
	if suffix, wildcard := strings.CutPrefix(pattern, "*"); wildcard {
		return strings.HasSuffix(host, suffix)
	}
	return host == pattern
}

// covers reports whether the current certificate is valid for a host name.
func (c *certificate) covers(host string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current.Leaf != nil && c.current.Leaf.VerifyHostname(host) == nil
}

package doctor

import (
	"net/url"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/manual"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// ExamineServer checks the items of the production checklist that each server configures for itself.
func ExamineServer(l *Checklist) []Finding {
	a := serverAdvice()
	setup := func(name string, judge func(check, wire.Setup) Finding) Finding {
		return examineReported(a, check{name, l.Endpoint}, l.Setup, judge)
	}
	out := []Finding{
		setup("server.durability", checkDurability),
		examineReported(a, check{"server.auth", l.Endpoint}, l.Authentication, checkAuthentication),
	}
	if l.Authentication.Value != wire.AuthenticationNone {
		out = append(out, setup("server.rights", checkCredentials))
	}
	out = append(out, l.checkTLS(a), setup("server.url", l.checkBaseURL))
	if !l.sharesStorage() { // the database's own backups are invisible to Spillway
		out = append(out, setup("server.backup", checkBackup))
	}
	return append(out, a.checkDefaults(l.Endpoint, l.Setup)...)
}

// ExamineFleet checks the servers that share the endpoint's storage. An embedded server has no such findings.
func ExamineFleet(l *Checklist) []Finding {
	if l.Servers.Failure == nil && !l.sharesStorage() {
		return nil
	}
	return []Finding{examineReported(serverAdvice(), check{"servers.count", ""}, l.Servers, func(c check, list wire.ServerList) Finding {
		if len(list.Servers) < 2 {
			return c.bad(Warn, "start a second server with the same configuration, behind a load balancer ("+manual.Link("docs/guides/high-availability.md")+")",
				"only one server is running, so nothing is served while it restarts")
		}
		return c.ok("%d servers are running", len(list.Servers))
	})}
}

func (l *Checklist) sharesStorage() bool {
	return l.Servers.Failure == nil && l.Servers.Value.Ownership.State != wire.OwnershipEmbedded
}

func checkDurability(c check, s wire.Setup) Finding {
	if s.TestMode {
		return c.bad(Warn, "remove --test-mode, the setting test-mode and SPILLWAY_TEST_MODE, and restart the server",
			"the server is in test mode, so nothing is durable: a restart or a reset discards all messages")
	}
	return c.ok("messages are stored durably")
}

func checkAuthentication(c check, authentication string) Finding {
	if authentication == wire.AuthenticationNone {
		return c.bad(Warn, "start the server with --token-file FILE ("+manual.Link("docs/guides/running.md#tokens-and-tls")+")",
			"no token is required, so anyone who can connect can read and delete messages")
	}
	return c.ok("requests need a token")
}

func checkCredentials(c check, s wire.Setup) Finding {
	if !s.LimitedCredentials {
		return c.bad(Warn, "give each service a token with only the rights and topics that it needs ("+manual.Link("docs/guides/prefixes.md")+")",
			"every token and key has the right admin, so every service can delete every topic")
	}
	return c.ok("there are tokens or keys with limited rights")
}

func checkBackup(c check, s wire.Setup) Finding {
	if !s.ContinuousBackup {
		return c.bad(Warn, "start the server with --backup-to s3://BUCKET/PREFIX ("+manual.Link("docs/guides/continuous-backup.md")+")",
			"there is no continuous backup, so losing the disk loses all messages since any manual backup")
	}
	return c.ok("the continuous backup is on")
}

// checkTLS judges the way that clients take. The endpoint may bypass their proxy, so the public URL takes precedence.
func (l *Checklist) checkTLS(a advice) Finding {
	const fix = "start the server with --tls-cert and --tls-key; behind a proxy that terminates TLS, set --public-url https://HOST"
	const exposed = "tokens and messages cross the network unencrypted"
	c, s := check{"server.tls", l.Endpoint}, l.Setup.Value
	clients := parseURL(l.Endpoint)
	if s.PublicURL != "" {
		clients = parseURL(s.PublicURL)
	}
	switch {
	case clients.Scheme == "https" && l.Setup.Failure == nil && !s.TLS && !s.Loopback:
		return c.ok("clients use TLS up to the proxy; the network between the proxy and the server must be private")
	case clients.Scheme == "https":
		return c.ok("clients use TLS")
	case !server.IsLoopback(clients.Hostname()):
		return c.bad(Warn, fix, "clients use plain HTTP, so %s", exposed)
	}
	return examineReported(a, c, l.Setup, func(c check, s wire.Setup) Finding {
		if !s.Loopback && !s.TLS {
			return c.bad(Warn, fix, "the server accepts plain HTTP from other machines, so %s", exposed)
		}
		return c.ok("plain HTTP is used only on loopback")
	})
}

// checkBaseURL detects a proxy that changes the scheme, host or path without the server knowing.
func (l *Checklist) checkBaseURL(c check, s wire.Setup) Finding {
	if s.PublicURL == "" && normalizeURL(s.BaseURL) != normalizeURL(l.Endpoint) {
		return c.bad(Warn, "start the server with --public-url and the URL that clients use ("+manual.Link("docs/guides/running.md#behind-a-proxy")+")",
			"upload and queue URLs begin with %s, and not with this address", s.BaseURL)
	}
	return c.ok("upload and queue URLs begin with %s", s.BaseURL)
}

// normalizeURL removes the differences that a proxy may introduce without changing the address.
func normalizeURL(text string) string {
	u := parseURL(strings.TrimSuffix(text, "/"))
	u.Host = strings.TrimSuffix(strings.ToLower(u.Host), map[string]string{"http": ":80", "https": ":443"}[u.Scheme])
	return u.String()
}

// parseURL returns an empty URL for invalid text, which the client or the server has already rejected.
func parseURL(text string) *url.URL {
	u, err := url.Parse(text)
	if err != nil {
		return new(url.URL)
	}
	return u
}

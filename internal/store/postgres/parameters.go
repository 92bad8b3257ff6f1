package postgres

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// This file handles the connection parameters of libpq 18 that pgx does not know. pgx would send them to the server as
// settings, and the server would refuse the connection. Errors never quote a value, which may be a secret.

// ignoredParameters have no effect on security or on where the data is. Each lists its valid values, or nil for any.
var ignoredParameters = map[string][]string{
	"load_balance_hosts": {"disable", "random"}, // only the primary is used
	"gssdelegation":      nil,
	"gsslib":             nil,
	"sslcompression":     nil,
	"sslkeylogfile":      nil,
}

// unsupportedParameters demand something that Spillway cannot do, unless they are empty or have one of the accepted values.
var unsupportedParameters = []struct {
	names, accepted []string
	message         string
}{
	{[]string{"gssencmode"}, []string{"disable", "prefer"}, "Spillway cannot encrypt with GSSAPI; set it to disable, and use sslmode=verify-full"},
	{[]string{"sslcrl", "sslcrldir"}, nil, "Spillway cannot check whether a certificate is revoked"},
	{[]string{"requirepeer"}, nil, "Spillway cannot check which user runs the server"},
	{[]string{"oauth_issuer", "oauth_client_id", "oauth_client_secret", "oauth_scope"}, nil, "Spillway cannot log in with OAuth"},
	{[]string{"scram_client_key", "scram_server_key"}, nil, "Spillway cannot log in with SCRAM keys; use a password instead"},
	{[]string{"replication"}, []string{"0", "false", "off", "no"}, "Spillway needs an ordinary connection"},
}

// applyParameters honors, ignores or refuses each parameter of libpq that pgx has left among the settings for the server.
func applyParameters(c *pgx.ConnConfig) error {
	if err := dropParameters(c); err != nil {
		return err
	}
	c.RuntimeParams["application_name"] = cmp.Or(c.RuntimeParams["application_name"], take(c, "fallback_application_name"), "spillway")
	for _, apply := range []func(*pgx.ConnConfig) error{applyHostAddresses, applyRequireSSL, applyTLSVersions, applySocketOptions} {
		if err := apply(c); err != nil {
			return err
		}
	}
	return nil
}

// take returns the value of a parameter, and keeps it from being sent to the server.
func take(c *pgx.ConnConfig, name string) string {
	defer delete(c.RuntimeParams, name)
	return c.RuntimeParams[name]
}

func invalidParameter(name, format string, args ...any) error {
	if variable := parameterVariables[name]; variable != "" {
		name += " (or " + variable + ")"
	}
	return invalidURL(name + " " + fmt.Sprintf(format, args...))
}

func dropParameters(c *pgx.ConnConfig) error {
	for _, name := range slices.Sorted(maps.Keys(ignoredParameters)) {
		if value, valid := take(c, name), ignoredParameters[name]; value != "" && valid != nil && !slices.Contains(valid, value) {
			return invalidParameter(name, "must be one of %s", strings.Join(valid, ", "))
		}
	}
	for _, p := range unsupportedParameters {
		for _, name := range p.names {
			if value := take(c, name); value != "" && !slices.Contains(p.accepted, value) {
				return invalidParameter(name, "is not supported: %s", p.message)
			}
		}
	}
	return nil
}

// applyRequireSSL honors the predecessor of sslmode=require.
func applyRequireSSL(c *pgx.ConnConfig) error {
	if !strings.HasPrefix(take(c, "requiressl"), "1") {
		return nil
	}
	hosts := slices.DeleteFunc(hostsOf(c), func(h *pgconn.FallbackConfig) bool { return h.TLSConfig == nil && !isSocket(h.Host) })
	if len(hosts) == 0 {
		return invalidParameter("requiressl", "contradicts sslmode=disable")
	}
	setHosts(c, hosts)
	return nil
}

var tlsVersions = map[string]uint16{
	"": 0, "tlsv1": tls.VersionTLS10, "tlsv1.1": tls.VersionTLS11, "tlsv1.2": tls.VersionTLS12, "tlsv1.3": tls.VersionTLS13,
}

func applyTLSVersions(c *pgx.ConnConfig) error {
	var versions [2]uint16
	for i, name := range []string{"ssl_min_protocol_version", "ssl_max_protocol_version"} {
		var known bool
		versions[i], known = tlsVersions[strings.ToLower(take(c, name))]
		if !known {
			return invalidParameter(name, "must be one of TLSv1, TLSv1.1, TLSv1.2, TLSv1.3")
		}
	}
	lowest, highest := cmp.Or(versions[0], tls.VersionTLS12), versions[1]
	if highest != 0 && highest < lowest {
		return invalidParameter("ssl_max_protocol_version", "is below ssl_min_protocol_version, which is TLSv1.2 by default")
	}
	for _, host := range hostsOf(c) {
		if host.TLSConfig != nil {
			host.TLSConfig.MinVersion, host.TLSConfig.MaxVersion = lowest, highest
		}
	}
	return nil
}

// applySocketOptions honors the keepalive parameters and tcp_user_timeout. Zero selects the default, as in libpq.
func applySocketOptions(c *pgx.ConnConfig) error {
	values := map[string]int{"keepalives": 1}
	for _, name := range []string{"keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count", "tcp_user_timeout"} {
		if text := strings.TrimSpace(take(c, name)); text != "" {
			n, err := strconv.ParseInt(text, 10, 32)
			if err != nil {
				return invalidParameter(name, "must be a whole number")
			}
			values[name] = max(int(n), 0)
		}
	}
	dialer := &net.Dialer{KeepAlive: -1, Control: userTimeoutControl(values["tcp_user_timeout"])}
	dialer.KeepAliveConfig = net.KeepAliveConfig{
		Enable: values["keepalives"] != 0, Count: values["keepalives_count"],
		Idle: time.Duration(values["keepalives_idle"]) * time.Second, Interval: time.Duration(values["keepalives_interval"]) * time.Second,
	}
	c.DialFunc = dialer.DialContext // pgx passes the connect timeout in the context
	return nil
}

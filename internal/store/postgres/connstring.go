package postgres

import (
	"maps"
	"net/url"
	"slices"
	"strings"
)

// parameterVariables are the environment variables of libpq that pgx does not read, by parameter. Those of ignored
// parameters are left out.
var parameterVariables = map[string]string{
	"hostaddr": "PGHOSTADDR", "gssencmode": "PGGSSENCMODE", "requirepeer": "PGREQUIREPEER", "requiressl": "PGREQUIRESSL",
	"sslcrl": "PGSSLCRL", "sslcrldir": "PGSSLCRLDIR",
	"ssl_min_protocol_version": "PGSSLMINPROTOCOLVERSION", "ssl_max_protocol_version": "PGSSLMAXPROTOCOLVERSION",
}

// WithEnvironment returns a URL or keyword list in which the variables of libpq that pgx does not read are defaults.
func WithEnvironment(address string, lookup func(string) (string, bool)) string {
	for _, name := range slices.Sorted(maps.Keys(parameterVariables)) {
		if value, _ := lookup(parameterVariables[name]); value != "" {
			base, parameters, separator := splitParameters(address)
			address = base + joinNonEmpty(separator, formatParameter(address, name, value), parameters) // the last occurrence wins
		}
	}
	return address
}

// withOverride returns a URL or keyword list in which a parameter has the given value.
func withOverride(address, name, value string) string {
	base, parameters, separator := splitParameters(address)
	return base + joinNonEmpty(separator, strings.TrimSuffix(parameters, "&"), formatParameter(address, name, value))
}

func isURL(address string) bool {
	address = strings.TrimSpace(address)
	return strings.HasPrefix(address, "postgres://") || strings.HasPrefix(address, "postgresql://")
}

// splitParameters returns the part of a URL or keyword list that parameters follow, the parameters and their separator.
func splitParameters(address string) (base, parameters, separator string) {
	address = strings.TrimSpace(address)
	if !isURL(address) {
		return "", address, " "
	}
	host := strings.Index(address, "//") + len("//")
	if i := strings.IndexAny(address[host:], "@/"); i >= 0 && address[host+i] == '@' {
		host += i // a question mark in the password does not start the parameters
	}
	path, parameters, _ := strings.Cut(address[host:], "?")
	return address[:host] + path + "?", parameters, "&"
}

func formatParameter(address, name, value string) string {
	if isURL(address) {
		return name + "=" + strings.ReplaceAll(url.QueryEscape(value), "+", "%20")
	}
	return name + "='" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(value) + "'"
}

func joinNonEmpty(separator string, parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), separator)
}

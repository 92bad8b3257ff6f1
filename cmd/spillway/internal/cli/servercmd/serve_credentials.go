package servercmd

import (
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
)

// credentialVariables returns the variables that may hold the server's own credentials, apart from those that the configuration
// file names.
func credentialVariables(usesPostgres bool) []string {
	names := []string{
		app.EnvToken, app.EnvPostgres, app.EnvOutbox,
		"AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY", "AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY", "AWS_SESSION_TOKEN", "AWS_CONTAINER_AUTHORIZATION_TOKEN",
	}
	if usesPostgres { // otherwise the variables of libpq can only be meant for a command
		names = append(names, "PGPASSWORD", "PGSSLPASSWORD")
	}
	return names
}

// commandEnvironment removes the credentials from an environment, except for those that are passed on purpose.
func commandEnvironment(environ, credentials, passed []string) []string {
	return slices.DeleteFunc(environ, func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		matches := func(other string) bool { return strings.EqualFold(name, other) } // as on Windows
		return slices.ContainsFunc(credentials, matches) && !slices.ContainsFunc(passed, matches)
	})
}

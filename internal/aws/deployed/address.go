package deployed

import (
	"net/url"
	"strings"
)

// IsFunctionURL reports whether a stack's output is a function URL, on AWS or on an emulator.
func IsFunctionURL(address string) bool { return strings.Contains(address, ".lambda-url.") }

// Reachable returns the URL at which a stack's output can be called. If awsEndpoint names an emulator, that is a path
// under the emulator's own address.
func Reachable(address string, awsEndpoint *string) string {
	u, err := url.Parse(address)
	if awsEndpoint == nil || err != nil || u.Host == "" {
		return strings.TrimSuffix(address, "/")
	}
	base := strings.TrimSuffix(*awsEndpoint, "/")
	id, _, _ := strings.Cut(u.Hostname(), ".")
	if IsFunctionURL(address) {
		return base + "/_aws/lambda-url/" + id
	}
	return base + "/_aws/execute-api/" + id + "/$default"
}

// ExportCommand returns the shell command that directs the command line to a stack. If awsEndpoint names an emulator, it
// uses the emulator's address, because the outputs have the host names of real AWS.
func ExportCommand(outputs map[string]string, awsEndpoint *string) string {
	if awsEndpoint == nil {
		return "export SPILLWAY_ENDPOINT=" + Endpoint(outputs)
	}
	command := "export SPILLWAY_ENDPOINT='" + Reachable(Endpoint(outputs), awsEndpoint) + "'"
	if !UsesTokens(outputs) {
		command += " SPILLWAY_AUTH=iam" // the command line signs by default only for AWS's host names
	}
	return command
}

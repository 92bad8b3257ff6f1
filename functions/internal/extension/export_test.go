package extension

import (
	"log/slog"
	"net/http"
)

// RegisterOver is Register with a transport. The extension does not exit the process when Lambda stops responding.
func RegisterOver(transport http.RoundTripper, runtimeAPI string, logger *slog.Logger) *Extension {
	return register(runtimeAPI, logger, transport, func(int) {})
}

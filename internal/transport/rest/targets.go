package rest

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// anyTarget in a list of Targets allows every target of that kind.
const anyTarget = "*"

// Targets are the trigger targets that a token with prefixes may attach. Commands run with the server's environment and functions
// are invoked with its AWS credentials, so the default for both is none.
type Targets struct {
	// Commands are names of the server's trigger commands. Functions are names or ARNs, exactly as a trigger gives them.
	Commands, Functions []string
	// Webhooks are origins, such as "https://example.com". A webhook carries no credentials of the server, so an empty list allows
	// every address that the server itself allows.
	Webhooks []string
}

// validateTargets rejects lists that would have no effect, or that no webhook could match.
func (t *Token) validateTargets() error {
	for _, list := range []struct {
		field   string
		entries []string
	}{{"commands", t.Commands}, {"functions", t.Functions}, {"webhooks", t.Webhooks}} {
		if len(list.entries) > 0 && (len(t.Prefixes) == 0 || !slices.Contains(t.Rights, RightAdmin)) {
			return queue.Invalid(list.field, nil, "applies only to a token with prefixes and the right admin")
		}
	}
	for _, origin := range t.Webhooks {
		if origin != anyTarget && originOf(origin) != strings.ToLower(origin) || origin == "" {
			return queue.Invalid("webhooks", nil, "each entry must be an origin without a path, such as https://example.com")
		}
	}
	return nil
}

// mayAttach refuses a trigger whose target the operator has not opened to the token.
func (t *Token) mayAttach(in *wire.TriggerConfig) error {
	listed := func(list []string, target string) bool {
		return slices.Contains(list, anyTarget) || slices.Contains(list, target)
	}
	refuse := func(kind, target string) error {
		return t.refuse(fmt.Sprintf("may not attach the %s %.200q; the operator can add it to the token's %ss in the configuration file", kind, target, kind))
	}
	switch {
	case len(t.Prefixes) == 0:
	case in.Command != "" && !listed(t.Commands, in.Command):
		return refuse("command", in.Command)
	case in.Lambda != "" && !listed(t.Functions, in.Lambda):
		return refuse("function", in.Lambda)
	case in.Webhook != nil && len(t.Webhooks) > 0:
		origin := originOf(in.Webhook.URL) // the rest of the URL may have a secret, and errors are logged
		if !slices.ContainsFunc(t.Webhooks, func(one string) bool { return one == anyTarget || strings.EqualFold(one, origin) }) {
			return refuse("webhook", origin)
		}
	}
	return nil
}

// originOf returns the scheme, host and port of a URL in lower case, or "" if it is not an HTTP URL.
func originOf(address string) string {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return ""
	}
	return strings.ToLower(u.Scheme + "://" + u.Host)
}

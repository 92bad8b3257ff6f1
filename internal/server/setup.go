package server

import (
	"maps"
	"net"
	"slices"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// setup returns the value of rest.Deps.Setup.
func (o *Options) setup() wire.Setup {
	host, _, _ := net.SplitHostPort(o.Listen) // Validate has accepted it
	return wire.Setup{
		TestMode: o.TestMode, Loopback: IsLoopback(host), TLS: o.TLS != TLS{}, PublicURL: o.PublicURL, ContinuousBackup: o.ContinuousBackup,
		LimitedCredentials: slices.ContainsFunc(o.Tokens, func(t rest.Token) bool { return t.IsLimited() }) ||
			slices.ContainsFunc(slices.Collect(maps.Values(o.Keys)), (*rest.Token).IsLimited),
	}
}

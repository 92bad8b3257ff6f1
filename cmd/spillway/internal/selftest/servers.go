package selftest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// listServers reads the servers that the endpoint knows. The token may lack the right to list them, so an error is not a finding.
func (e *endpointRun) listServers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, e.options.Timeout)
	defer cancel()
	if list, err := e.Client.Servers(ctx); err == nil {
		e.servers = list.Servers
	}
}

// isPeerOf reports whether other is another endpoint of the same deployment.
func (e *endpointRun) isPeerOf(other *endpointRun) bool {
	return e != other && slices.ContainsFunc(e.servers, func(s wire.Server) bool {
		return slices.ContainsFunc(other.servers, func(theirs wire.Server) bool { return theirs.ID == s.ID })
	})
}

// untestedServers reports the registered servers that did not respond at any endpoint. It does not call them itself: their
// addresses are meant for other servers, and the caller has not agreed to send a token there.
func untestedServers(runs []*endpointRun) []Result {
	addresses, tested := map[string]string{}, map[string]bool{}
	for _, run := range runs {
		if run.results[0].Status != Pass {
			return nil // the endpoint that failed to connect may be the missing server
		}
		for _, s := range run.servers {
			addresses[s.ID] = cmp.Or(s.Address, "a server without --advertise-url")
			tested[s.ID] = tested[s.ID] || s.Self
		}
	}
	total := len(addresses)
	maps.DeleteFunc(addresses, func(id, _ string) bool { return tested[id] })
	if len(addresses) == 0 {
		return nil
	}
	return []Result{{
		Endpoint: "deployment", Check: "other servers", Status: NotChecked,
		Message: fmt.Sprintf("the endpoints reach only %d of the %d servers directly; missing: %s",
			total-len(addresses), total, strings.Join(slices.Sorted(maps.Values(addresses)), ", ")),
		Fix: "list the URL of each server in --endpoint, separated by commas",
	}}
}

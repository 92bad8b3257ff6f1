package rest

import (
	"net/http"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (s *server) getIdentity(c *requestContext) error {
	t, out := c.token(), wire.Identity{Authentication: wire.AuthenticationToken}
	if t == nil {
		t, out.Authentication = &Token{Rights: []Right{RightAdmin}}, wire.AuthenticationNone
		if s.IAM {
			out.Authentication = wire.AuthenticationIAM
		}
	}
	out.Name, out.Rights = t.Name, []string{}
	var grants []wire.Grant
	for g := range t.grants {
		shown := s.grantOf(g)
		grants = append(grants, shown)
		out.Operations = append(out.Operations, shown.Operations...)
	}
	// Clients that do not know grants get one that they cannot mistake for more than it is.
	if i := slices.IndexFunc(grants, func(g wire.Grant) bool { return len(g.Prefixes) > 0 || len(g.Names) == 0 }); i >= 0 {
		out.Rights, out.Prefixes = grants[i].Rights, grants[i].Prefixes
	}
	if len(t.Grants) > 0 {
		out.Grants = grants
	}
	if s.Identify != nil {
		s.Identify(c.Context(), &out)
	}
	slices.Sort(out.Operations)
	out.Operations = slices.Compact(out.Operations)
	return s.writeJSON(c.w, http.StatusOK, out)
}

func (s *server) grantOf(g Grant) wire.Grant {
	out := wire.Grant{Prefixes: slices.Sorted(slices.Values(g.Prefixes)), Names: slices.Sorted(slices.Values(g.Names))}
	for _, r := range g.Rights {
		out.Rights = append(out.Rights, string(r))
	}
	for _, r := range httpapi.Routes() {
		if onlyOnServer := r.Function == ""; g.permits(r) && (!s.IAM || !onlyOnServer) {
			out.Operations = append(out.Operations, r.Operation)
		}
	}
	slices.Sort(out.Operations)
	return out
}

// permits reports whether the grant permits a route for at least some topics.
func (g *Grant) permits(r httpapi.Route) bool {
	if r.Pattern == pathHealth || r.Pattern == pathReady {
		return true
	}
	concernsAllTopics := !strings.HasPrefix(r.Pattern, "/v1/") // /metrics, /fsck and /backup
	return g.gives(r.Rights) && (g.isUnlimited() || !concernsAllTopics)
}

// Package grant checks requests against the permissions that infra/spillway grants. The construct stores the patterns
// of each grant, and the functions use them in two ways.
//
// Behind API Gateway, Permits only narrows what IAM has allowed. An IAM wildcard also matches slashes, so permission to
// GET /v1/topics/shop.* also covers /v1/topics/shop.orders/messages, and Permits rejects such requests. A request that
// matches none of its caller's patterns was allowed by another policy, and passes.
//
// At a function URL, IAM does not see the route. There a request passes only if Allows finds a pattern for it, or if its
// caller is one of the Admins.
//
// The package does not evaluate IAM policies or handle callers with tokens.
package grant

import (
	"net/http"
	"path"
	"slices"
	"strings"
)

// Record lists patterns granted to one role or user. A pattern is "METHOD PATH" with the wildcards * and ?. A principal
// may have several records.
type Record struct {
	// Principal is the ARN of the role or user.
	Principal string `json:"principal"`
	// Narrow lists the patterns whose wildcards must not match a slash.
	Narrow []string `json:"narrow,omitempty"`
	// Wide lists the patterns whose wildcards match as in IAM.
	Wide []string `json:"wide,omitempty"`
}

// NeedsCheck reports whether a narrow pattern meant for another route can match route, an API Gateway route key.
// Producing, claiming and acknowledging need no check, so they do not depend on the stored records.
func NeedsCheck(route string) bool {
	method, pattern, _ := strings.Cut(route, " ")
	below, ok := strings.CutPrefix(pattern, "/v1/topics/{topic}/")
	if !ok || method != http.MethodPost {
		return ok
	}
	return slices.Contains([]string{
		"subscriptions/{subscription}/pause", "subscriptions/{subscription}/resume", "subscriptions/{subscription}/purge",
		"subscriptions/{subscription}/dry-run", "dead-letters/dry-run",
	}, below)
}

// Permits reports whether a request ("METHOD PATH") that IAM has allowed may proceed. caller is the ARN that API
// Gateway reports.
func Permits(records []Record, caller, request string) bool {
	own := recordsOf(records, caller)
	return own.allows(request) || !slices.ContainsFunc(own.Narrow, func(p string) bool { return matchWide(p, request) })
}

// Allows reports whether one of the caller's patterns matches a request ("METHOD PATH", with a decoded path).
func Allows(records []Record, caller, request string) bool {
	return recordsOf(records, caller).allows(request)
}

// AllowsRoute reports whether the caller may call a route ("METHOD PATTERN") for at least some names.
func AllowsRoute(records []Record, caller, route string) bool {
	own := recordsOf(records, caller)
	return slices.ContainsFunc(slices.Concat(own.Narrow, own.Wide), func(p string) bool { return own.allows(exampleRequest(route, p)) })
}

// exampleRequest fills in the parameters of a route with names that fit the pattern's segments at the same positions.
func exampleRequest(route, pattern string) string {
	segments, names := strings.Split(route, "/"), strings.Split(strings.NewReplacer("*", "x", "?", "x").Replace(pattern), "/")
	for i, segment := range segments {
		if strings.HasPrefix(segment, "{") && i < len(names) {
			segments[i] = names[i]
		}
	}
	return strings.Join(segments, "/")
}

// recordsOf combines the records of one caller.
func recordsOf(records []Record, caller string) (own Record) {
	id := identity(caller)
	for _, r := range records {
		if identity(r.Principal) == id {
			own.Narrow, own.Wide = append(own.Narrow, r.Narrow...), append(own.Wide, r.Wide...)
		}
	}
	return own
}

func (r Record) allows(request string) bool {
	if strings.Contains(request, slashStandIn) {
		return false
	}
	return slices.ContainsFunc(r.Wide, func(p string) bool { return matchWide(p, request) }) ||
		slices.ContainsFunc(r.Narrow, func(p string) bool { return matchNarrow(p, request) })
}

// matchNarrow uses path.Match, whose wildcards stop at slashes. Names have none of its other special characters.
func matchNarrow(pattern, request string) bool {
	ok, _ := path.Match(pattern, request) // a malformed pattern matches nothing
	return ok
}

// slashStandIn replaces slashes, so that the wildcards of path.Match match them. No valid name contains it.
const slashStandIn = "\x00"

func matchWide(pattern, request string) bool {
	if method, route, _ := strings.Cut(pattern, " "); strings.EqualFold(method, "ANY") {
		pattern = "* " + route // as the CDK writes it in the IAM policy
	}
	return matchNarrow(strings.ReplaceAll(pattern, "/", slashStandIn), strings.ReplaceAll(request, "/", slashStandIn))
}

// identity reduces an ARN to the account, kind and name, so that a role compares equal to its sessions:
// arn:aws:iam::ACCOUNT:role/PATH/NAME and arn:aws:sts::ACCOUNT:assumed-role/NAME/SESSION have the same identity. The
// result is in lower case, because IAM ignores the case of names.
func identity(arn string) string {
	fields := strings.SplitN(strings.ToLower(arn), ":", 6)
	if len(fields) < 6 {
		return arn
	}
	account, parts := fields[4], strings.Split(fields[5], "/")
	if parts[0] == "assumed-role" && len(parts) > 1 {
		return account + " role " + parts[1]
	}
	return account + " " + parts[0] + " " + parts[len(parts)-1]
}

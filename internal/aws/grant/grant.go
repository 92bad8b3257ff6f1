// Package grant re-checks the permissions that infra/spillway grants. An IAM wildcard also matches slashes, so
// permission to GET /v1/topics/shop.* also covers /v1/topics/shop.orders/messages. The construct therefore stores the
// patterns it intended, and the functions reject requests that a grant covers only by accident.
//
// The check only narrows what IAM has allowed. A request that matches none of its caller's patterns was allowed by
// another policy, and passes. The package does not evaluate IAM policies or handle callers with tokens.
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
	return slices.Contains([]string{"subscriptions/{subscription}/pause", "subscriptions/{subscription}/resume", "subscriptions/{subscription}/purge"}, below)
}

// Permits reports whether a request ("METHOD PATH") that IAM has allowed may proceed. caller is the ARN that API
// Gateway reports.
func Permits(records []Record, caller, request string) bool {
	byAccident := false
	for _, r := range records {
		if identity(r.Principal) != identity(caller) {
			continue
		}
		if slices.ContainsFunc(r.Wide, func(p string) bool { return matchWide(p, request) }) ||
			slices.ContainsFunc(r.Narrow, func(p string) bool { return matchNarrow(p, request) }) {
			return true
		}
		byAccident = byAccident || slices.ContainsFunc(r.Narrow, func(p string) bool { return matchWide(p, request) })
	}
	return !byAccident
}

// matchNarrow uses path.Match, whose wildcards stop at slashes. Names have none of its other special characters.
func matchNarrow(pattern, request string) bool {
	ok, _ := path.Match(pattern, request) // a malformed pattern matches nothing
	return ok
}

func matchWide(pattern, request string) bool {
	return matchNarrow(strings.ReplaceAll(pattern, "/", "\x00"), strings.ReplaceAll(request, "/", "\x00"))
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

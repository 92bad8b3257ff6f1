// Package grant derives the IAM policies of callers from the route table, and checks requests against them. The construct
// and `spillway policy` put the grants of a principal into a Plan, which has its policies and its records. The functions
// read the records from Parameter Store, and use them in two ways.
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
	"encoding/json"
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
	// Sets holds the grants beyond the principal's inline policy.
	Sets []Set `json:"sets,omitempty"`
}

// Set allows the same routes for several names. It is shorter than a pattern for each route and name.
type Set struct {
	// Routes are narrow patterns with {name} in place of a name, and ~ in place of /v1/topics/{name}. They are listed, so
	// that an old record does not allow a route that is added to its right later.
	Routes []string `json:"routes"`
	// Abbreviations are the patterns that stand for some of Routes in IAM. They allow nothing here.
	Abbreviations []string `json:"abbreviations,omitempty"`
	Names         []string `json:"names"`
}

// topicPath is the path that a Set writes as ~.
const topicPath = "/v1/topics/" + nameParameter

func shorten(templates []string) (short []string) {
	for _, t := range templates {
		short = append(short, strings.Replace(t, topicPath, "~", 1))
	}
	return short
}

func expandShort(short []string, name string) []string {
	templates := make([]string, len(short))
	for i, t := range short {
		templates[i] = strings.Replace(t, "~", topicPath, 1)
	}
	return expand(templates, name)
}

// JSON returns the value of the record's parameter.
func (r Record) JSON() string {
	text, _ := json.Marshal(r) // strings always encode
	return string(text)
}

// Permits reports whether a request ("METHOD PATH") that IAM has allowed may proceed. caller is the ARN that API
// Gateway reports.
func Permits(records []Record, caller, request string) bool {
	own := recordsOf(records, caller)
	return own.allows(request) || !slices.ContainsFunc(slices.Concat(own.narrow, own.abbreviations), func(p string) bool {
		return matchWide(p, request)
	})
}

// Allows reports whether one of the caller's patterns matches a request ("METHOD PATH", with a decoded path).
func Allows(records []Record, caller, request string) bool {
	return recordsOf(records, caller).allows(request)
}

// AllowsRoute reports whether the caller may call a route ("METHOD PATTERN") for at least some names.
func AllowsRoute(records []Record, caller, route string) bool {
	own := recordsOf(records, caller)
	return slices.ContainsFunc(own.narrow, func(p string) bool { return matchNarrow(p, exampleRequest(route, p)) }) ||
		slices.ContainsFunc(own.wide, func(p string) bool { return matchWide(p, exampleRequest(route, p)) })
}

// exampleRequest fills in the parameters of a route with names that fit the pattern's segments at the same positions.
func exampleRequest(route, pattern string) string {
	segments, names := strings.Split(route, "/"), strings.Split(strings.ReplaceAll(strings.ReplaceAll(pattern, "*", "x"), "?", "x"), "/")
	for i, segment := range segments {
		if strings.HasPrefix(segment, "{") && i < len(names) {
			segments[i] = names[i]
		}
	}
	return strings.Join(segments, "/")
}

// patterns are the expanded records of one caller.
type patterns struct{ narrow, wide, abbreviations []string }

func recordsOf(records []Record, caller string) (own patterns) {
	id := identity(caller)
	for _, r := range records {
		if identity(r.Principal) != id {
			continue
		}
		own.narrow, own.wide = append(own.narrow, r.Narrow...), append(own.wide, r.Wide...)
		for _, set := range r.Sets {
			for _, name := range set.Names {
				own.narrow = append(own.narrow, expandShort(set.Routes, name)...)
				own.abbreviations = append(own.abbreviations, expandShort(set.Abbreviations, name)...)
			}
		}
	}
	return own
}

func (own patterns) allows(request string) bool {
	if strings.Contains(request, slashStandIn) {
		return false
	}
	return slices.ContainsFunc(own.wide, func(p string) bool { return matchWide(p, request) }) ||
		slices.ContainsFunc(own.narrow, func(p string) bool { return matchNarrow(p, request) })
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

package grant

import (
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// Check says how a function behind API Gateway must check the requests of a route.
type Check int

const (
	// NoCheck means that IAM's decision is exact, so the route does not depend on Parameter Store.
	NoCheck Check = iota
	// CheckCached means that a wildcard meant for another route can match this one. Cached records are sufficient.
	CheckCached
	// CheckCurrent means that an abbreviation can match the route even for an exact name. The records must be current.
	CheckCurrent
)

// CheckOf returns the check for route, an API Gateway route key.
func CheckOf(route string) Check {
	found := selectRoutes(func(r httpapi.Route) bool { return r.Method+" "+r.Pattern == route }).routes
	if len(found) == 0 {
		return NoCheck
	}
	if checkedAgainstCurrentRecords(found[0]) {
		return CheckCurrent
	}
	target := template(found[0])
	matched := func(templates []string) bool {
		return slices.ContainsFunc(templates, func(t string) bool { return matchesAcrossSlashes(t, target, true) })
	}
	// These grants accept wildcards anywhere in a name, so they can match even their own routes for another topic.
	for _, g := range methodGrants() {
		if matched(g.templates(AllNames)) {
			return CheckCached
		}
	}
	// A prefix matches only its own topics.
	for _, right := range Rights() {
		for _, name := range []string{"prefix*", AllNames} {
			if templates := forRight(right).templates(name); !slices.Contains(templates, target) && matched(templates) {
				return CheckCached
			}
		}
	}
	return NoCheck
}

// checkedAgainstCurrentRecords reports whether an abbreviation may match a route that its grant does not include. These
// routes are rarely called, so a function can afford to read the records for them.
func checkedAgainstCurrentRecords(r httpapi.Route) bool {
	switch r.Operation {
	case "getTrigger", "listTriggers", "listSchedules", "getSchedule", "listRedrives", "getRedrive", "dryRunRedrive", "getJobQueue":
		return true
	}
	return strings.Contains(r.Pattern, "{topic}") && reachesOtherTopics(r)
}

// NeedsRecord reports whether IAM alone would allow more than the grant for one of the names.
func (g Grant) NeedsRecord(names ...string) bool {
	all := forRight(httpapi.RightAdmin).templates(AllNames)
	for _, name := range names {
		granted := g.templates(name)
		for _, target := range all {
			if !slices.Contains(granted, target) &&
				slices.ContainsFunc(granted, func(t string) bool { return matchesAcrossSlashes(t, target, HasWildcard(name)) }) {
				return true
			}
		}
	}
	return false
}

// matchesAcrossSlashes reports whether the template granted can, in IAM, match a request for the longer template target.
func matchesAcrossSlashes(granted, target string, wildcardName bool) bool {
	if wildcardName {
		granted = strings.Replace(granted, nameParameter, "*", 1)
	}
	pattern, route := strings.Split(granted, "/"), strings.Split(target, "/")
	return len(route) > len(pattern) && matchSegments(pattern, route)
}

// matchSegments lets a * of the pattern match one or more segments, and a parameter of the route have any value.
func matchSegments(pattern, route []string) bool {
	switch {
	case len(pattern) == 0 || len(route) == 0:
		return len(pattern) == len(route)
	case pattern[0] == "*":
		return matchSegments(pattern[1:], route[1:]) || matchSegments(pattern, route[1:])
	}
	return (pattern[0] == route[0] || route[0] == "*" || route[0] == nameParameter) && matchSegments(pattern[1:], route[1:])
}

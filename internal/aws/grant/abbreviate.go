package grant

import (
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// abbreviations returns the IAM patterns that can stand for several routes of a topic, or for a long one, broadest
// first. Deployed policies outlive upgrades of the functions, so a new route must not match any of them by accident: a
// test lists what each matches.
func abbreviations() []string {
	const topic = " " + topicPath
	return []string{
		"*" + topic, "*" + topic + "/*", "*" + topic + "/job*",
		"GET" + topic + "/*", "GET" + topic + "/readers*",
		"POST" + topic + "/readers/*",
		"POST" + topic + "/*n", // dry-run, join and open
		"POST" + topic + "/*dry-run", "*" + topic + "/job-queue*",
		"POST" + topic + "/*es",  // messages and references
		"POST" + topic + "/*u?e", // pause and resume
		"POST" + topic + "/up*", "PATCH" + topic + "/del*", "DELETE" + topic + "/del*", "PUT" + topic + "/na*", "DELETE" + topic + "/na*",
		"POST" + topic + "/*/claims", "POST" + topic + "/*/ack", "POST" + topic + "/*/release", "POST" + topic + "/*/extend",
		"POST" + topic + "/?ol*", // follow and poll
	}
}

// abbreviate splits the templates of a name into abbreviations and the templates that IAM still needs. If recorded is
// true, the functions have the principal's records.
func abbreviate(templates []string, name string, recorded bool) (used, rest []string) {
	if HasWildcard(name) || strings.Contains(name, "/") {
		return nil, withoutRedundant(templates, name)
	}
	rest = slices.Clone(templates)
	// IAM must keep rejecting the other routes, unless the functions reject them.
	var forbidden []string
	for _, r := range forRight(httpapi.RightAdmin).routes {
		if t := template(r); !slices.Contains(templates, t) && (!recorded || !checkedAgainstCurrentRecords(r)) {
			forbidden = append(forbidden, t)
		}
	}
	for _, a := range abbreviations() {
		// A caller can choose names that end like the abbreviation.
		ending := a[strings.LastIndexAny(a, "*/")+1:]
		if slices.ContainsFunc(forbidden, func(t string) bool { return matchWide(a, strings.ReplaceAll(t, "*", ending)) }) {
			continue
		}
		before := len(rest)
		rest = slices.DeleteFunc(rest, func(t string) bool { return matchWide(a, t) })
		if len(rest) < before {
			used = append(used, a)
		}
	}
	return used, rest
}

// withoutRedundant omits the templates that IAM allows anyway, because a prefix at the end of another also matches slashes.
func withoutRedundant(templates []string, name string) []string {
	return slices.DeleteFunc(slices.Clone(templates), func(t string) bool {
		head, below, named := strings.Cut(t, nameParameter)
		return named && below != "" && strings.HasSuffix(name, "*") && slices.Contains(templates, head+nameParameter)
	})
}

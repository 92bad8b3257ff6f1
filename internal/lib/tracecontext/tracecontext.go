// Package tracecontext validates the W3C Trace Context and the X-Ray lineage of a message, so that they can be passed on
// in HTTP headers and environment variables.
//
// Any producer can set the values, so none is trusted: a value that does not validate is never passed on.
package tracecontext

import (
	"regexp"
	"strings"
	"sync"
)

// The names of the headers, in messages and in HTTP.
const (
	HeaderParent = "traceparent"
	HeaderState  = "tracestate"
)

const (
	// maxStateBytes is the length that the standard asks every system to pass on. A receiver may refuse a request with
	// longer headers, which would keep the message from being delivered.
	maxStateBytes   = 512
	maxStateMembers = 32
)

// These are compiled on first use, because their long repetitions would slow down the start of every process.
var (
	// parentFormat captures the version, the trace ID, the parent ID, the flags, and the fields of later versions.
	parentFormat = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`^([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-[[:graph:]]{0,200})?$`)
	})
	// memberFormat matches key=value. A value is printable ASCII without "," and "=".
	memberFormat = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`^[a-z0-9][a-z0-9_*/@-]{0,255}=[^,=[:^print:]]{1,256}$`)
	})
)

// Context is a valid trace context. Parent is empty if there is none, and State may be empty.
type Context struct{ Parent, State string }

// Parse returns the context in the values of the two headers. It returns none if parent is invalid, and omits a state
// that is invalid or too long.
func Parse(parent, state string) Context {
	fields := parentFormat().FindStringSubmatch(parent)
	if fields == nil {
		return Context{}
	}
	version, traceID, parentID, more := fields[1], fields[2], fields[3], fields[5]
	if version == "ff" || version == "00" && more != "" || isZero(traceID) || isZero(parentID) {
		return Context{}
	}
	return Context{parent, parseState(state)}
}

func isZero(id string) bool { return strings.Trim(id, "0") == "" }

// parseState returns the list without optional white space and empty members, or "" if it is invalid or too long.
func parseState(state string) string {
	if len(state) > maxStateBytes {
		return ""
	}
	var members []string
	for member := range strings.SplitSeq(state, ",") {
		member = strings.Trim(member, " \t")
		if member == "" {
			continue
		}
		if !memberFormat().MatchString(member) || len(members) == maxStateMembers {
			return ""
		}
		members = append(members, member)
	}
	return strings.Join(members, ",")
}

// XRay returns the context in the format of AWS X-Ray, or "" if there is none.
func (c Context) XRay() string {
	if c.Parent == "" {
		return ""
	}
	fields := strings.Split(c.Parent, "-")
	traceID, parentID, flags, sampled := fields[1], fields[2], fields[3], "0"
	if strings.ContainsAny(flags[1:], "13579bdf") { // the lowest bit
		sampled = "1"
	}
	return "Root=1-" + traceID[:8] + "-" + traceID[8:] + ";Parent=" + parentID + ";Sampled=" + sampled
}

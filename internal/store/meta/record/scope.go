package record

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Scope is the list of topic name prefixes that a token may access, separated by spaces. The empty Scope is unlimited.
//
// Links, dead-letter settings, triggers, schedules and redrives store the Scope of the caller that set them. Each is
// suspended while the own name of a topic that it connects is outside that Scope (docs/internals/decisions/0050).
type Scope string

// HiddenName replaces the name of a topic outside the caller's Scope. It is a valid name, so clients that validate
// responses accept it.
const HiddenName = "_hidden"

// NewScope returns the Scope of some prefixes; it is unlimited if there are none.
func NewScope(prefixes []string) Scope { return Scope(strings.Join(prefixes, " ")) }

// Covers reports whether each of the names begins with one of the prefixes.
func (s Scope) Covers(names ...string) bool {
	return s == "" || !slices.ContainsFunc(names, s.excludes)
}

func (s Scope) excludes(name string) bool {
	for prefix := range strings.SplitSeq(string(s), " ") {
		if strings.HasPrefix(name, prefix) {
			return false
		}
	}
	return true
}

// DisjointPrefixes returns the prefixes of a scope in order, without those that another one covers. The unlimited scope
// has the empty prefix.
func (s Scope) DisjointPrefixes() (out []string) {
	for _, p := range slices.Sorted(strings.SplitSeq(string(s), " ")) {
		if len(out) == 0 || !strings.HasPrefix(p, out[len(out)-1]) {
			out = append(out, p)
		}
	}
	return out
}

// TakesOver reports whether a caller with this Scope becomes the owner of a setting by repeating it unchanged. stored
// is the setting's Scope, and names are its topics. An unlimited caller always does; a limited one only if the setting
// is suspended, so that an idempotent request does not restrict what the operator has set.
func (s Scope) TakesOver(stored Scope, names ...string) bool {
	return s == "" && stored != "" || !stored.Covers(names...)
}

// Redact returns the name of a topic, or HiddenName if it is outside the Scope. An empty name stays empty.
func (s Scope) Redact(name string) string {
	if name == "" || s.Covers(name) {
		return name
	}
	return HiddenName
}

var (
	quotedName           = regexp.MustCompile(`(subscription )?"[\w.-]+"`)
	subscriptionOfHidden = regexp.MustCompile(`subscription "[\w.-]+"( of the topic "` + HiddenName + `")`)
)

// RedactText hides the names in a stored error text. Such texts quote every name; all but those of subscriptions count
// as topics. A subscription is hidden together with its topic.
func (s Scope) RedactText(text string) string {
	if s == "" {
		return text
	}
	text = quotedName.ReplaceAllStringFunc(text, func(match string) string {
		if match[0] != '"' {
			return match
		}
		return strconv.Quote(s.Redact(strings.Trim(match, `"`)))
	})
	return subscriptionOfHidden.ReplaceAllString(text, `subscription "`+HiddenName+`"$1`)
}

// CoversFilter reports whether a filter compares the source topic of dead letters only with names in the Scope. Other
// filters would let the caller find a hidden name by trial.
func (s Scope) CoversFilter(f queue.HeaderFilter) bool {
	return s == "" || s.coversConditions(f[queue.HeaderDeadSourceTopic])
}

func (s Scope) coversConditions(conditions queue.Conditions) bool {
	return !slices.ContainsFunc(conditions, func(c queue.Condition) bool {
		return c.Equals != nil && s.excludes(*c.Equals) || c.Prefix != nil && s.excludes(*c.Prefix) ||
			c.Range != nil || !s.coversConditions(c.Not)
	})
}

func (s Scope) redactFilter(f queue.HeaderFilter) queue.HeaderFilter {
	if s.CoversFilter(f) {
		return f
	}
	f = maps.Clone(f)
	f[queue.HeaderDeadSourceTopic] = queue.Conditions{{Equals: new(HiddenName)}}
	return f
}

// RedactConfig returns a subscription's config without the names that are outside the Scope.
func (s Scope) RedactConfig(c SubscriptionConfig) SubscriptionConfig {
	c.DeadLetterTopic, c.Filter.Headers = s.Redact(c.DeadLetterTopic), s.redactFilter(c.Filter.Headers)
	return c
}

// RedactRedrive returns a copy of a redrive without the names that are outside the Scope.
func (s Scope) RedactRedrive(r *Redrive) *Redrive {
	shown := *r
	shown.Name, shown.To = s.Redact(r.Name), s.Redact(r.To)
	shown.Reason, shown.Filter.Headers = s.RedactText(r.Reason), s.redactFilter(r.Filter.Headers)
	return &shown
}

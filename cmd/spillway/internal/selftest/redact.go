package selftest

import (
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

const placeholder = "[hidden]"

var (
	urlPattern = regexp.MustCompile(`[a-z][a-z0-9+]*://[^\s"'<>]+`)
	// labeledPattern matches values that the preceding text identifies: the rest of an ARN, credentials, and the hosts in
	// errors of DNS, TLS and PostgreSQL. The group is kept.
	labeledPattern = regexp.MustCompile(
		`(?i)(arn:aws[a-z-]*:[a-z0-9-]+:|bearer |lookup |valid for |x-amz-[a-z-]+[=:] ?|\b(?:signature|sig|credential|token|password|host|user|database)=)` +
			`[^\s"',;]+`)
	// valuePattern matches account IDs, access key IDs, queries, hosts with a port, and the names in a certificate.
	valuePattern = regexp.MustCompile(`\d{12,}|\b(?:AKIA|ASIA|AROA|AIDA)[A-Z0-9]{12,}|\?[\w-]+=[^\s"']*|\b[a-zA-Z][\w.-]*:\d{2,5}\b|valid for .*, not \S+`)
	ipPattern    = regexp.MustCompile(`\d{1,3}(?:\.\d{1,3}){3}|[0-9a-fA-F]*:[0-9a-fA-F]*:[0-9a-fA-F:]*[0-9a-fA-F]`)
	// dottedPattern matches names with dots. Those that end like domainPattern may be hosts.
	dottedPattern = regexp.MustCompile(`[\w-]+(?:\.[\w-]+)+`)
	domainPattern = regexp.MustCompile(`\.[a-zA-Z]{2,}$`)
)

// Hide adds values that Redacted removes. For a URL, it removes the host wherever that appears.
func (r *Report) Hide(values ...string) {
	for _, v := range values {
		if u, err := url.Parse(v); err == nil && u.Hostname() != "" {
			r.hidden = append(r.hidden, u.Hostname())
		}
		if v != "" {
			r.hidden = append(r.hidden, v)
		}
	}
}

// Redacted returns a copy without the hidden values, and without anything that looks like an account, a credential or a host.
func (r *Report) Redacted() *Report {
	out := *r
	out.Results, out.hidden = slices.Clone(r.Results), slices.Clone(r.hidden)
	// The longest go first, because one value can contain another.
	slices.SortFunc(out.hidden, func(a, b string) int { return len(b) - len(a) })
	for i := range out.Results {
		result := &out.Results[i]
		result.Message, result.Fix = out.redact(result.Message), out.redact(result.Fix)
	}
	return &out
}

func (r *Report) redact(text string) string {
	// Patterns could cut a secret into parts, so long values go before them. A short value, such as the host "db", goes after
	// them, and only as a whole word.
	const long = 12
	text = urlPattern.ReplaceAllString(text, placeholder)
	for _, v := range r.hidden {
		if len(v) >= long {
			text = strings.ReplaceAll(text, v, placeholder)
		}
	}
	text = ipPattern.ReplaceAllStringFunc(text, func(s string) string {
		if _, err := netip.ParseAddr(s); err != nil || strings.HasPrefix(s, "::") {
			return s
		}
		return placeholder
	})
	text = labeledPattern.ReplaceAllString(text, "${1}"+placeholder)
	text = valuePattern.ReplaceAllString(text, placeholder)
	text = dottedPattern.ReplaceAllStringFunc(text, func(s string) string {
		isCheck := slices.ContainsFunc(r.Results, func(result Result) bool { return result.Check == s })
		if isCheck || slices.Contains(r.Left, s) || !domainPattern.MatchString(s) {
			return s
		}
		return placeholder
	})
	for _, v := range r.hidden {
		word := regexp.MustCompile(`(^|\W)` + regexp.QuoteMeta(strings.ToValidUTF8(v, "\uFFFD")) + `(\W|$)`)
		text = word.ReplaceAllString(text, "${1}"+placeholder+"${2}")
	}
	return text
}

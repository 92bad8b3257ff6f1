package snsfilter

import (
	"maps"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// A test examines one scalar of a message: a string, a float64, a bool or nil.
type test func(value any) bool

// operatorParser parses the values of one key, and counts what the limits apply to.
type operatorParser struct {
	ifAbsent         bool
	extraPatterns    int // in the lists of anything-but, after the first
	wildcardPatterns int
	wildcardPoints   int
}

func (p *operatorParser) parse(value any) (test, error) {
	switch value := value.(type) {
	case []any:
		return nil, invalid("Match value must be String, number, true, false, or null")
	case map[string]any:
		name, operand, err := onlyMember(value)
		if err != nil {
			return nil, err
		}
		return p.operator(name, operand)
	}
	return func(v any) bool { return v == value }, nil
}

func onlyMember(expression map[string]any) (name string, operand any, err error) {
	switch names := slices.Collect(maps.Keys(expression)); len(names) {
	case 0:
		return "", nil, invalid("Match expression name not found")
	case 1:
		return names[0], expression[names[0]], nil
	}
	return "", nil, invalid("Only one key allowed in match expression")
}

func (p *operatorParser) operator(name string, operand any) (test, error) {
	switch name {
	case "prefix":
		return compareText(name, operand, strings.HasPrefix)
	case "suffix":
		return compareText(name, operand, strings.HasSuffix)
	case "equals-ignore-case":
		return compareText(name, operand, strings.EqualFold)
	case "wildcard":
		return p.wildcard(operand)
	case "anything-but":
		excluded, err := p.excluded(operand)
		return func(v any) bool { return !excluded(v) }, err
	case "numeric":
		return numeric(operand)
	case "cidr":
		return cidr(operand)
	case "exists":
		want, ok := operand.(bool)
		if !ok {
			return nil, invalid("exists match pattern must be either true or false.")
		}
		p.ifAbsent = p.ifAbsent || !want
		return func(v any) bool { return want && exists(v) }, nil
	}
	return nil, invalid("Unrecognized match type %.100s", name)
}

// exists follows AWS's guide, which requires a value that is neither null nor empty.
func exists(value any) bool { return value != nil && value != "" }

func passesAny(tests []test, value any) bool {
	return slices.ContainsFunc(tests, func(t test) bool { return t(value) })
}

func onText(matches func(string) bool) test {
	return func(v any) bool {
		s, ok := v.(string)
		return ok && matches(s)
	}
}

func compareText(name string, operand any, compare func(value, pattern string) bool) (test, error) {
	pattern, ok := operand.(string)
	if !ok {
		return nil, invalid("%s match pattern must be a string", name)
	}
	return onText(func(s string) bool { return compare(s, pattern) }), nil
}

// excluded parses the operand of anything-but, and returns a test for the values that it excludes.
func (p *operatorParser) excluded(operand any) (test, error) {
	switch operand := operand.(type) {
	case string, float64:
		return p.parse(operand)
	case map[string]any:
		return p.excludedPatterns(operand)
	case []any:
		if len(operand) == 0 {
			return nil, invalid("Empty arrays are not allowed")
		}
		set := make(map[any]bool, len(operand))
		for _, value := range operand {
			switch value.(type) {
			case string, float64:
				set[value] = true
			default:
				return nil, invalid("Inside anything but list, start|null|boolean is not supported.")
			}
		}
		return func(v any) bool { return set[v] }, nil
	}
	return nil, invalid("Value of anything-but must be an array or single string/number value.")
}

func (p *operatorParser) excludedPatterns(expression map[string]any) (test, error) {
	name, operand, err := onlyMember(expression)
	if err != nil {
		return nil, err
	}
	if !slices.Contains([]string{"prefix", "suffix", "equals-ignore-case", "wildcard"}, name) {
		return nil, invalid("Unsupported anything-but pattern: %.100s", name)
	}
	patterns, _ := operand.([]any)
	if len(patterns) == 0 {
		return p.operator(name, operand)
	}
	p.extraPatterns += len(patterns) - 1
	tests := make([]test, len(patterns))
	for i, pattern := range patterns {
		if tests[i], err = p.operator(name, pattern); err != nil {
			return nil, err
		}
	}
	return func(v any) bool { return passesAny(tests, v) }, nil
}

func (p *operatorParser) wildcard(operand any) (test, error) {
	pattern, ok := operand.(string)
	if !ok {
		return nil, invalid("wildcard match pattern must be a string")
	}
	var parts []string // the text before each star
	var literal []byte
	for i := 0; i < len(pattern); i++ {
		switch rest := pattern[i:]; {
		case strings.HasPrefix(rest, "**"):
			return nil, invalid("Consecutive wildcard characters at pos %d", i+1)
		case rest[0] == '*':
			parts = append(parts, string(literal))
			literal = literal[:0]
		case strings.HasPrefix(rest, `\*`), strings.HasPrefix(rest, `\\`):
			literal = append(literal, rest[1])
			i++
		case rest[0] == '\\':
			return nil, invalid("Invalid escape character at pos %d", i+1)
		default:
			literal = append(literal, rest[0])
		}
	}
	suffix := string(literal)
	switch stars := len(parts); {
	case stars == 0:
		return p.parse(suffix)
	case stars == 1:
		p.wildcardPoints++
	case stars <= maxWildcards:
		p.wildcardPoints += 3 * stars
	default:
		return nil, invalid("A wildcard pattern can not have more than %d wildcards", maxWildcards)
	}
	p.wildcardPatterns++
	return onText(func(s string) bool {
		s, found := strings.CutPrefix(s, parts[0])
		for i := 1; found && i < len(parts); i++ {
			_, s, found = strings.Cut(s, parts[i])
		}
		return found && strings.HasSuffix(s, suffix)
	}), nil
}

// numeric parses one comparison, or a lower bound followed by an upper bound.
func numeric(operand any) (test, error) {
	terms, ok := operand.([]any)
	if !ok {
		return nil, invalid("Value of numeric must be an array.")
	}
	if len(terms) == 0 {
		return nil, invalid("Invalid member in numeric match: ]")
	}
	first, ok := terms[0].(string)
	if !ok {
		return nil, invalid("Invalid member in numeric match: %v", terms[0])
	}
	r := interval{low: math.Inf(-1), high: math.Inf(1)}
	bottom, err := r.restrict(first, terms[1:])
	if err != nil || len(terms) == 2 {
		return r.contains, err
	}
	second, ok := terms[2].(string)
	switch {
	case first != ">" && first != ">=":
		return nil, invalid("Too many elements in numeric expression")
	case !ok:
		return nil, invalid("Bad value in numeric range: %v", terms[2])
	case second != "<" && second != "<=":
		return nil, invalid("Bad numeric range operator: %.100s", second)
	}
	switch top, err := r.restrict(second, terms[3:]); {
	case err != nil:
		return nil, err
	case bottom >= top:
		return nil, invalid("Bottom must be less than top")
	case len(terms) > 4:
		return nil, invalid("Too many terms in numeric range expression")
	}
	return r.contains, nil
}

// An interval includes both of its bounds.
type interval struct{ low, high float64 }

func (r *interval) contains(value any) bool {
	n, ok := value.(float64)
	return ok && r.low <= n && n <= r.high
}

// restrict applies a comparison with the first of terms, and returns that number.
func (r *interval) restrict(operator string, terms []any) (n float64, err error) {
	var isNumber bool
	if len(terms) > 0 {
		n, isNumber = terms[0].(float64)
	}
	switch operator {
	case "=":
		*r = interval{low: n, high: n}
		operator = "equals"
	case ">":
		r.low = math.Nextafter(n, math.Inf(1))
	case ">=":
		r.low = n
	case "<":
		r.high = math.Nextafter(n, math.Inf(-1))
	case "<=":
		r.high = n
	default:
		return 0, invalid("Unrecognized numeric range operator: %.100s", operator)
	}
	if !isNumber {
		return 0, invalid("Value of %s must be numeric", operator)
	}
	return n, nil
}

func cidr(operand any) (test, error) {
	text, ok := operand.(string)
	if !ok {
		return nil, invalid("prefix match pattern must be a string") // AWS names the wrong operator here
	}
	if strings.Count(text, "/") != 1 {
		return nil, invalid("Malformed CIDR, one '/' required")
	}
	host, mask, _ := strings.Cut(text, "/")
	bits, err := strconv.Atoi(mask)
	if err != nil {
		return nil, invalid("Malformed CIDR, mask bits must be an integer")
	}
	address, err := netip.ParseAddr(host)
	if err != nil {
		return nil, invalid("Nonstandard IP address: %.100s", host)
	}
	network, err := address.Prefix(bits)
	if err != nil {
		return nil, invalid("Malformed CIDR, mask bits must be between 0 and %d", address.BitLen())
	}
	return onText(func(s string) bool {
		address, err := netip.ParseAddr(s)
		return err == nil && network.Contains(address)
	}), nil
}

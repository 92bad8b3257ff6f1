package queue

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	maxRuleBytes = 512
	headerRule   = "header:"
)

// KeyRule is a topic's partition_key rule, which derives a key for messages that have none. The zero KeyRule derives no key.
// A KeyRule is immutable.
type KeyRule struct {
	header string
	path   []pathStep
}

// pathStep selects an element of a JSON value: an object's field by name, or an array's element by index.
type pathStep struct {
	name    string
	index   int
	isIndex bool
}

// ParseKeyRule parses a rule: either "header:" followed by a header name, or a path into a JSON body such as
// $.customer.ids[0].value. A path consists of names (letters, digits, _ and -) after dots and of zero-based indexes in
// brackets. A rule has at most 512 bytes and MaxJSONDepth steps. "" is the zero KeyRule. The error is Invalid and
// names field.
func ParseKeyRule(field, rule string) (KeyRule, error) {
	switch {
	case rule == "":
		return KeyRule{}, nil
	case len(rule) > maxRuleBytes:
		return KeyRule{}, Invalid(field, maxRuleBytes, "is longer than %d bytes", maxRuleBytes)
	case strings.HasPrefix(rule, headerRule):
		name := rule[len(headerRule):]
		if err := ValidateToken(field, name, MaxHeaderNameBytes); err != nil {
			return KeyRule{}, err
		}
		return KeyRule{header: name}, nil
	}
	path, ok := parsePath(rule)
	if !ok {
		return KeyRule{}, Invalid(field, nil, "must be header:name or a path as in $.customer.ids[0]")
	}
	if len(path) > MaxJSONDepth {
		return KeyRule{}, Invalid(field, MaxJSONDepth, "has more than %d steps", MaxJSONDepth)
	}
	return KeyRule{path: path}, nil
}

func parsePath(rule string) ([]pathStep, bool) {
	rest, ok := strings.CutPrefix(rule, "$")
	if !ok || rest == "" || !utf8.ValidString(rule) {
		return nil, false
	}
	var path []pathStep
	for rest != "" {
		switch rest[0] {
		case '.':
			rest = rest[1:]
			n := strings.IndexFunc(rest, func(r rune) bool {
				return !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '_' && r != '-'
			})
			if n < 0 {
				n = len(rest)
			}
			if n == 0 {
				return nil, false
			}
			path = append(path, pathStep{name: rest[:n]})
			rest = rest[n:]
		case '[':
			digits, after, closed := strings.Cut(rest[1:], "]")
			n, err := strconv.ParseUint(digits, 10, 31)
			if !closed || err != nil || strconv.FormatUint(n, 10) != digits {
				return nil, false
			}
			path = append(path, pathStep{index: int(n), isIndex: true})
			rest = after
		default:
			return nil, false
		}
	}
	return path, true
}

// IsSet reports whether r is not the zero KeyRule.
func (r KeyRule) IsSet() bool { return r.header != "" || len(r.path) > 0 }

// NeedsBody reports whether Key reads the message's body.
func (r KeyRule) NeedsBody() bool { return len(r.path) > 0 }

// Key extracts the partition key of a message. It returns false if there is none: the header or path does not exist,
// the value is null, an object, an array, empty or longer than MaxKeyBytes, or the body up to there is not JSON,
// or is nested deeper than MaxJSONDepth.
//
// Equal values give equal keys, however they are written: strings are their text, true and false their names, and
// numbers their shortest decimal form, so that 1, 1.0 and 1e0 are the same key. Of duplicate names in an object the
// first counts.
func (r KeyRule) Key(body []byte, headers map[string]string) ([]byte, bool) {
	var key []byte
	switch {
	case r.header != "":
		key = []byte(headers[r.header])
	case len(r.path) > 0:
		s := jsonScanner{b: body}
		key = s.find(r.path)
	}
	if len(key) == 0 || len(key) > MaxKeyBytes {
		return nil, false
	}
	return key, true
}

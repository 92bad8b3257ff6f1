// Package snsfilter validates SNS filter policies and matches messages against them.
//
// Parse expands every $or, so a policy is a list of alternatives with at most five conditions each. AWS's limit on
// combinations bounds that list, and Match takes one pass over the message for each alternative.
//
// As in SNS, a dot in a key is the same as nesting, and conditions below one array must hold for the same element.
package snsfilter

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"
)

// The values of the subscription attribute FilterPolicyScope.
const (
	ScopeAttributes = "MessageAttributes"
	ScopeBody       = "MessageBody"
)

// AWS's limits for one policy.
const (
	maxBytes          = 256 << 10
	maxKeys           = 5
	maxCombinations   = 150
	maxWildcards      = 3 // in one pattern
	maxWildcardPoints = 100
)

// Policy is a parsed filter policy. It is safe for concurrent use. A nil Policy matches every message.
type Policy struct {
	onBody       bool
	alternatives []alternative
}

// An alternative matches if all of its conditions hold.
type alternative []*condition

// A condition holds if any value at its path passes any of its tests.
type condition struct {
	path     string // each key is followed by a dot
	tests    []test
	ifAbsent bool // the condition also holds if the path has no value
}

// policyError has AWS's text, which does not follow Go's conventions for errors.
type policyError string

func (e policyError) Error() string { return string(e) }

const (
	errTooComplex = policyError("FilterPolicy: Filter policy is too complex")
	errNested     = policyError("Filter policy scope MessageAttributes does not support nested filter policy")
)

func invalid(format string, args ...any) error {
	return policyError("FilterPolicy: " + fmt.Sprintf(format, args...))
}

// Parse validates a policy. An empty scope means ScopeAttributes. An empty policy, or {}, gives a nil Policy.
//
// The text of an error is what follows "Invalid parameter: " in AWS's response to SetSubscriptionAttributes, and
// "Invalid parameter: Attributes Reason: " in its response to Subscribe.
func Parse(policy, scope string) (*Policy, error) {
	switch {
	case scope != "" && scope != ScopeAttributes && scope != ScopeBody:
		return nil, policyError(fmt.Sprintf("FilterPolicyScope: Invalid value [%.100s]. Please use either MessageBody or MessageAttributes", scope))
	case len(policy) > maxBytes:
		return nil, invalid("Filter policy can not be larger than 256 KB")
	case strings.TrimSpace(policy) == "":
		return nil, nil
	}
	var document any
	if !utf8.ValidString(policy) || json.Unmarshal([]byte(policy), &document) != nil {
		return nil, invalid("failed to parse JSON.")
	}
	root, ok := document.(map[string]any)
	if !ok {
		return nil, invalid("Filter is not an object")
	}
	if len(root) == 0 {
		return nil, nil
	}
	p := parser{onBody: scope == ScopeBody}
	all, err := p.object(root, "", 1)
	if err != nil {
		return nil, err
	}
	return &Policy{onBody: p.onBody, alternatives: all.alternatives}, nil
}

type parser struct {
	onBody         bool
	wildcardPoints int
}

// An expansion is a part of a policy. It never has more alternatives than combinations.
type expansion struct {
	alternatives []alternative
	combinations int
}

// object parses keys that must all match.
func (p *parser) object(object map[string]any, path string, depth int) (expansion, error) {
	switch {
	case depth > 1 && !p.onBody:
		return expansion{}, cmp.Or[error](checkMembers(object), errNested)
	case depth > maxCombinations:
		return expansion{}, errTooComplex
	case len(object) == 0:
		return expansion{}, invalid("Empty objects are not allowed")
	}
	all := expansion{alternatives: []alternative{nil}, combinations: 1}
	for _, key := range slices.Sorted(maps.Keys(object)) {
		next, err := p.member(key, object[key], path, depth)
		if err != nil {
			return expansion{}, err
		}
		all.combinations *= next.combinations
		if all.combinations > maxCombinations {
			return expansion{}, errTooComplex
		}
		var product []alternative
		for _, a := range all.alternatives {
			for _, b := range next.alternatives {
				if len(a)+len(b) > maxKeys {
					return expansion{}, invalid("Filter policy can not have more than %d keys", maxKeys)
				}
				product = append(product, slices.Concat(a, b))
			}
		}
		all.alternatives = product
	}
	return all, nil
}

func (p *parser) member(key string, value any, path string, depth int) (expansion, error) {
	switch value := value.(type) {
	case map[string]any:
		return p.object(value, path+key+".", depth+1)
	case []any:
		if key == "$or" {
			if branches := branchesOf(value); len(branches) > 1 {
				return p.or(branches, path, depth)
			}
		}
		return p.leaf(value, path+key+".", depth)
	}
	return expansion{}, errScalar(key)
}

func errScalar(key string) error { return invalid(`"%.256s" must be an object or an array`, key) }

// checkMembers rejects a member at any depth that is neither an object nor an array. SNS reports that before it rejects
// nesting, because the usual cause is an operator without its list, as in {"a":{"prefix":"x"}}.
func checkMembers(object map[string]any) error {
	for _, key := range slices.Sorted(maps.Keys(object)) {
		switch value := object[key].(type) {
		case []any:
		case map[string]any:
			if err := checkMembers(value); err != nil {
				return err
			}
		default:
			return errScalar(key)
		}
	}
	return nil
}

// branchesOf returns the branches of a $or, or nil if SNS treats "$or" as an ordinary key.
func branchesOf(values []any) []map[string]any {
	var branches []map[string]any
	for _, value := range values {
		branch, ok := value.(map[string]any)
		if !ok {
			return nil
		}
		for key := range branch {
			switch key {
			case "anything-but", "cidr", "equals-ignore-case", "exists", "numeric", "prefix", "suffix", "wildcard":
				return nil
			}
		}
		branches = append(branches, branch)
	}
	return branches
}

func (p *parser) or(branches []map[string]any, path string, depth int) (expansion, error) {
	var all expansion
	for _, branch := range branches {
		next, err := p.object(branch, path, depth)
		if err != nil {
			return expansion{}, err
		}
		all.combinations += next.combinations
		if all.combinations > maxCombinations {
			return expansion{}, errTooComplex
		}
		all.alternatives = append(all.alternatives, next.alternatives...)
	}
	return all, nil
}

// leaf parses the values and operators of one key.
func (p *parser) leaf(values []any, path string, depth int) (expansion, error) {
	if len(values) == 0 {
		return expansion{}, invalid("Empty arrays are not allowed")
	}
	var operators operatorParser
	var tests []test
	for _, value := range values {
		t, err := operators.parse(value)
		if err != nil {
			return expansion{}, err
		}
		tests = append(tests, t)
	}
	p.wildcardPoints += operators.wildcardPoints * operators.wildcardPatterns
	combinations := (len(values) + operators.extraPatterns) * depth
	if p.wildcardPoints > maxWildcardPoints || combinations > maxCombinations {
		return expansion{}, errTooComplex
	}
	c := &condition{path: path, tests: tests, ifAbsent: operators.ifAbsent}
	return expansion{alternatives: []alternative{{c}}, combinations: combinations}, nil
}

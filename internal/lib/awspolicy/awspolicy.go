// Package awspolicy finds the statements of an AWS access policy that deny something.
//
// It does not evaluate or validate policies, so a text that is no policy has no denials. Names match in any case, and a single
// value counts as a list of one, as in IAM.
package awspolicy

import (
	"encoding/json"
	"slices"
	"strings"
)

// Statement is a decoded statement of a policy.
type Statement map[string]any

// Denials returns the statements whose effect is Deny. A text that is not a policy has none.
func Denials(text string) (denials []Statement) {
	var policy struct{ Statement any }
	if json.Unmarshal([]byte(text), &policy) != nil {
		return nil
	}
	for _, s := range listOf(policy.Statement) {
		if effect, _ := member(s, "Effect").(string); strings.EqualFold(effect, "Deny") {
			statement, _ := s.(map[string]any)
			denials = append(denials, statement)
		}
	}
	return denials
}

// OnlyWithoutTLS reports whether the statement applies to no request that uses TLS. All of its conditions must hold, so
// further ones do not matter.
func (s Statement) OnlyWithoutTLS() bool {
	conditions := member(map[string]any(s), "Condition")
	return slices.ContainsFunc([]string{"Bool", "BoolIfExists"}, func(operator string) bool {
		values := listOf(member(member(conditions, operator), "aws:SecureTransport"))
		return len(values) > 0 && !slices.ContainsFunc(values, func(v any) bool { return !isFalse(v) })
	})
}

func isFalse(v any) bool {
	if text, ok := v.(string); ok {
		return strings.EqualFold(text, "false")
	}
	value, ok := v.(bool)
	return ok && !value
}

// member returns an object's member, whatever the case of its name, or nil.
func member(object any, name string) any {
	members, _ := object.(map[string]any)
	if value, ok := members[name]; ok {
		return value
	}
	for key, value := range members {
		if strings.EqualFold(key, name) {
			return value
		}
	}
	return nil
}

// listOf returns a value that may be a list or a single element as a list.
func listOf(v any) []any {
	if list, ok := v.([]any); ok || v == nil {
		return list
	}
	return []any{v}
}

package main

import (
	"fmt"
	"maps"
	"reflect"
	"strings"
)

type object = map[string]any

func ref(name string) object { return object{"Ref": name} }

// section returns the nested object at path.
func section(v object, path ...string) object {
	for _, key := range path {
		v = v[key].(object)
	}
	return v
}

// mergeTemplate changes tpl, which derives from base, so that it equals other when the condition holds. Two conditions
// must not change the same value. A test compares every combination with the construct's output.
func mergeTemplate(tpl, base, other object, condition string) error {
	resources, before, after := section(tpl, "Resources"), section(base, "Resources"), section(other, "Resources")
	for id := range after {
		if before[id] == nil {
			added := maps.Clone(section(after, id))
			added["Condition"] = condition
			resources[id] = added
		}
	}
	for id := range before {
		r, was := section(resources, id), section(before, id)
		if after[id] == nil {
			r["Condition"] = "Not" + condition
			section(tpl, "Conditions")["Not"+condition] = object{"Fn::Not": []any{object{"Condition": condition}}}
			continue
		}
		is := section(after, id)
		// Only properties can be conditional. DependsOn may name resources that do not exist.
		if was["Type"] != is["Type"] || was["DeletionPolicy"] != is["DeletionPolicy"] {
			return fmt.Errorf("%s: another resource if %s", id, condition)
		}
		r["Properties"] = merge(r["Properties"], was["Properties"], is["Properties"], condition)
	}
	for id := range section(tpl, "Outputs") {
		out := section(tpl, "Outputs", id)
		out["Value"] = merge(out["Value"], section(base, "Outputs", id)["Value"], section(other, "Outputs", id)["Value"], condition)
	}
	return nil
}

// merge returns tpl, which derives from base, with conditional values wherever other differs from base.
func merge(tpl, base, other any, condition string) any {
	if reflect.DeepEqual(base, other) {
		return tpl
	}
	switch was := base.(type) {
	case object:
		if is, ok := other.(object); ok && sameForm(was, is) {
			merged := tpl.(object)
			either := maps.Clone(was)
			maps.Copy(either, is)
			for key := range either {
				merged[key] = merge(orNoValue(merged, key), orNoValue(was, key), orNoValue(is, key), condition)
			}
			return merged
		}
	case []any:
		if is, ok := other.([]any); ok && len(is) == len(was) {
			merged := tpl.([]any)
			for i := range was {
				merged[i] = merge(merged[i], was[i], is[i], condition)
			}
			return merged
		}
	}
	return object{"Fn::If": []any{condition, other, tpl}}
}

func orNoValue(v object, key string) any {
	if v[key] == nil {
		return ref("AWS::NoValue")
	}
	return v[key]
}

// sameForm reports whether a and b can be merged key by key. Intrinsic functions cannot, except for two Fn::Join calls
// with the same number of parts.
func sameForm(a, b object) bool {
	for _, v := range []object{a, b} {
		for key := range v {
			if key == "Ref" || strings.HasPrefix(key, "Fn::") && key != "Fn::Join" {
				return false
			}
		}
	}
	joinA, isA := a["Fn::Join"].([]any)
	joinB, isB := b["Fn::Join"].([]any)
	return isA == isB && (!isA || len(joinA[1].([]any)) == len(joinB[1].([]any)))
}

// substitute replaces the strings and numbers in v that are keys of others. An Fn::Split replaces the whole enclosing
// list.
func substitute(v any, replacements map[any]any) any {
	switch v := v.(type) {
	case object:
		for key := range v {
			v[key] = substitute(v[key], replacements)
		}
	case []any:
		for i := range v {
			v[i] = substitute(v[i], replacements)
			if to, ok := v[i].(object); ok && to["Fn::Split"] != nil {
				return to
			}
		}
	default:
		if to, ok := replacements[v]; ok {
			return to
		}
	}
	return v
}

func deepCopy(v any) any {
	switch v := v.(type) {
	case object:
		out := make(object, len(v))
		for key := range v {
			out[key] = deepCopy(v[key])
		}
		return out
	case []any:
		out := make([]any, len(v))
		for i := range v {
			out[i] = deepCopy(v[i])
		}
		return out
	default:
		return v
	}
}

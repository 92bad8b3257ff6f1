package record

import (
	"cmp"
	"reflect"
	"strconv"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// formatTag is the struct tag of a field that is newer than its kind of record. A write needs the tag's level unless the
// field is empty:
//
//	RateLimit RateLimit `json:"rate_limit,omitzero" format:"6"`
//
// The tag works at any depth of a record or an op. The levels of whole kinds are in the table kinds.
const formatTag = "format"

// requirement is the format level that a write needs, and the name of the field or kind that needs it.
type requirement struct {
	level FormatLevel
	name  string
}

// max returns the higher requirement, or r if they are equal.
func (r requirement) max(other requirement) requirement {
	if other.level > r.level {
		return other
	}
	return r
}

// formatRules finds the requirements of writes. The zero value is ready for concurrent use.
type formatRules struct {
	// fields caches a []fieldRule for each struct type, so that a write visits only the fields that can need a level.
	fields sync.Map
}

// fieldRule describes a field that has a formatTag, or that contains such a field.
type fieldRule struct {
	index int
	// own is zero if the field itself has no tag.
	own requirement
}

func (f *formatRules) requirementOf(op meta.Op) requirement {
	put, ok := op.(meta.Put)
	if !ok {
		return f.inspect(reflect.ValueOf(op))
	}
	if put.Record == nil {
		return requirement{} // the driver rejects the op
	}
	kind := put.Record.Kind()
	return requirement{specOf(kind).level, kind.String()}.max(f.inspect(reflect.ValueOf(put.Record)))
}

// inspect returns the highest requirement of the fields that are set in v.
func (f *formatRules) inspect(v reflect.Value) (need requirement) {
	switch v.Kind() {
	case reflect.Struct:
		for _, rule := range f.rulesOf(v.Type()) {
			if field := v.Field(rule.index); !isEmpty(field) {
				need = need.max(rule.own).max(f.inspect(field))
			}
		}
	case reflect.Pointer:
		need = f.inspect(v.Elem())
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			need = need.max(f.inspect(v.Index(i)))
		}
	case reflect.Map:
		for entries := v.MapRange(); entries.Next(); {
			need = need.max(f.inspect(entries.Value()))
		}
	default:
	}
	return need
}

func isEmpty(v reflect.Value) bool {
	if v.Kind() == reflect.Slice || v.Kind() == reflect.Map {
		return v.Len() == 0
	}
	return v.IsZero()
}

func (f *formatRules) rulesOf(t reflect.Type) []fieldRule {
	if cached, ok := f.fields.Load(t); ok {
		return cached.([]fieldRule)
	}
	var rules []fieldRule
	for i := range t.NumField() {
		field := t.Field(i)
		if own := declaredBy(field); own.level != 0 || containsFormatTag(field.Type, map[reflect.Type]bool{}) {
			rules = append(rules, fieldRule{i, own})
		}
	}
	f.fields.Store(t, rules)
	return rules
}

func declaredBy(field reflect.StructField) requirement {
	tag, ok := field.Tag.Lookup(formatTag)
	if !ok {
		return requirement{}
	}
	level, _ := strconv.Atoi(tag) // TestEveryStoredFieldHasALevel validates the tags
	name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return requirement{FormatLevel(level), cmp.Or(name, field.Name)}
}

// containsFormatTag reports whether a value of type t can hold a tagged field. visited ends the search in recursive types.
func containsFormatTag(t reflect.Type, visited map[reflect.Type]bool) bool {
	if visited[t] {
		return false
	}
	visited[t] = true
	switch t.Kind() {
	case reflect.Struct:
		for field := range t.Fields() {
			if declaredBy(field).level != 0 || containsFormatTag(field.Type, visited) {
				return true
			}
		}
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return containsFormatTag(t.Elem(), visited)
	default:
	}
	return false
}

package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/getkin/kin-openapi/openapi3"
)

func schemaPage(schemas openapi3.Schemas) *document {
	d := &document{"# Schemas"}
	for _, name := range sortedKeys(schemas) {
		schema := schemas[name]
		d.add("## "+name, describe("", schema, false))
		d.add(cmp.Or(table(fields("", schema), "Field", "Type", "Description"), "Type: "+typeOf(schema)))
		d.addExamples(schema.Value)
	}
	return d
}

// fields returns a row for each field, including those of nested objects that have no schema of their own.
func fields(prefix string, schema *openapi3.SchemaRef) (rows [][]string) {
	if schema == nil || schema.Ref != "" {
		return nil
	}
	s := schema.Value
	for _, name := range sortedKeys(s.Properties) {
		field, fullName := s.Properties[name], strings.TrimPrefix(prefix+"."+name, ".")
		rows = append(rows, []string{code(fullName), typeOf(field), describe("", field, slices.Contains(s.Required, name))})
		rows = append(rows, fields(fullName, field)...)
	}
	return slices.Concat(rows, fields(prefix+"[]", s.Items), fields(prefix+".*", s.AdditionalProperties.Schema))
}

func typeOf(schema *openapi3.SchemaRef) string {
	if schema == nil {
		return "any"
	}
	if schema.Ref != "" {
		name := path.Base(schema.Ref)
		return fmt.Sprintf("[%s](schemas.md#%s)", name, strings.ToLower(name))
	}
	s := schema.Value
	var types []string
	for _, name := range s.Type.Slice() {
		switch {
		case name == "array":
			name = "array of " + typeOf(s.Items)
		case name == "object" && s.AdditionalProperties.Schema != nil:
			name = "map of " + typeOf(s.AdditionalProperties.Schema)
		case name == "string":
			name = cmp.Or(s.Format, s.ContentEncoding, name)
		}
		types = append(types, name)
	}
	for _, alternative := range s.OneOf {
		types = append(types, typeOf(alternative))
	}
	return cmp.Or(strings.Join(types, " or "), "any")
}

// describe returns a description, by default the schema's, followed by the constraints. Those of a named schema are in its section.
func describe(description string, schema *openapi3.SchemaRef, required bool) string {
	var sentences []string
	if required {
		sentences = append(sentences, "**Required.**")
	}
	s := schema.Value
	sentences = append(sentences, prose(cmp.Or(description, s.Description)))
	for _, constraint := range []struct {
		name    string
		value   any
		present bool
	}{
		{"Values", s.Enum, s.Enum != nil},
		{"Known values", s.Extensions["x-extensible-enum"], s.Extensions["x-extensible-enum"] != nil},
		{"Pattern", s.Pattern, s.Pattern != ""},
		{"Minimum", s.Min, s.Min != nil},
		{"Maximum", s.Max, s.Max != nil},
		{"Minimum length", s.MinLength, s.MinLength != 0},
		{"Maximum length", s.MaxLength, s.MaxLength != nil},
		{"Minimum items", s.MinItems, s.MinItems != 0},
		{"Maximum items", s.MaxItems, s.MaxItems != nil},
		{"Maximum entries", s.MaxProps, s.MaxProps != nil},
		{"Default", s.Default, s.Default != nil},
	} {
		if constraint.present && schema.Ref == "" {
			sentences = append(sentences, constraint.name+": "+literal(constraint.value)+".")
		}
	}
	return strings.TrimSpace(strings.Join(sentences, " "))
}

func literal(value any) string {
	switch v := value.(type) {
	case []any:
		var items []string
		for _, item := range v {
			items = append(items, literal(item))
		}
		return strings.Join(items, ", ")
	case string:
		return code(cmp.Or(v, `""`))
	case *float64:
		if *v > 1<<53 { // JSON's shortest form would end in zeros
			return code(fmt.Sprintf("%.0f", *v))
		}
	}
	return code(toJSON(value))
}

func (d *document) addExamples(s *openapi3.Schema) {
	for _, example := range s.Examples {
		d.add(codeBlock("json", toJSON(example)))
	}
}

func toJSON(value any) string {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	_ = encoder.Encode(value) // the value was decoded from JSON
	return strings.TrimSpace(text.String())
}

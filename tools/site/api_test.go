package main

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/spillway-mq/spillway/docs"
)

func TestAPIPagesCoverTheDocument(t *testing.T) {
	s, err := apiPages(docs.OpenAPI)
	if err != nil {
		t.Fatal(err)
	}
	api, err := openapi3.NewLoader().LoadFromData(docs.OpenAPI)
	if err != nil {
		t.Fatal(err)
	}
	for route, item := range api.Paths.Map() {
		for method, operation := range item.Operations() {
			wantIn(t, s, "api/"+operation.Tags[0]+".md", "\n"+method+" "+route+"\n", code(operation.OperationID))
		}
	}
	for name, schema := range api.Components.Schemas {
		_, section, _ := strings.Cut(s.files["api/schemas.md"], "\n## "+name+"\n")
		section, _, _ = strings.Cut(section, "\n## ")
		for field := range schema.Value.Properties {
			if !strings.Contains(section, "\n| `"+field+"` |") {
				t.Errorf("%s lacks the field %s", name, field)
			}
		}
	}
	for _, name := range api.Components.Schemas["ErrorCode"].Value.Enum {
		wantIn(t, s, "api/errors.md", fmt.Sprintf("| %#q |", name))
	}
	wantIn(t, s, "api/errors.md", "| `throttled` | 429, retryable |")
	wantIn(t, s, "api/index.md", "`Authorization: Bearer …`")
	wantIn(t, s, "api/read.md", "Example: `kind:new`.")
	wantIn(t, s, "api/topics.md",
		"| `topic` | path | [Name](schemas.md#name) | **Required.**",
		"Minimum: `1`. Maximum: `1000`. Default: `100`.",
		"Request body: [TopicConfig](schemas.md#topicconfig) as `application/json`\n\n```json\n",
		"| 201 | [TopicStatus](schemas.md#topicstatus)",
		"| `ETag` |")
	wantIn(t, s, "api/schemas.md", "| `offsets` | map of [Offset](schemas.md#offset) |", "| `retryable` | boolean | **Required.**", "Maximum: `1152921504606846976`")
}

func TestOperationWithAnUnknownTagFailsTheBuild(t *testing.T) {
	_, err := apiPages(bytes.Replace(docs.OpenAPI, []byte("tags: [topics]"), []byte("tags: [other]"), 1))
	if err == nil || !strings.Contains(err.Error(), "GET /v1/topics needs") {
		t.Errorf("got %v, want an error that names the operation", err)
	}
}

func TestFieldsOfInlineObjectsAreListed(t *testing.T) {
	inner := openapi3.NewObjectSchema().WithProperty("id", openapi3.NewStringSchema())
	outer := openapi3.NewObjectSchema().
		WithProperty("one", inner).
		WithProperty("list", openapi3.NewArraySchema().WithItems(inner)).
		WithProperty("map", openapi3.NewObjectSchema().WithAdditionalProperties(inner))
	page := schemaPage(openapi3.Schemas{"Outer": outer.NewRef()}).String()
	for _, field := range []string{"one.id", "list[].id", "map.*.id"} {
		if !strings.Contains(page, "| `"+field+"` | string |") {
			t.Errorf("the field %s is missing:\n%s", field, page)
		}
	}
}

package rest_test

import (
	"encoding/json"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// What these tests demand of the spec is what generators of clients need; tests/external/clients runs some of them.

// TestSpecNamesAreUnique: generators make one type of each component, whatever its kind.
func TestSpecNamesAreUnique(t *testing.T) {
	c := spec(t).Components
	kinds := map[string]string{}
	add := func(kind, name string) {
		if other, ok := kinds[name]; ok {
			t.Errorf("%s is a %s and a %s", name, other, kind)
		}
		kinds[name] = kind
	}
	for name := range c.Schemas {
		add("schema", name)
	}
	for name := range c.Parameters {
		add("parameter", name)
	}
	for name := range c.Responses {
		add("response", name)
	}
}

// schemaWalk calls visit with each schema below s once.
func schemaWalk(s *openapi3.SchemaRef, seen map[*openapi3.Schema]bool, visit func(*openapi3.Schema)) {
	if s == nil || s.Value == nil || seen[s.Value] {
		return
	}
	seen[s.Value] = true
	visit(s.Value)
	for _, p := range s.Value.Properties {
		schemaWalk(p, seen, visit)
	}
	for _, p := range slices.Concat(s.Value.OneOf, s.Value.AnyOf, s.Value.AllOf) {
		schemaWalk(p, seen, visit)
	}
	schemaWalk(s.Value.Items, seen, visit)
	schemaWalk(s.Value.AdditionalProperties.Schema, seen, visit)
}

// TestSpecSchemas: requests are closed, so that a typo is found, and responses are open, so that a client made today accepts
// the fields of tomorrow. Each enum has a type, a number that can exceed 32 bits says so, and a choice is one between types.
func TestSpecSchemas(t *testing.T) {
	requests, answers := map[*openapi3.Schema]bool{}, map[*openapi3.Schema]bool{}
	for path, item := range spec(t).Paths.Map() {
		for method, op := range item.Operations() {
			what := method + " " + path
			if op.RequestBody != nil {
				for _, media := range op.RequestBody.Value.Content {
					schemaWalk(media.Schema, requests, func(s *openapi3.Schema) {
						checkSchema(t, what, s)
						if s.Default != nil {
							t.Errorf("%s: clients send the default %v, even in a patch, or demand the field", what, s.Default)
						}
						if has := s.AdditionalProperties.Has; len(s.Properties) > 0 && (has == nil || *has) {
							t.Errorf("%s: the request takes any field in %v", what, s.Required)
						}
					})
				}
			}
			for _, answer := range op.Responses.Map() {
				for _, media := range answer.Value.Content {
					schemaWalk(media.Schema, answers, func(s *openapi3.Schema) {
						checkSchema(t, what, s)
						if s.AdditionalProperties.Has != nil {
							t.Errorf("%s: the response cannot grow in %v", what, s.Required)
						}
					})
				}
			}
			for _, p := range slices.Concat(item.Parameters, op.Parameters) {
				checkSchema(t, what+" "+p.Value.Name, p.Value.Schema.Value)
			}
		}
	}
}

func checkSchema(t *testing.T, what string, s *openapi3.Schema) {
	t.Helper()
	if len(s.Enum) > 0 && s.Type == nil {
		t.Errorf("%s: the enum %v has no type", what, s.Enum)
	}
	if s.Type.Includes("integer") && (s.Max == nil || *s.Max > math.MaxInt32) && len(s.Enum) == 0 && s.Format != "int64" {
		t.Errorf("%s: an integer that may need more than 32 bits is no int64: %s", what, s.Description)
	}
	for _, branch := range slices.Concat(s.OneOf, s.AnyOf) {
		if branch.Value.Type == nil {
			t.Errorf("%s: a choice without a type", what)
		}
	}
}

// TestSpecExamples: every JSON body has an example that is valid, and the server accepts those of requests.
func TestSpecExamples(t *testing.T) {
	valid := func(what string, content openapi3.Content) []any {
		media := content[wire.MediaTypeJSON]
		if media == nil {
			return nil
		}
		s := media.Schema.Value
		if len(s.OneOf) > 0 {
			s = s.OneOf[0].Value
		}
		if len(s.Examples) == 0 {
			t.Errorf("%s has no example", what)
		}
		for _, v := range s.Examples {
			if err := s.VisitJSON(v, openapi3.EnableJSONSchema2020(), openapi3.EnableFormatValidation()); err != nil {
				t.Errorf("%s: %v", what, err)
			}
		}
		return s.Examples
	}
	for path, item := range must(t, closedDocument).Paths.Map() {
		for method, op := range item.Operations() {
			what := method + " " + path
			for _, answer := range op.Responses.Map() {
				valid(what+" answer", answer.Value.Content)
			}
			if op.RequestBody == nil {
				continue
			}
			for _, v := range valid(what+" request", op.RequestBody.Value.Content) {
				body, err := json.Marshal(v)
				if err != nil {
					t.Fatal(err)
				}
				a := newPopulatedAPI(t)
				a.prepareExample(t, op.OperationID)
				if got := a.do(t, method, a.fill(path), a.fill(string(body))); got.StatusCode >= 300 {
					t.Errorf("%s: %s", what, got.body)
				}
			}
		}
	}
}

// TestRequiredBodies: a call whose body the spec requires was never accepted without one, and any other is.
func TestRequiredBodies(t *testing.T) {
	for path, item := range spec(t).Paths.Map() {
		for method, op := range item.Operations() {
			if op.RequestBody == nil {
				continue
			}
			a := newPopulatedAPI(t)
			got := a.do(t, method, a.fill(path), "")
			if refused := got.StatusCode == 400; refused != op.RequestBody.Value.Required {
				t.Errorf("%s %s: required: %t, without a body: %d %s", method, path, op.RequestBody.Value.Required, got.StatusCode, got.body)
			}
		}
	}
}

// prepareExample creates the state that the spec's example for an operation presumes.
func (a *api) prepareExample(t *testing.T, operation string) {
	t.Helper()
	switch operation {
	case "createTopic":
		a.ok(t, nil, "DELETE", orders, "")
	case "createSubscription":
		a.ok(t, nil, "DELETE", billing, "")
	case "fenceTopic":
		a.ok(t, nil, "PUT", orders+"/fence", `{"token":"writer-1"}`)
	case "truncateTopic", "seek":
		a.SetTime(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC))
	}
}

package rest_test

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/spillway-mq/spillway/docs"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// The spec's operations and their query parameters must match the route table.
func TestSpecHasEveryRouteAndNoOther(t *testing.T) {
	var have, want []string
	for _, r := range httpapi.Routes() {
		query := slices.DeleteFunc(slices.Sorted(slices.Values(r.Query)), func(name string) bool { return name == "*" })
		have = append(have, r.Operation+" "+r.Method+" "+r.Pattern+" "+strings.Join(query, " "))
	}
	for path, item := range spec(t).Paths.Map() {
		for method, op := range item.Operations() {
			var query []string
			for _, p := range slices.Concat(item.Parameters, op.Parameters) {
				if p.Value.In == "query" {
					query = append(query, p.Value.Name)
				}
			}
			slices.Sort(query)
			want = append(want, op.OperationID+" "+method+" "+path+" "+strings.Join(query, " "))
		}
	}
	slices.Sort(have)
	slices.Sort(want)
	if !slices.Equal(have, want) {
		t.Errorf("the server has\n%s\nthe spec has\n%s", strings.Join(have, "\n"), strings.Join(want, "\n"))
	}
	if len(slices.Compact(have)) != len(want) {
		t.Error("a route is declared twice")
	}
}

// The spec's error codes and their comments must match the table in pkg/queue.
func TestSpecListsEveryCode(t *testing.T) {
	var have, want []string
	for _, row := range queue.Codes() {
		have = append(have, string(row.Code))
		retryable := map[bool]string{true: ", retryable"}[row.Retryable]
		line := fmt.Sprintf("- %s # %d%s: %s\n", row.Code, row.Status, retryable, row.Doc)
		if !strings.Contains(string(docs.OpenAPI), line) {
			t.Errorf("the spec lacks the line %s", line)
		}
	}
	for _, v := range spec(t).Components.Schemas["ErrorCode"].Value.Enum {
		want = append(want, v.(string))
	}
	if !slices.Equal(have, want) {
		t.Errorf("the table has\n%v\nthe spec has\n%v", have, want)
	}
}

// The limits in the spec must match the constants in pkg/queue.
func TestSpecLimitsMatchTheCode(t *testing.T) {
	schemas := spec(t).Components.Schemas
	property := func(schema, name string) (lo, hi float64) {
		t.Helper()
		p := schemas[schema].Value.Properties[name]
		if p == nil || p.Value.Min == nil || p.Value.Max == nil {
			t.Fatalf("%s.%s has no bounds", schema, name)
		}
		return *p.Value.Min, *p.Value.Max
	}
	for _, c := range []struct {
		schema, field string
		lo, hi        float64
	}{
		{"TopicConfig", "default_delay", 0, queue.MaxMaxDelay.Seconds()},
		{"TopicConfig", "max_delay", 0.001, queue.MaxMaxDelay.Seconds()},
		{"TopicConfig", "default_ttl", 0, queue.MaxTTL.Seconds()},
		{"TopicConfig", "max_message_bytes", 1, queue.MaxInlineMessageBytes},
		{"TopicPatch", "max_message_bytes", 1, queue.MaxInlineMessageBytes},
		{"Scaling", "min_segments", 1, queue.MaxSegments},
		{"Scaling", "max_segments", 0, queue.MaxSegments},
		{"SplitRequest", "into", 2, queue.MaxSplit},
		{"SubscriptionConfig", "visibility_timeout", queue.MinVisibilityTimeout.Seconds(), queue.MaxVisibilityTimeout.Seconds()},
		{"SubscriptionConfig", "max_deliveries", 0, queue.MaxDeliveries},
		{"SubscriptionConfig", "max_in_flight", 1, queue.MaxMaxInFlight},
		{"ClaimRequest", "max_messages", 1, queue.MaxClaimMessages},
		{"ClaimRequest", "max_bytes", 1, queue.MaxClaimBytes},
		{"ClaimRequest", "wait", 0, queue.MaxWait.Seconds()},
		{"ReleaseRequest", "delay", 0, queue.MaxReleaseDelay.Seconds()},
		{"ExtendRequest", "visibility_timeout", queue.MinVisibilityTimeout.Seconds(), queue.MaxVisibilityTimeout.Seconds()},
		{"DelayedPatch", "delay", 0, queue.MaxMaxDelay.Seconds()},
		{"Producer", "sequence", 1, float64(queue.MaxOffset)},
	} {
		if lo, hi := property(c.schema, c.field); lo != c.lo || hi != c.hi {
			t.Errorf("%s.%s: the spec allows %v to %v, the code %v to %v", c.schema, c.field, lo, hi, c.lo, c.hi)
		}
	}
	if items := schemas["ProduceRequest"].Value.Properties["messages"].Value.MaxItems; *items != queue.MaxBatchRecords {
		t.Errorf("messages: got %d, want MaxBatchRecords", *items)
	}
	if items := schemas["Receipts"].Value.MaxItems; *items != queue.MaxReceipts {
		t.Errorf("receipts: got %d, want MaxReceipts", *items)
	}
	if items := schemas["ClaimRequest"].Value.Properties["ack"].Value.MaxItems; *items != queue.MaxClaimReceipts {
		t.Errorf("receipts of a claim: got %d, want MaxClaimReceipts", *items)
	}
	if items := schemas["MergeRequest"].Value.Properties["segments"].Value.MaxItems; *items != queue.MaxSplit {
		t.Errorf("segments to merge: got %d, want MaxSplit", *items)
	}
	if items := schemas["SplitRequest"].Value.Properties["at"].Value.MaxItems; *items != queue.MaxSplit-1 {
		t.Errorf("slots to split at: got %d, want MaxSplit-1", *items)
	}
	if items := schemas["PendingRequest"].Value.Properties["ids"].Value.MaxItems; *items != wire.MaxPendingIDs {
		t.Errorf("IDs of pending messages: got %d, want MaxPendingIDs", *items)
	}
	if items := schemas["RedriveSelection"].Value.Properties["ids"].Value.MaxItems; *items != wire.MaxRedriveIDs {
		t.Errorf("IDs of a redrive: got %d, want MaxRedriveIDs", *items)
	}
	if n := schemas["Name"].Value.MaxLength; *n != queue.MaxNameBytes {
		t.Errorf("names: got %d, want MaxNameBytes", *n)
	}
	if n := schemas["Headers"].Value.MaxProps; *n != queue.MaxHeaders {
		t.Errorf("headers: got %d, want MaxHeaders", *n)
	}
	for name, want := range map[string]float64{"Limit": queue.MaxPageSize, "Budget": wire.MaxSearchBudget, "BodyBytes": wire.MaxBodyBytes} {
		if got := *spec(t).Components.Parameters[name].Value.Schema.Value.Max; got != want {
			t.Errorf("parameter %s: got the maximum %v, want %v", name, got, want)
		}
	}
}

// These tests verify what client generators need from the spec. tests/external/clients runs some generators.

// Generators create one type for each component, whatever its kind.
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

// Request schemas are closed, so that typos are caught. Response schemas are open, so that today's clients accept
// future fields. Each enum has a type, each integer that can exceed 32 bits says so, and each alternative has a type.
func TestSpecSchemasSuitGenerators(t *testing.T) {
	requests, responses := map[*openapi3.Schema]bool{}, map[*openapi3.Schema]bool{}
	for path, item := range spec(t).Paths.Map() {
		for method, op := range item.Operations() {
			what := method + " " + path
			if op.RequestBody != nil {
				for _, media := range op.RequestBody.Value.Content {
					schemaWalk(media.Schema, requests, func(s *openapi3.Schema) {
						checkSchema(t, what, s)
						if s.Default != nil {
							t.Errorf("%s: generated clients would send the default %v even in a patch, or require the field", what, s.Default)
						}
						if has := s.AdditionalProperties.Has; len(s.Properties) > 0 && (has == nil || *has) {
							t.Errorf("%s: the request schema that requires %v allows unknown fields", what, s.Required)
						}
					})
				}
			}
			for _, response := range op.Responses.Map() {
				for _, media := range response.Value.Content {
					schemaWalk(media.Schema, responses, func(s *openapi3.Schema) {
						checkSchema(t, what, s)
						if s.AdditionalProperties.Has != nil {
							t.Errorf("%s: the response schema that requires %v restricts additional fields", what, s.Required)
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
		t.Errorf("%s: an integer that may need more than 32 bits lacks the format int64: %s", what, s.Description)
	}
	for _, branch := range slices.Concat(s.OneOf, s.AnyOf) {
		if branch.Value.Type == nil {
			t.Errorf("%s: an alternative has no type", what)
		}
	}
}

// Every JSON body has a valid example, and the server accepts the examples of requests.
func TestSpecExamplesAreAccepted_Slow(t *testing.T) {
	valid := func(what string, content openapi3.Content) []any {
		media := content[wire.MediaTypeJSON]
		if media == nil {
			return nil
		}
		s := schemaWithExamples(media)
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
			for _, response := range op.Responses.Map() {
				valid(what+" response", response.Value.Content)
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
					t.Errorf("%s: the example is rejected: %s", what, got.body)
				}
			}
		}
	}
}

// A request without a body is rejected exactly if the spec requires one.
func TestRequiredBodiesMatchTheSpec(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		for path, item := range spec(t).Paths.Map() {
			for method, op := range item.Operations() {
				if op.RequestBody == nil {
					continue
				}
				a := newPopulatedAPI(t)
				got := a.do(t, method, a.fill(path), "")
				if rejected := got.StatusCode == 400; rejected != op.RequestBody.Value.Required {
					t.Errorf("%s %s: required: %t, without a body: %d %s", method, path, op.RequestBody.Value.Required, got.StatusCode, got.body)
				}
			}
		}
	})
}

// schemaWithExamples returns the schema of a body, or its first alternative.
func schemaWithExamples(media *openapi3.MediaType) *openapi3.Schema {
	if s := media.Schema.Value; len(s.OneOf) > 0 {
		return s.OneOf[0].Value
	}
	return media.Schema.Value
}

// prepareExample creates the state that the spec's example for an operation presumes.
func (a *api) prepareExample(t *testing.T, operation string) {
	t.Helper()
	switch operation {
	case "createTopic":
		a.ok(t, nil, "DELETE", orders, "")
	case "createJobQueue", "openJobQueue":
		a.ok(t, nil, "DELETE", orders, "")
		a.ok(t, nil, "DELETE", orders+".dead", "")
		if operation == "openJobQueue" {
			a.ok(t, nil, "PUT", orders+"/job-queue", `{"subscription":{"max_in_flight_per_key":2}}`)
		}
	case "createSubscription":
		a.ok(t, nil, "DELETE", billing, "")
	case "setTrigger":
		a.CreateTopic("archive", topics.Config{})
		a.ok(t, nil, "DELETE", billing, "")
		a.Subscribe("orders", "billing", topics.SubscriptionConfig{Ordering: record.OrderingKey})
	case "fenceTopic":
		a.ok(t, nil, "PUT", orders+"/fence", `{"token":"writer-1"}`)
	case "truncateTopic", "seek":
		a.SetTime(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC))
	}
}

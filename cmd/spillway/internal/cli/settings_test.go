package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/docs"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/settingsample"
)

// settingKind describes how to configure topics, or subscriptions.
type settingKind struct {
	schema    string // the prefix of its schemas in openapi.yaml
	samples   settingsample.Samples
	base      settingsample.Samples // what a resource is created with, unless the test is about a fixed setting
	command   string                // a format for the verb and the name
	file      string                // a format for the name and the settings
	path      string
	wireTypes []any
	stored    func(t *testing.T, sys *system.System, name string) fieldValues
}

// TestEverySetting sets each setting of topics and subscriptions by flag, by configuration file and by API request, and
// checks the response and the stored record. It fails if openapi.yaml, a wire type or a record has a setting without a sample.
func TestEverySetting(t *testing.T) {
	spec, err := openapi3.NewLoader().LoadFromData(docs.OpenAPI)
	if err != nil {
		t.Fatal(err)
	}
	kinds := []settingKind{
		{
			schema:    "Topic",
			samples:   settingsample.Topic(),
			command:   "topic %s %s",
			file:      "topics: {%s: {%s}}",
			path:      "/v1/topics/",
			wireTypes: []any{wire.TopicConfig{}, wire.TopicPatch{}},
			stored:    storedTopicSettings,
		},
		{
			schema:  "Subscription",
			samples: settingsample.Subscription(),
			// Without ordering, an update cannot add a limit per key.
			base:      settingsample.Subscription().Named("ordering"),
			command:   "subscription %s t %s",
			file:      "topics: {t: {subscriptions: {%s: {%s}}}}",
			path:      "/v1/topics/t/subscriptions/",
			wireTypes: []any{wire.SubscriptionConfig{}},
			stored:    storedSubscriptionSettings,
		},
	}
	for _, kind := range kinds {
		t.Run(kind.schema+"/specification", func(t *testing.T) { checkSpecifiedSettings(t, kind, spec.Components.Schemas) })
		t.Run(kind.schema+"/flag", func(t *testing.T) { checkSettings(t, kind, (*settingsServer).setByFlags) })
		t.Run(kind.schema+"/file", func(t *testing.T) { checkSettings(t, kind, (*settingsServer).setByFile) })
		t.Run(kind.schema+"/API", func(t *testing.T) { checkSettings(t, kind, (*settingsServer).setByRequest) })
	}
}

// checkSpecifiedSettings verifies that the schemas and the wire types have exactly the settings of the samples.
func checkSpecifiedSettings(t *testing.T, kind settingKind, schemas openapi3.Schemas) {
	t.Helper()
	all := flattenJSON(decodeSettings(t, kind.samples.Request()))
	updatable := flattenJSON(decodeSettings(t, kind.samples.Where(func(s settingsample.Sample) bool { return !s.Fixed }).Request()))
	compare := func(name string, declared, tested fieldValues) {
		delete(declared, "if_modified_at") // a precondition, not a setting
		for path := range declared {
			if tested[path] == nil {
				t.Errorf("%s has the setting %s, but tests/support/settingsample lacks it", name, path)
			}
		}
		for path := range tested {
			if declared[path] == nil {
				t.Errorf("%s lacks the setting %s", name, path)
			}
		}
	}
	if topic := all["completion_topic"]; topic != nil { // a patch cannot change it, but may repeat it to end a suspension
		updatable["completion_topic"] = topic
	}
	for suffix, tested := range map[string]fieldValues{"Config": all, "Settings": all, "Patch": updatable} {
		name := kind.schema + suffix
		compare(name+" in openapi.yaml", flattenJSON(schemaFields(schemas[name].Value)), tested)
	}
	for _, config := range kind.wireTypes {
		typ := reflect.TypeOf(config)
		compare(typ.String(), flattenJSON(wireFields(typ)), all)
	}
}

// settingMethod creates or updates the named resource, and returns the JSON of its status.
type settingMethod func(s *settingsServer, verb, name string, samples settingsample.Samples) string

// checkSettings sets each sample in a creation and in an update. All other settings must keep their defaults.
func checkSettings(t *testing.T, kind settingKind, method settingMethod) {
	t.Helper()
	server := startSettingsServer(t, kind)
	set := func(verb, name string, samples settingsample.Samples) (api, stored fieldValues) {
		config, _ := decodeSettings(t, method(server, verb, name, samples))["config"].(map[string]any)
		return flattenJSON(config), kind.stored(t, server.sys, name)
	}
	var defaultAPI, defaultStored fieldValues
	for i, sample := range kind.samples {
		needed := cmp.Or(sample.Needs, sample.Name)
		samples := kind.samples.Where(func(s settingsample.Sample) bool { return s.Name == needed || s.Needs == needed })
		wantAPI, wantStored := flattenJSON(decodeSettings(t, samples.Request())), fieldValues{}
		for _, s := range samples {
			wantStored[s.Name] = s.Stored
		}
		check := func(verb, name string, samples settingsample.Samples) {
			api, stored := set(verb, name, samples)
			if got := api.changedFrom(defaultAPI); !reflect.DeepEqual(got, wantAPI) {
				t.Errorf("%s %s: the response changed in %v, want %v", verb, samples.Flags(), got, wantAPI)
			}
			if got := stored.changedFrom(defaultStored); !reflect.DeepEqual(got, wantStored) {
				t.Errorf("%s %s: the record changed in %v, want %v", verb, samples.Flags(), got, wantStored)
			}
		}
		base := kind.base
		if sample.Fixed {
			base = nil
		}
		updated := fmt.Sprint("updated-", i)
		defaultAPI, defaultStored = set("create", updated, base)
		check("create", fmt.Sprint("created-", i), slices.Concat(base, samples))
		if !sample.Fixed {
			check("update", updated, samples)
		}
	}
	for field := range defaultStored {
		if len(kind.samples.Named(field)) == 0 {
			t.Errorf("the stored field %s needs an API field, a flag, and a sample in tests/support/settingsample", field)
		}
	}
}

// settingsServer serves the API over memory stores.
type settingsServer struct {
	t    *testing.T
	kind settingKind
	sys  *system.System
	api  http.Handler
	url  string
}

func startSettingsServer(t *testing.T, kind settingKind) *settingsServer {
	t.Helper()
	records := memmeta.New(t)
	sys := system.New(system.Deps{Meta: records, Blob: memblob.New(t, time.Now, memblob.Options{}), IDs: seed.IDs(t)})
	api := rest.New(sys, rest.Deps{})
	server := httptest.NewServer(api)
	t.Cleanup(server.Close)
	s := &settingsServer{t: t, kind: kind, sys: sys, api: api, url: server.URL}
	s.request(http.MethodPut, "/v1/topics/t", "{}")
	s.request(http.MethodPut, "/v1/topics/dead", "{}")
	return s
}

func (s *settingsServer) setByFlags(verb, name string, samples settingsample.Samples) string {
	command := fmt.Sprintf(s.kind.command, verb, name) + " " + samples.Flags()
	var stdout, stderr bytes.Buffer
	code := Main(Program{
		Args:   append(strings.Fields(command), "--output", "json", "--endpoint", s.url),
		Stdout: &stdout, Stderr: &stderr, LookupEnv: func(string) (string, bool) { return "", false },
	})
	if code != 0 {
		s.t.Fatalf("%s: exit code %d, want 0: %s", command, code, &stderr)
	}
	return stdout.String()
}

// setByFile runs "serve --config" until it has applied the file's declarations.
func (s *settingsServer) setByFile(_, name string, samples settingsample.Samples) string {
	text := fmt.Sprintf(s.kind.file, name, samples.YAML())
	file := filepath.Join(s.t.TempDir(), "spillway.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		s.t.Fatal(err)
	}
	applied := false
	var output bytes.Buffer
	Main(Program{
		Args:   []string{"serve", "--config", file},
		Stdout: &output, Stderr: &output, LookupEnv: func(string) (string, bool) { return "", false },
		ReadRecords: func(context.Context, servercmd.ServerOptions, func(dryrun.Records) error) error {
			return errors.New("no data")
		},
		Start: func(_ context.Context, o servercmd.ServerOptions) (*server.Server, error) {
			if err := o.Prepare(s.api); err != nil {
				return nil, err
			}
			applied = true
			return nil, errors.New("the test's server is already running")
		},
	})
	if !applied {
		s.t.Fatalf("%s was not applied: %s", text, &output)
	}
	return s.request(http.MethodGet, s.kind.path+name, "")
}

func (s *settingsServer) setByRequest(verb, name string, samples settingsample.Samples) string {
	if verb == "create" {
		return s.request(http.MethodPut, s.kind.path+name, samples.Request())
	}
	return s.request(http.MethodPatch, s.kind.path+name, samples.Request())
}

func (s *settingsServer) request(method, path, body string) string {
	request := httptest.NewRequestWithContext(s.t.Context(), method, s.url+path, strings.NewReader(body))
	request.Header.Set("Content-Type", "application/json")
	response := httptest.NewRecorder()
	s.api.ServeHTTP(response, request)
	if response.Code != http.StatusOK && response.Code != http.StatusCreated {
		s.t.Fatalf("%s %s %s: status %d: %s", method, path, body, response.Code, response.Body)
	}
	return response.Body.String()
}

func storedTopicSettings(t *testing.T, sys *system.System, name string) fieldValues {
	t.Helper()
	m, err := sys.Catalog.Reload(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	stored := flatten(m.Topic.Config)
	delete(stored, "sns") // only the SNS API sets it
	return stored
}

func storedSubscriptionSettings(t *testing.T, sys *system.System, name string) fieldValues {
	t.Helper()
	sub, err := sys.Topics.Subscription(t.Context(), "t", name)
	if err != nil {
		t.Fatal(err)
	}
	stored := flatten(sub.SubscriptionConfig)
	stored["start"] = sub.Start
	delete(stored, "chains_from") // the server derives it from the rate limit per key
	for _, sqsOnly := range []string{"sqs", "keep_first_delivery", "no_isolation"} {
		delete(stored, sqsOnly)
	}
	return stored
}

// fieldValues maps the path of a field, such as "retention.age", to its value. A nil pointer is nil.
type fieldValues map[string]any

func (f fieldValues) changedFrom(defaults fieldValues) fieldValues {
	changed := maps.Clone(f)
	maps.DeleteFunc(changed, func(path string, value any) bool { return reflect.DeepEqual(value, defaults[path]) })
	for path := range defaults {
		if _, present := f[path]; !present {
			changed[path] = nil
		}
	}
	return changed
}

// flatten returns all fields of a config struct by their stored names. It follows pointers and descends into groups of settings.
func flatten(config any) fieldValues {
	singleSettings := []reflect.Type{
		reflect.TypeFor[queue.Filter](), reflect.TypeFor[record.RateLimit](), reflect.TypeFor[record.SQSQueue](), reflect.TypeFor[record.SNSTopic](),
	}
	out := make(fieldValues)
	for field, value := range reflect.ValueOf(config).Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		typ := field.Type
		if typ.Kind() == reflect.Pointer {
			typ, value = typ.Elem(), value.Elem()
		}
		switch {
		case field.Anonymous:
			maps.Copy(out, flatten(value.Interface()))
		case typ.Kind() == reflect.Struct && !slices.Contains(singleSettings, typ):
			if !value.IsValid() {
				value = reflect.Zero(typ)
			}
			for path, v := range flatten(value.Interface()) {
				out[name+"."+path] = v
			}
		case value.IsValid():
			out[name] = value.Interface()
		default:
			out[name] = nil
		}
	}
	return out
}

// flattenJSON is flatten for a decoded JSON object.
func flattenJSON(config map[string]any) fieldValues {
	singleSettings := []string{"attributes", "filter", "start"}
	out := make(fieldValues)
	for name, value := range config {
		group, _ := value.(map[string]any)
		if len(group) == 0 || slices.Contains(singleSettings, name) {
			out[name] = value
			continue
		}
		for path, v := range flattenJSON(group) {
			out[name+"."+path] = v
		}
	}
	return out
}

// schemaFields returns the names of a schema's properties as a tree.
func schemaFields(schema *openapi3.Schema) map[string]any {
	fields := map[string]any{}
	for name, property := range schema.Properties {
		fields[name] = schemaFields(property.Value)
	}
	return fields
}

// wireFields returns the JSON names of a type's fields as a tree.
func wireFields(typ reflect.Type) map[string]any {
	if typ.Kind() == reflect.Pointer {
		typ = typ.Elem()
	}
	fields := map[string]any{}
	if typ.Kind() != reflect.Struct {
		return fields
	}
	for field := range typ.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		if name != "" {
			fields[name] = wireFields(field.Type)
		}
	}
	return fields
}

func decodeSettings(t *testing.T, text string) (object map[string]any) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &object); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return object
}

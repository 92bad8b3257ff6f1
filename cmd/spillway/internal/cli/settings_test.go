package cli

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// A setting exists in three forms: a flag, a field of the API and a field of the stored record. The tests in this file
// set every setting by its flag and compare the API response and the record with the expected values. They also fail
// if a field of either struct is not set by any case, so a new setting cannot be left out of one of the conversions.

// settingCase is a set of flags, with the fields that they must change in the API response and in the stored record.
// All other fields must keep their defaults.
type settingCase struct {
	flags       string
	api, stored fieldValues
	createOnly  bool
}

func TestEveryTopicSettingReachesTheStoreAndTheAPI(t *testing.T) {
	cases := []settingCase{
		{flags: "--delays allowed", api: fieldValues{"Delays": "allowed"}, stored: fieldValues{"Delays": "allowed"}},
		{
			flags:  "--default-delay 2s --max-delay 3s --default-ttl 4s --dedup-window 5s",
			api:    fieldValues{"Delays": nil, "DefaultDelay": 2.0, "MaxDelay": 3.0, "DefaultTTL": 4.0, "DedupWindow": 5.0},
			stored: fieldValues{"DefaultDelay": 2 * time.Second, "MaxDelay": 3 * time.Second, "DefaultTTL": 4 * time.Second, "DedupWindow": 5 * time.Second},
		},
		{
			flags:  "--max-message-bytes 100 --partition-key $.id --attribute team=shop",
			api:    fieldValues{"MaxMessageBytes": int64(100), "PartitionKey": "$.id", "Attributes": map[string]string{"team": "shop"}},
			stored: fieldValues{"MaxMessageBytes": int64(100), "PartitionKey": "$.id", "Attributes": map[string]string{"team": "shop"}},
		},
		{
			flags: "--min-segments 2 --max-segments 3 --target-messages 4 --target-bytes 5",
			api: fieldValues{
				"Scaling.MinSegments": 2, "Scaling.MaxSegments": 3,
				"Scaling.TargetMessagesPerSecond": int64(4), "Scaling.TargetBytesPerSecond": int64(5),
			},
			stored: fieldValues{"MinSegments": 2, "MaxSegments": 3, "TargetMessages": int64(4), "TargetBytes": int64(5)},
		},
		{
			flags:  "--retention-age 2h --retention-bytes 1GB --retention-consumed 1h",
			api:    fieldValues{"Retention.Age": 7200.0, "Retention.Bytes": int64(1e9), "Retention.Consumed": 3600.0},
			stored: fieldValues{"Retention.Age": 2 * time.Hour, "Retention.Bytes": int64(1e9), "Retention.Consumed": time.Hour},
		},
		{flags: "--files parquet", api: fieldValues{"Files": "parquet"}, stored: fieldValues{"Files": "parquet"}},
		{
			flags:  "--compaction latest_per_key --tombstone-grace 1m --compact-unread",
			api:    fieldValues{"Compaction": "latest_per_key", "TombstoneGrace": 60.0, "CompactUnread": true},
			stored: fieldValues{"Compaction": "latest_per_key", "TombstoneGrace": time.Minute, "CompactUnread": true},
		},
	}
	sys, run := startSettingsServer(t)
	checkSettings(t, cases, func(verb, name, flags string) (api, stored fieldValues) {
		var response wire.Topic
		run("topic "+verb+" "+name+" "+flags, &response)
		m, err := sys.Topics.Reload(t.Context(), name)
		if err != nil {
			t.Fatal(err)
		}
		return flatten(response.Config), flatten(m.Topic.Config)
	})

	patchFields := flatten(wire.TopicPatch{})
	delete(patchFields, "IfModifiedAt") // a precondition, not a setting
	got, want := slices.Sorted(maps.Keys(patchFields)), slices.Sorted(maps.Keys(flatten(wire.TopicConfig{})))
	if !slices.Equal(got, want) {
		t.Errorf("wire.TopicPatch has the settings %v, want those of wire.TopicConfig: %v", got, want)
	}
}

func TestEverySubscriptionSettingReachesTheStoreAndTheAPI(t *testing.T) {
	filter, err := queue.ParseFilter([]string{"kind=new"})
	if err != nil {
		t.Fatal(err)
	}
	cases := []settingCase{
		{
			flags:  "--visibility-timeout 1m --max-in-flight 7 --backoff 1s,2s",
			api:    fieldValues{"VisibilityTimeout": 60.0, "MaxInFlight": 7, "Backoff": []float64{1, 2}},
			stored: fieldValues{"VisibilityTimeout": time.Minute, "MaxInFlight": 7, "Backoff": []time.Duration{time.Second, 2 * time.Second}},
		},
		{
			flags:  "--max-deliveries 3 --dead-letter-topic dead",
			api:    fieldValues{"MaxDeliveries": 3, "DeadLetterTopic": "dead"},
			stored: fieldValues{"MaxDeliveries": 3, "DeadLetterTopic": "dead"},
		},
		{flags: "--filter kind=new --fair", api: fieldValues{"Filter": filter, "Fair": true}, stored: fieldValues{"Filter": filter, "Fair": true}},
		{flags: "--max-in-flight-per-key 2", api: fieldValues{"MaxInFlightPerKey": 2}, stored: fieldValues{"MaxInFlightPerKey": 2}},
		{
			flags: "--ordering none --start latest", createOnly: true,
			api:    fieldValues{"Ordering": "none", "Start": wire.Position{Word: wire.Latest}},
			stored: fieldValues{"Ordering": record.OrderingNone, "Start": "latest"},
		},
	}
	sys, run := startSettingsServer(t)
	run("topic create t", new(wire.Topic))
	run("topic create dead", new(wire.Topic))
	checkSettings(t, cases, func(verb, name, flags string) (api, stored fieldValues) {
		if verb == "create" {
			flags = "--ordering key " + flags // without it, an update cannot add a limit per key
		}
		var response wire.Subscription
		run("subscription "+verb+" t "+name+" "+flags, &response)
		sub, err := sys.Topics.Subscription(t.Context(), "t", name)
		if err != nil {
			t.Fatal(err)
		}
		stored = flatten(sub.SubscriptionConfig)
		stored["Start"] = sub.Start
		for _, sqsOnly := range []string{"SQS", "KeepFirstDelivery", "NoIsolation"} {
			delete(stored, sqsOnly)
		}
		return flatten(response.Config), stored
	})
}

// checkSettings runs each case as a creation and as an update. command runs the verb on the named resource, and returns
// the config from the response and from the store.
func checkSettings(t *testing.T, cases []settingCase, command func(verb, name, flags string) (api, stored fieldValues)) {
	t.Helper()
	defaultAPI, defaultStored := command("create", "defaults", "")
	for i, c := range cases {
		check := func(verb, name string) {
			api, stored := command(verb, name, c.flags)
			if got := api.changedFrom(defaultAPI); !reflect.DeepEqual(got, c.api) {
				t.Errorf("%s %s: the response changed in %v, want %v", verb, c.flags, got, c.api)
			}
			if got := stored.changedFrom(defaultStored); !reflect.DeepEqual(got, c.stored) {
				t.Errorf("%s %s: the record changed in %v, want %v", verb, c.flags, got, c.stored)
			}
		}
		suffix := string(rune('a' + i))
		check("create", "created-"+suffix)
		if !c.createOnly {
			command("create", "updated-"+suffix, "")
			check("update", "updated-"+suffix)
		}
	}
	for field := range defaultAPI {
		if !slices.ContainsFunc(cases, func(c settingCase) bool { return c.api[field] != nil }) {
			t.Errorf("no case sets the API field %s: add a flag for it, convert it in both directions and add it here", field)
		}
	}
	for field := range defaultStored {
		if !slices.ContainsFunc(cases, func(c settingCase) bool { return c.stored[field] != nil }) {
			t.Errorf("no case sets the stored field %s: add an API field and a flag for it, and add it here", field)
		}
	}
}

// fieldValues maps the path of a field, such as "Retention.Age", to its value. A nil pointer is nil.
type fieldValues map[string]any

func (f fieldValues) changedFrom(defaults fieldValues) fieldValues {
	changed := maps.Clone(f)
	maps.DeleteFunc(changed, func(path string, value any) bool { return reflect.DeepEqual(value, defaults[path]) })
	return changed
}

// flatten returns all fields of a config struct. It follows pointers and descends into groups of settings.
func flatten(config any) fieldValues {
	singleSettings := []reflect.Type{reflect.TypeFor[queue.Filter](), reflect.TypeFor[wire.Position](), reflect.TypeFor[record.SQSQueue]()}
	out := make(fieldValues)
	for field, value := range reflect.ValueOf(config).Fields() {
		typ := field.Type
		if typ.Kind() == reflect.Pointer {
			typ, value = typ.Elem(), value.Elem()
		}
		switch {
		case typ.Kind() == reflect.Struct && !slices.Contains(singleSettings, typ):
			if !value.IsValid() {
				value = reflect.Zero(typ)
			}
			for path, v := range flatten(value.Interface()) {
				out[field.Name+"."+path] = v
			}
		case value.IsValid():
			out[field.Name] = value.Interface()
		default:
			out[field.Name] = nil
		}
	}
	return out
}

// startSettingsServer serves the API over memory stores. run executes a command line and decodes its JSON output.
func startSettingsServer(t *testing.T) (sys *system.System, run func(command string, output any)) {
	t.Helper()
	sys = system.New(system.Deps{Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{}), IDs: seed.IDs(t)})
	server := httptest.NewServer(rest.New(sys, rest.Deps{}))
	t.Cleanup(server.Close)
	return sys, func(command string, output any) {
		t.Helper()
		var stdout, stderr bytes.Buffer
		code := Main(Program{
			Args:   append(strings.Fields(command), "--output", "json", "--endpoint", server.URL),
			Stdout: &stdout, Stderr: &stderr, LookupEnv: func(string) (string, bool) { return "", false },
		})
		if code != 0 {
			t.Fatalf("%s: exit code %d, want 0: %s", command, code, &stderr)
		}
		if err := json.Unmarshal(stdout.Bytes(), output); err != nil {
			t.Fatalf("%s: %v", command, err)
		}
	}
}

package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// TestUpdateChangesOnlyGivenSettings updates one setting at a time, and verifies that no other setting changes.
func TestUpdateChangesOnlyGivenSettings(t *testing.T) {
	spillway, _ := program(t)
	spillway(nil, "topic", "create", "failed")
	for _, c := range []struct {
		create, update string
		changes        map[string]string // maps each field to the flag that changes it
	}{
		{
			"topic create t --min-segments 2 --max-segments 8 --target-messages 77 --target-bytes 1MiB --default-delay 5 --max-delay 1h " +
				"--default-ttl 1d --max-message-bytes 64KiB --partition-key $.a --attribute a=1 --attribute b=2", "topic update t",
			map[string]string{
				"scaling.min_segments": "--min-segments=3", "scaling.max_segments": "--max-segments=0", "scaling.target_messages_per_second": "--target-messages=78",
				"scaling.target_bytes_per_second": "--target-bytes=2MiB", "default_delay": "--default-delay=6", "max_delay": "--max-delay=2h", "default_ttl": "--default-ttl=0",
				"max_message_bytes": "--max-message-bytes=65KiB", "partition_key": "--partition-key=", "attributes.a": "--attribute=a=3", "attributes.b": "--remove-attribute=b",
			},
		},
		{"topic create d --max-delay 1h --default-ttl 1d", "topic update d", map[string]string{"delays": "--delays=ignored"}},
		{
			"subscription create t s --visibility-timeout 40 --max-deliveries 4 --dead-letter-topic failed --max-in-flight 50 --backoff 1,2 --ordering key",
			"subscription update t s",
			map[string]string{
				"visibility_timeout": "--visibility-timeout=41", "max_deliveries": "--max-deliveries=5", "max_in_flight": "--max-in-flight=51", "backoff": "--backoff=",
			},
		},
	} {
		before := settingsOf(t, spillway(nil, strings.Fields(c.create+" -o json")...))
		for field, flag := range c.changes {
			after := settingsOf(t, spillway(nil, append(strings.Fields(c.update+" -o json"), flag)...))
			var changed []string
			for name := range maps.Keys(before) {
				if !reflect.DeepEqual(before[name], after[name]) {
					changed = append(changed, name)
				}
			}
			for name := range after {
				if _, old := before[name]; !old {
					changed = append(changed, name)
				}
			}
			if !slices.Equal(changed, []string{field}) {
				t.Errorf("%s %s changed %q, want only %q", c.update, flag, changed, field)
			}
			before = after
		}
	}
}

// settingsOf returns the config in a command's JSON output, with nested fields keyed by their path.
func settingsOf(t *testing.T, output []byte) map[string]any {
	t.Helper()
	var v struct{ Config map[string]any }
	if err := json.Unmarshal(output, &v); err != nil || len(v.Config) == 0 {
		t.Fatalf("no config in the output (error %v): %s", err, output)
	}
	flat := make(map[string]any)
	for name, value := range v.Config {
		fields, ok := value.(map[string]any)
		if !ok {
			flat[name] = value
			continue
		}
		for field, value := range fields {
			flat[fmt.Sprintf("%s.%s", name, field)] = value
		}
	}
	return flat
}

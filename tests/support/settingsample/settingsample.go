// Package settingsample has sample values for every setting of topics and subscriptions. The tests of the API, the flags, the
// configuration file and the stacks' declarations share them, and fail if a setting has none.
//
// Each form of a value is written out, and none is computed from another, so that the tests also check the conversions.
// The samples refer to the topics "dead" and, only in Other, "other".
package settingsample

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Sample is a value of a setting that is not its default, in each of its forms.
type Sample struct {
	// Name is the setting's stored name. Path is its name in the API, if that differs.
	Name, Path string
	// Flags set the value on the command line, and JSON is the value in the API.
	Flags, JSON string
	Stored      any
	// Other is another valid value in JSON. Only the rows of the tables in package topics need one.
	Other string
	// Needs names a setting whose sample must be set together with this one.
	Needs string
	// Fixed marks a setting that can be set only at creation.
	Fixed bool
}

// Samples are the samples of several settings.
type Samples []Sample

// Topic returns the samples of a topic's settings.
func Topic() Samples {
	return Samples{
		{Name: "retention.age", Flags: "--retention-age 1d", JSON: "86400", Stored: 24 * time.Hour, Other: "0"},
		{Name: "retention.bytes", Flags: "--retention-bytes 1GB", JSON: "1000000000", Stored: int64(1e9), Other: "0"},
		{Name: "retention.consumed", Flags: "--retention-consumed 1h", JSON: "3600", Stored: time.Hour, Other: "0"},
		{Name: "max_backlog_bytes", Flags: "--max-backlog-bytes 3GB", JSON: "3000000000", Stored: int64(3e9), Other: "0"},
		{Name: "max_message_bytes", Flags: "--max-message-bytes 2MiB", JSON: "2097152", Stored: int64(2 << 20), Other: "1048576"},
		{Name: "partition_key", Flags: "--partition-key $.id", JSON: `"$.id"`, Stored: "$.id", Other: `""`},
		{Name: "delays", Flags: "--delays ignored", JSON: `"ignored"`, Stored: "ignored", Other: `"allowed"`},
		{Name: "default_delay", Flags: "--default-delay 1500ms", JSON: "1.5", Stored: 1500 * time.Millisecond, Other: "0"},
		{Name: "max_delay", Flags: "--max-delay 2h", JSON: "7200", Stored: 2 * time.Hour, Other: "900"},
		{Name: "default_ttl", Flags: "--default-ttl 2d", JSON: "172800", Stored: 48 * time.Hour, Other: "0"},
		{Name: "dedup_window", Flags: "--dedup-window 1m", JSON: "60", Stored: time.Minute, Other: "0"},
		{Name: "compaction", Flags: "--compaction latest_per_key", JSON: `"latest_per_key"`, Stored: "latest_per_key", Other: `"none"`},
		{Name: "tombstone_grace", Flags: "--tombstone-grace 3h", JSON: "10800", Stored: 3 * time.Hour, Other: "86400", Needs: "compaction"},
		{Name: "compact_unread", Flags: "--compact-unread", JSON: "true", Stored: true, Other: "false", Needs: "compaction"},
		{Name: "files", Flags: "--files parquet", JSON: `"parquet"`, Stored: "parquet", Other: `"none"`},
		{Name: "min_segments", Path: "scaling.min_segments", Flags: "--min-segments 2", JSON: "2", Stored: 2, Other: "1"},
		{Name: "max_segments", Path: "scaling.max_segments", Flags: "--max-segments 8", JSON: "8", Stored: 8, Other: "0"},
		{Name: "target_messages", Path: "scaling.target_messages_per_second", Flags: "--target-messages 500", JSON: "500", Stored: int64(500), Other: "0"},
		{Name: "target_bytes", Path: "scaling.target_bytes_per_second", Flags: "--target-bytes 1MB", JSON: "1000000", Stored: int64(1e6), Other: "0"},
		{Name: "attributes", Flags: "--attribute team=red", JSON: `{"team":"red"}`, Stored: map[string]string{"team": "red"}},
	}
}

// Subscription returns the samples of a subscription's settings.
func Subscription() Samples {
	filter, _ := queue.ParseFilter([]string{"kind=new"}) // the term is valid
	return Samples{
		{Name: "visibility_timeout", Flags: "--visibility-timeout 2m", JSON: "120", Stored: 2 * time.Minute, Other: "30"},
		{Name: "max_deliveries", Flags: "--max-deliveries 9", JSON: "9", Stored: 9, Other: "3", Needs: "dead_letter_topic"},
		{Name: "dead_letter_topic", Flags: "--dead-letter-topic dead", JSON: `"dead"`, Stored: "dead", Other: `"other"`, Needs: "max_deliveries"},
		{Name: "backoff", Flags: "--backoff 500ms,1m", JSON: "[0.5,60]", Stored: []time.Duration{500 * time.Millisecond, time.Minute}, Other: "[]"},
		{Name: "backoff_jitter", Flags: "--backoff-jitter 0.5", JSON: "0.5", Stored: 0.5, Other: "0.25"},
		{Name: "result_topic", Flags: "--result-topic dead", JSON: `"dead"`, Stored: "dead", Other: `"other"`},
		{Name: "result_lookup", Flags: "--result-lookup 1h", JSON: "3600", Stored: time.Hour, Other: "60", Needs: "result_topic"},
		{Name: "max_in_flight", Flags: "--max-in-flight 5", JSON: "5", Stored: 5, Other: "20000"},
		{Name: "max_in_flight_per_key", Flags: "--max-in-flight-per-key 2", JSON: "2", Stored: 2, Other: "0"},
		{
			Name: "rate_limit", Flags: "--rate-limit 100/min --rate-burst 7", JSON: `{"deliveries":100,"period":60,"burst":7}`,
			Stored: record.RateLimit{Deliveries: 100, Period: time.Minute, Burst: 7}, Other: "{}",
		},
		{
			Name: "rate_limit_per_key", Flags: "--rate-limit-per-key 5/10s --rate-burst-per-key 3", JSON: `{"deliveries":5,"period":10,"burst":3}`,
			Stored: record.RateLimit{Deliveries: 5, Period: 10 * time.Second, Burst: 3}, Other: "{}",
		},
		{Name: "fair", Flags: "--fair", JSON: "true", Stored: true, Other: "false"},
		{Name: "filter", Flags: "--filter kind=new", JSON: `{"headers":{"kind":["new"]}}`, Stored: filter, Other: "{}"},
		{Name: "max_latency", Flags: "--max-latency 1d", JSON: "86400", Stored: 24 * time.Hour, Other: "900"},
		{Name: "ordering", Flags: "--ordering key", JSON: `"key"`, Stored: record.OrderingKey, Fixed: true},
		{Name: "start", Flags: "--start latest", JSON: `"latest"`, Stored: "latest", Fixed: true},
		{Name: "completion_topic", Flags: "--completion-topic dead", JSON: `"dead"`, Stored: "dead", Fixed: true},
	}
}

// Where returns the samples for which keep is true.
func (all Samples) Where(keep func(Sample) bool) Samples {
	return slices.DeleteFunc(slices.Clone(all), func(s Sample) bool { return !keep(s) })
}

// Named returns the sample of a setting, or none.
func (all Samples) Named(name string) Samples {
	return all.Where(func(s Sample) bool { return s.Name == name })
}

// Flags returns the samples as part of a command line.
func (all Samples) Flags() string {
	flags := make([]string, len(all))
	for i, s := range all {
		flags[i] = s.Flags
	}
	return strings.Join(flags, " ")
}

// YAML returns the samples as the entries of a mapping in the configuration file, such as "backoff: [1s,2s], fair: true".
func (all Samples) YAML() string {
	var entries []string
	for _, flag := range strings.Split(all.Flags(), "--")[1:] {
		name, value, _ := strings.Cut(strings.TrimSpace(flag), " ")
		if strings.Contains(value, ",") {
			value = "[" + value + "]"
		}
		entries = append(entries, name+": "+cmp.Or(value, "true"))
	}
	return strings.Join(entries, ", ")
}

// Request returns the samples as the JSON body of a request.
func (all Samples) Request() string {
	var fields []string
	groups := map[string]Samples{}
	for _, s := range all {
		name, rest, isGroup := strings.Cut(cmp.Or(s.Path, s.Name), ".")
		if isGroup {
			groups[name] = append(groups[name], Sample{Name: rest, JSON: s.JSON})
		} else {
			fields = append(fields, `"`+name+`":`+s.JSON)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		fields = append(fields, `"`+name+`":`+groups[name].Request())
	}
	return "{" + strings.Join(fields, ",") + "}"
}

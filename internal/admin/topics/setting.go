package topics

import (
	"cmp"
	"encoding/json"
	"hash/crc32"
	"reflect"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Setting is a row of TopicSettings or SubscriptionSettings. Patches, responses, flags, help, the configuration file, the
// comparison with an existing topic or subscription, and the audit log are derived from these tables. See "Adding a setting" in docs/internals/architecture.md.
type Setting struct {
	// Name is the stored name. With dashes, it is the name of the flag and the key of the configuration file.
	Name string
	// Field is a pair of a stored field and its API field. Its type determines the syntax of the flag.
	Field SettingField
	// Optional means that responses omit the zero value.
	Optional bool
	// Advisory marks a field of record.AdvisorySettings.
	Advisory bool
	// AlwaysCompared marks a setting that an application's correctness depends on. A creation that omits it matches an
	// existing subscription only if that has the default.
	AlwaysCompared bool
	// FollowsCode marks a limit, rate or retry setting, which the creation of an existing job queue changes. Its change must neither drop
	// a job nor reorder those of a key.
	FollowsCode bool
	// ZeroEquals is the JSON value that zero stands for, if that is the same in every deployment.
	ZeroEquals string
	// ZeroMeans is the audit log's word for a zero value that has a special meaning.
	ZeroMeans string
	// Reset is the value of the flag when the configuration file no longer declares the setting. That is the default,
	// except that a reset never drops messages.
	Reset string
	// Group is the section of the help that lists the flag, and Usage the flag's description.
	Group, Usage string
}

// Fingerprint identifies the stored value.
func (s Setting) Fingerprint() record.SettingValue {
	value, burst := s.ComparedValue(), 0
	if f, ok := s.Field.(Field[record.RateLimit, wire.RateLimit]); ok {
		value, burst = rateLimit(&record.RateLimit{Deliveries: f.stored.Deliveries, Period: f.stored.Period}, nil).StoredJSON(), f.stored.Burst
	}
	return record.SettingValue{Setting: crc32.ChecksumIEEE([]byte(s.Name)), Value: crc32.ChecksumIEEE([]byte(value)), Burst: uint32(burst)}
}

// Accepts reports whether v satisfies the request in s. A rate limit without a burst accepts any.
func (s Setting) Accepts(v record.SettingValue) bool {
	want := s.Fingerprint()
	requested, _ := s.Field.Value()
	if limit, ok := requested.(wire.RateLimit); ok && limit.Burst == 0 {
		want.Burst = v.Burst
	}
	return want == v
}

// SettingsOf returns the table of the kind "topic" or "subscription", with fields that belong to no config, or else nil.
func SettingsOf(kind string) []Setting {
	switch kind {
	case "topic":
		return TopicSettings(new(Config), new(wire.TopicPatch))
	case "subscription":
		return SubscriptionSettings(new(SubscriptionConfig), new(wire.SubscriptionConfig))
	}
	return nil
}

// The values of Setting.Group.
const (
	GroupRetention  = "Retention and limits"
	GroupMessages   = "Keys, delays and duplicates"
	GroupCompaction = "Compaction and files"
	GroupScaling    = "Scaling"
	GroupRetries    = "Retries and dead letters"
	GroupResults    = "Results and completion"
	GroupSelection  = "Selection"
	GroupLimits     = "Concurrency and rate limits"
	GroupMonitoring = "Monitoring"
)

// SettingField is a Field of any type.
type SettingField interface {
	// Value returns the value of the API field, or its zero value and false if it is nil.
	Value() (value any, isSet bool)
	// StoredJSON returns the stored field as the API has it, and SetJSON sets the API field from such a text.
	StoredJSON() string
	SetJSON(text string) error
	// apply copies the API field to the stored one, unless it is nil.
	apply()
	// export copies the stored field to the API field.
	export()
	// isZero reports whether the stored field is zero.
	isZero() bool
	// matches reports whether the same field of an existing config satisfies the request in this one.
	matches(existing SettingField) bool
}

// Field connects a stored field of type S with an API field of type *A.
type Field[S, A any] struct {
	stored  *S
	API     **A
	fromAPI func(A) S
	toAPI   func(S) A
	// satisfies, unless nil, replaces equality in matches. want is the normalized form of requested.
	satisfies func(have, want S, requested A) bool
}

// Value implements SettingField.
func (f Field[S, A]) Value() (value any, isSet bool) { return *cmp.Or(*f.API, new(A)), *f.API != nil }

// StoredJSON implements SettingField.
func (f Field[S, A]) StoredJSON() string {
	text, _ := json.Marshal(f.toAPI(*f.stored)) // the API's types always encode
	return string(text)
}

// SetJSON implements SettingField.
func (f Field[S, A]) SetJSON(text string) error { return json.Unmarshal([]byte(text), f.API) }

func (f Field[S, A]) apply() {
	if *f.API != nil {
		*f.stored = f.fromAPI(**f.API)
	}
}

func (f Field[S, A]) export() { *f.API = new(f.toAPI(*f.stored)) }

func (f Field[S, A]) isZero() bool { return reflect.ValueOf(*f.stored).IsZero() }

func (f Field[S, A]) matches(existing SettingField) bool {
	have, ok := existing.(Field[S, A])
	if ok && f.satisfies != nil && *f.API != nil {
		return f.satisfies(*have.stored, *f.stored, **f.API)
	}
	return f.StoredJSON() == existing.StoredJSON()
}

// plain is a field that is stored as the API has it.
func plain[T any](stored *T, api **T) Field[T, T] {
	same := func(v T) T { return v }
	return Field[T, T]{stored: stored, API: api, fromAPI: same, toAPI: same}
}

// seconds is a duration, which the API has in seconds. A tiny value does not become 0 before validation, where 0 may select
// a default.
func seconds(stored *time.Duration, api **float64) Field[time.Duration, float64] {
	fromAPI := func(s float64) time.Duration {
		if s == 0 {
			return 0
		}
		return cmp.Or(amount.FromSeconds(s), time.Nanosecond)
	}
	return Field[time.Duration, float64]{stored: stored, API: api, fromAPI: fromAPI, toAPI: time.Duration.Seconds}
}

// secondsList is a list of durations.
func secondsList(stored *[]time.Duration, api **[]float64) Field[[]time.Duration, []float64] {
	return Field[[]time.Duration, []float64]{
		stored: stored, API: api, fromAPI: convertEach(amount.FromSeconds), toAPI: convertEach(time.Duration.Seconds),
	}
}

func convertEach[From, To any](convert func(From) To) func([]From) []To {
	return func(list []From) []To {
		out := make([]To, len(list))
		for i, v := range list {
			out[i] = convert(v)
		}
		return out
	}
}

// rateLimit is a rate limit, which a patch replaces as a whole.
func rateLimit(stored *record.RateLimit, api **wire.RateLimit) Field[record.RateLimit, wire.RateLimit] {
	fromAPI := func(l wire.RateLimit) record.RateLimit {
		return record.RateLimit{Deliveries: l.Deliveries, Period: amount.FromSeconds(l.Period), Burst: l.Burst}
	}
	toAPI := func(l record.RateLimit) wire.RateLimit {
		return wire.RateLimit{Deliveries: l.Deliveries, Period: l.Period.Seconds(), Burst: l.Burst}
	}
	satisfies := func(have, want record.RateLimit, requested wire.RateLimit) bool {
		if requested.Burst == 0 { // the request does not name the burst
			want.Burst = have.Burst
		}
		return have == want
	}
	return Field[record.RateLimit, wire.RateLimit]{stored: stored, API: api, fromAPI: fromAPI, toAPI: toAPI, satisfies: satisfies}
}

// choice is an enumerated setting whose default is stored as the empty string. An empty value in a request is therefore
// replaced by one that fails validation.
func choice[S ~string](stored *S, api **string, defaultValue string) Field[S, string] {
	fromAPI := func(s string) S { return S(cmp.Or(s, `""`)) }
	toAPI := func(s S) string { return cmp.Or(string(s), defaultValue) }
	return Field[S, string]{stored: stored, API: api, fromAPI: fromAPI, toAPI: toAPI}
}

func applySettings(settings []Setting) {
	for _, s := range settings {
		s.Field.apply()
	}
}

func exportSettings(settings []Setting) {
	for _, s := range settings {
		if !s.Optional || !s.Field.isZero() {
			s.Field.export()
		}
	}
}

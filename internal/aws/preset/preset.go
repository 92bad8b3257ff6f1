// Package preset defines the defaults of the standard and the lean deployment on AWS, and the settings of a new stack.
//
// The CDK construct, the release template, the deploy commands and the cost model all read them from here. The package
// imports nothing from the CDK or the AWS SDK, so that any program can use it.
package preset

import (
	"maps"
	"strconv"
	"time"
)

// The names of the presets.
const (
	Standard = "standard"
	Lean     = "lean"
)

// The values of Settings.Alarms and Settings.Metrics.
const (
	AlarmsAll       = "all"
	AlarmsEssential = "essential"
	MetricsAll      = "all"
	MetricsBulk     = "bulk"
)

// MaxRecoveryDays is DynamoDB's longest point-in-time recovery window.
const MaxRecoveryDays = 35

// FanOutMemoryMiB is the default memory of the fanout function in both presets. It is the limit of many new accounts.
const FanOutMemoryMiB = 3008

// LowestMaxMemoryMiB is the lowest value of the setting maxMemory. Some new accounts allow no more, and the compactor is
// tested at this size.
const LowestMaxMemoryMiB = 512

// Settings holds the settings whose defaults depend on the preset.
type Settings struct {
	// RecoveryDays is the length of the restore window. 0 turns point-in-time restore off.
	RecoveryDays                       int
	Dashboard, AccessLog, FunctionURLs bool
	Alarms, Metrics                    string
	// FunctionMemoryMiB is the memory of the functions produce, consume and sqs.
	FunctionMemoryMiB int
	// PollPause is the longest pause between the short polls of an idle consumer. With 0, consumers always use long polls.
	PollPause time.Duration
	// PollPauseAfter is how long a consumer keeps using long polls after its start and after each message.
	PollPauseAfter time.Duration
}

// Defaults returns the settings of the named preset. Any name but Lean, including the empty one, selects Standard.
func Defaults(name string) Settings {
	if name == Lean {
		return Settings{FunctionURLs: true, Alarms: AlarmsEssential, Metrics: MetricsBulk, FunctionMemoryMiB: 256, PollPause: 5 * time.Second}
	}
	return Settings{
		RecoveryDays: MaxRecoveryDays, Dashboard: true, AccessLog: true, Alarms: AlarmsAll, Metrics: MetricsAll, FunctionMemoryMiB: 512,
		PollPauseAfter: time.Minute,
	}
}

// NewStack returns the settings with which the deploy commands create a stack of the named preset. For Standard they cost
// less than Defaults, which cannot change: an update would then shorten the restore window of an existing stack.
func NewStack(name string) Settings {
	s := Defaults(name)
	if name != Lean {
		s.RecoveryDays, s.Dashboard, s.Metrics = 3, false, MetricsBulk
		s.PollPause, s.PollPauseAfter = 5*time.Second, 0
	}
	return s
}

// NewStackValues returns the settings that a new standard stack records, because they differ from the defaults.
func NewStackValues() map[string]string {
	values, defaults := NewStack(Standard).Values(), Defaults(Standard).Values()
	maps.DeleteFunc(values, func(name, value string) bool { return value == defaults[name] })
	return values
}

// Values returns the settings as the deploy commands take them, keyed by name.
func (s Settings) Values() map[string]string {
	return map[string]string{
		"recoveryDays":   strconv.Itoa(s.RecoveryDays),
		"dashboard":      strconv.FormatBool(s.Dashboard),
		"accessLog":      strconv.FormatBool(s.AccessLog),
		"functionUrls":   strconv.FormatBool(s.FunctionURLs),
		"alarms":         s.Alarms,
		"metrics":        s.Metrics,
		"functionMemory": strconv.Itoa(s.FunctionMemoryMiB),
		"pollPause":      s.PollPause.String(),
		"pollPauseAfter": s.PollPauseAfter.String(),
	}
}

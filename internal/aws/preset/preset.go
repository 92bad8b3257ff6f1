// Package preset defines the defaults of the standard and the lean deployment on AWS.
//
// The CDK construct, the release template, the deploy commands, the functions and the cost model all read them from here. The package
// imports nothing from the CDK or the AWS SDK, so that any program can use it.
package preset

import (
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

// Settings holds the settings that trade features for cost.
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
//
// The standard restore window must never become shorter. Neither the construct nor the template can tell an update from a
// new stack, so every stack that sets no window would lose its older history.
func Defaults(name string) Settings {
	s := Settings{
		RecoveryDays: MaxRecoveryDays, AccessLog: true, Alarms: AlarmsAll, Metrics: MetricsBulk, FunctionMemoryMiB: 512, PollPause: 5 * time.Second,
	}
	if name == Lean {
		s.RecoveryDays = 0
		s.AccessLog = false
		s.Alarms = AlarmsEssential
		s.FunctionURLs = true
		s.FunctionMemoryMiB = 256
	}
	return s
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

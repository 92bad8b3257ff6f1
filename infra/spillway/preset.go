package spillway

import (
	"cmp"
	"strings"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// Preset selects the defaults of the settings that trade features for cost. A field of Props that is set overrides it.
type Preset string

// The presets.
const (
	// PresetStandard has point-in-time recovery, an access log and all alarms.
	PresetStandard Preset = preset.Standard
	// PresetLean has the lowest cost. It gives up point-in-time restore: deleted data cannot be recovered, and deploying
	// it over an existing stack ends that stack's restore window for good. It also has no access log,
	// keeps only AlarmsEssential, and halves the memory of the functions that serve requests. It adds function URLs,
	// which have no charge per request and no rate limit.
	PresetLean Preset = preset.Lean
)

// AlarmSet selects the alarms of a deployment.
type AlarmSet string

// The sets of alarms.
const (
	// AlarmsAll has one alarm for each kind of failure.
	AlarmsAll AlarmSet = preset.AlarmsAll
	// AlarmsEssential has three alarms: the leader fails or does not run, a function reports a problem, and requests
	// fail. The log says what the problem is. With function URLs, the third alarm watches only the native API's URL, so
	// nothing reports a crash or timeout behind API Gateway or the SQS URL. Throttling has no alarm of its own.
	AlarmsEssential AlarmSet = preset.AlarmsEssential
)

// MetricsMode selects how the functions write metrics.
type MetricsMode string

// The modes of metrics.
const (
	// MetricsAll writes a log line with metrics for every request and scheduled run.
	MetricsAll MetricsMode = preset.MetricsAll
	// MetricsBulk writes sums, and only when there is work. Successful requests have no log line of their own, and
	// counts are approximate.
	MetricsBulk MetricsMode = preset.MetricsBulk
)

// NoRecovery is the value of Props.RecoveryDays that turns off point-in-time recovery and keeps no deleted objects.
const NoRecovery = -1

// NoPollPause is the value of Props.PollPause with which consumers always wait in long polls.
const NoPollPause time.Duration = -1

// PollPauseAtOnce is the value of Props.PollPauseAfter with which PollPause applies as soon as a consumer finds no messages.
const PollPauseAtOnce time.Duration = -1

// applyPreset fills in the unset fields with the preset's defaults.
func (p *Props) applyPreset() {
	p.Preset = cmp.Or(p.Preset, PresetStandard)
	defaults := preset.Defaults(string(p.Preset))
	p.RecoveryDays = cmp.Or(p.RecoveryDays, defaults.RecoveryDays, NoRecovery)
	p.Dashboard = cmp.Or(p.Dashboard, new(defaults.Dashboard))
	p.AccessLog = cmp.Or(p.AccessLog, new(defaults.AccessLog))
	p.FunctionURLs = cmp.Or(p.FunctionURLs, new(defaults.FunctionURLs))
	p.Alarms = cmp.Or(p.Alarms, AlarmSet(defaults.Alarms))
	p.Metrics = cmp.Or(p.Metrics, MetricsMode(defaults.Metrics))
	p.PollPause = max(cmp.Or(p.PollPause, defaults.PollPause), 0)
	p.PollPauseAfter = max(cmp.Or(p.PollPauseAfter, defaults.PollPauseAfter), 0)
	for _, f := range []*FunctionProps{&p.Produce, &p.Consume, &p.SQS} {
		f.MemoryMiB = cmp.Or(f.MemoryMiB, defaults.FunctionMemoryMiB)
	}
}

// addTradeOffNotice tells whoever synthesizes the stack what its settings give up. It is not a warning, because
// `cdk deploy --strict` would then reject settings that were chosen on purpose.
func (s *Spillway) addTradeOffNotice() {
	p := s.props
	var lines []string
	add := func(applies bool, line string) {
		if applies {
			lines = append(lines, line)
		}
	}
	add(p.RecoveryDays == NoRecovery && p.Existing == nil,
		"Point-in-time restore: deleted data cannot be recovered. If the stack has a restore window, deploying ends it for good.")
	if p.Preset == PresetLean {
		add(!*p.AccessLog, "The access log.")
		add(p.Alarms == AlarmsEssential, "An alarm for each kind of failure: three alarms remain, and the log says what is wrong.")
		add(*p.FunctionURLs, "Rate limits, for callers of the function URLs. Reserved concurrency can bound their cost.")
	}
	if len(lines) > 0 {
		awscdk.Annotations_Of(s.Construct).AddInfoV2(jsii.String("spillway:tradeOffs"),
			jsii.String("To lower its cost, this deployment of Spillway gives up:\n- "+strings.Join(lines, "\n- ")+"\n"))
	}
}

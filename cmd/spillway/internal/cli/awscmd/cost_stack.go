package awscmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// onDemand is the value of --table-capacity for a table without provisioned capacity.
const onDemand = "on-demand"

// costStackFlags are the flags of "spillway cost" that correspond to settings of "spillway deploy".
type costStackFlags struct {
	fs               *pflag.FlagSet
	preset, capacity string
	// values and the two durations hold the other flags. Only those that were given override the preset.
	values                    preset.Settings
	pollPause, pollPauseAfter units.Duration
	// fanOutMemory has the same default in both presets.
	fanOutMemory int
}

func (f *costStackFlags) register(fs *pflag.FlagSet) {
	f.fs = fs
	standard, lean := preset.Defaults(preset.Standard), preset.Defaults(preset.Lean)
	f.pollPause, f.pollPauseAfter = units.NewDuration(standard.PollPause), units.NewDuration(standard.PollPauseAfter)
	usage := func(text string, leanValue any) string {
		return fmt.Sprintf("%s; %v in the lean preset", text, leanValue)
	}
	fs.StringVar(&f.preset, "preset", preset.Standard, "preset of the stack: standard or lean; a flag that is given overrides it")
	fs.IntVar(&f.values.RecoveryDays, "recovery-days", standard.RecoveryDays,
		usage("days of point-in-time restore, during which deleted objects are billed", lean.RecoveryDays))
	fs.BoolVar(&f.values.FunctionURLs, "function-urls", standard.FunctionURLs,
		usage("clients call function URLs instead of API Gateway", lean.FunctionURLs))
	fs.BoolVar(&f.values.AccessLog, "access-log", standard.AccessLog, usage("API Gateway writes an access log", lean.AccessLog))
	fs.BoolVar(&f.values.Dashboard, "dashboard", standard.Dashboard, "the stack has a dashboard")
	fs.StringVar(&f.values.Alarms, "alarms", standard.Alarms, usage("alarms of the stack: all or essential", lean.Alarms))
	fs.StringVar(&f.values.Metrics, "metrics", standard.Metrics, "how functions write metrics: all or bulk")
	fs.IntVar(&f.values.FunctionMemoryMiB, "function-memory", standard.FunctionMemoryMiB,
		usage("`MiB` of memory of the functions that serve requests", lean.FunctionMemoryMiB))
	fs.IntVar(&f.fanOutMemory, "fan-out-memory", preset.FanOutMemoryMiB, "`MiB` of memory of the function that forwards for busy topics")
	fs.Var(&f.pollPause, "poll-pause", "longest pause between the polls of an idle worker; 0 = long polls")
	fs.Var(&f.pollPauseAfter, "poll-pause-after", "how long a worker keeps using long polls after a message")
	fs.Lookup("poll-pause-after").DefValue = standard.PollPauseAfter.String() // the flag's type shows no default for 0
	fs.StringVar(&f.capacity, "table-capacity", onDemand, "on-demand, or the table's provisioned units as READ/WRITE, as in 200/100")
}

func (f *costStackFlags) validate() error {
	for _, choice := range []struct {
		flag, got string
		allowed   []string
	}{
		{"--preset", f.preset, []string{preset.Standard, preset.Lean}},
		{"--alarms", f.values.Alarms, []string{preset.AlarmsAll, preset.AlarmsEssential}},
		{"--metrics", f.values.Metrics, []string{preset.MetricsAll, preset.MetricsBulk}},
	} {
		if !slices.Contains(choice.allowed, choice.got) {
			return exit.Usagef("%s: must be %s, not %q", choice.flag, strings.Join(choice.allowed, " or "), choice.got)
		}
	}
	if err := cmp.Or(
		app.CheckRange("--function-memory", f.values.FunctionMemoryMiB, 128, 10240),
		app.CheckRange("--fan-out-memory", f.fanOutMemory, 128, 10240),
		app.CheckDuration("--poll-pause", f.pollPause.D, wire.MaxPollPause),
		app.CheckDuration("--poll-pause-after", f.pollPauseAfter.D, wire.MaxPollPauseAfter),
	); err != nil {
		return err
	}
	if read, write := f.capacityUnits(); f.capacity != onDemand && (read < 1 || write < 1) {
		return exit.Usagef("--table-capacity: must be on-demand, or READ/WRITE with at least one unit each, not %q", f.capacity)
	}
	return nil
}

// capacityUnits returns zeros unless --table-capacity is two numbers.
func (f *costStackFlags) capacityUnits() (read, write int) {
	readText, writeText, _ := strings.Cut(f.capacity, "/")
	read, readErr := strconv.Atoi(readText)
	write, writeErr := strconv.Atoi(writeText)
	if readErr != nil || writeErr != nil {
		return 0, 0
	}
	return read, write
}

// settings returns the defaults of the named preset, overridden by the flags that were given.
func (f *costStackFlags) settings(name string) preset.Settings {
	s := preset.Defaults(name)
	f.fs.Visit(func(flag *pflag.Flag) {
		switch flag.Name {
		case "recovery-days":
			s.RecoveryDays = f.values.RecoveryDays
		case "function-urls":
			s.FunctionURLs = f.values.FunctionURLs
		case "access-log":
			s.AccessLog = f.values.AccessLog
		case "dashboard":
			s.Dashboard = f.values.Dashboard
		case "alarms":
			s.Alarms = f.values.Alarms
		case "metrics":
			s.Metrics = f.values.Metrics
		case "poll-pause":
			s.PollPause = f.pollPause.D
		case "poll-pause-after":
			s.PollPauseAfter = f.pollPauseAfter.D
		case "function-memory":
			s.FunctionMemoryMiB = f.values.FunctionMemoryMiB
		}
	})
	return s
}

// apply returns the workload on the stack that the named preset and the flags describe.
func (f *costStackFlags) apply(w cost.Workload, name string) cost.Workload {
	settings := f.settings(name)
	w.Stack, w.RecoveryDays = cost.StackOf(settings), settings.RecoveryDays
	w.Stack.ReadCapacity, w.Stack.WriteCapacity = f.capacityUnits()
	w.Stack.FanOutMemoryMiB = f.fanOutMemory
	return w
}

// leanDeployCommand returns the command that deploys the lean preset with the flags that were given.
func (f *costStackFlags) leanDeployCommand() string {
	values, defaults := f.settings(preset.Lean).Values(), preset.Defaults(preset.Lean).Values()
	if read, write := f.capacityUnits(); read > 0 {
		values["tableCapacity"] = fmt.Sprintf("%d/%d", read, write)
	}
	if f.fanOutMemory != preset.FanOutMemoryMiB {
		values["fanOutMemory"] = strconv.Itoa(f.fanOutMemory)
	}
	words := []string{"spillway deploy --preset", preset.Lean}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if values[name] != defaults[name] {
			words = append(words, "--set", name+"="+values[name])
		}
	}
	return strings.Join(words, " ")
}

package backfillcmd

import (
	"cmp"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/messagecmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/backfill"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// runFlags are the flags that run and retry share.
type runFlags struct {
	set          *pflag.FlagSet
	workers      messagecmd.Workers
	trigger      resourceflag.Trigger
	subscription resourceflag.Subscription
	segments     int
	// result is what --result says, which also requires a command. storesOutput says what happens.
	result, noResult, noWait bool
	app.ProgressFlags
}

// targetFlags each select what runs the jobs, and triggerFlags configure a trigger.
func targetFlags() []string { return []string{"exec", "function", "webhook", "command"} }

func triggerFlags() []string {
	return []string{"secret-file", "secret-env", "batch", "window", "concurrency", "call-timeout", "mode", "job-timeout"}
}

func (f *runFlags) register(c *cobra.Command) {
	fs := c.Flags()
	f.set = fs
	f.workers.Register(fs)
	fs.BoolVar(&f.result, "result", false, "store the standard output of --exec or --command as the job's result, which is the default")
	fs.BoolVar(&f.noResult, "no-result", false, "print the standard output of --exec or --command, instead of storing it")
	fs.IntVar(&f.segments, "segments", 0, "number of segments of the jobs' topic, up to 32 (default: one for every 10,000 jobs, up to 16)")
	fs.BoolVar(&f.noWait, "no-wait", false, "exit when all jobs are sent")
	f.Register(c)

	all := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.trigger.Register(all)
	for _, name := range slices.Concat(targetFlags()[1:], triggerFlags()) {
		fs.AddFlag(all.Lookup(name))
	}
	fs.Lookup("batch").Usage = "maximum number of jobs per call (default 10 for a function, otherwise 1)"
	fs.Lookup("concurrency").Usage = "maximum number of concurrent calls, or of unsettled jobs with --mode async (default 10)"

	all = pflag.NewFlagSet("", pflag.ContinueOnError)
	f.subscription.Register(all)
	f.subscription.RegisterFixed(all)
	all.VisitAll(func(flag *pflag.Flag) {
		if flag.Name != "start" && flag.Name != "filter" { // a backfill runs all its jobs
			fs.AddFlag(flag)
		}
	})
	for name, usage := range map[string]string{
		"max-deliveries":    "attempts after which a job has failed (default 5)",
		"backoff":           "`delays` after the first, second, ... failed attempt; the last one repeats (default 1s,5s,30s,1m)",
		"max-latency":       "how long a job may take from being sent until it is finished before the status reports it (default 366d)",
		"result-lookup":     "how long a job's status can be looked up by its ID, from 1m to 30d (default 7d)",
		"result-topic":      "existing `topic` for the results (default: create NAME.results)",
		"dead-letter-topic": "existing `topic` for the failed jobs (default: create NAME.dead)",
		"completion-topic":  "existing `topic` for the announcement of the end (default: create NAME.done)",
	} {
		fs.Lookup(name).Usage = usage
	}
	app.OnlyWith(c, "exec", "workers", "input")
}

// storesOutput reports whether what a command prints is its job's result. An ended backfill cannot run again, so that is the default.
func (f *runFlags) storesOutput() bool { return !f.noResult && (f.result || !f.set.Changed("result")) }

// plan says how to run a backfill. It comes from validated flags.
type plan struct {
	*runFlags
	options backfill.Options
	// target is nil if no trigger is to be set.
	target *client.TriggerConfig
}

// plan validates the flags, so that a mistake leaves no topic behind.
func (f *runFlags) plan(env *app.Env, name string) (*plan, error) {
	p := &plan{runFlags: f, options: backfill.Options{Segments: f.segments, Warn: env.Warn}}
	targets := slices.DeleteFunc(targetFlags(), func(flag string) bool { return !f.set.Changed(flag) })
	hasTrigger := len(targets) > 0 && !f.workers.HasCommand()
	err := cmp.Or(f.workers.Validate(),
		app.RejectEmpty(f.set, append(targetFlags(), "result-topic", "dead-letter-topic", "completion-topic")...))
	switch misplaced := slices.IndexFunc(triggerFlags(), f.set.Changed); {
	case err != nil:
		return nil, err
	case len(targets) > 1:
		return nil, exit.Usagef("specify at most one of --exec, --function, --webhook and --command")
	case misplaced >= 0 && !hasTrigger:
		return nil, exit.Usagef("--%s needs --function, --webhook or --command", triggerFlags()[misplaced])
	case f.result && !f.workers.HasCommand() && f.trigger.Command == "":
		return nil, exit.Usagef("--result needs --exec or --command; a function, webhook or worker returns its result itself")
	case f.noResult && (f.result || !f.workers.HasCommand() && f.trigger.Command == ""):
		return nil, exit.Usagef("--no-result needs --exec or --command, and cannot be used with --result")
	case f.noWait && f.workers.HasCommand():
		return nil, exit.Usagef("--no-wait cannot be used with --exec, whose commands run only while this program does")
	case f.set.Changed("segments") && (f.segments < 1 || f.segments > backfill.MaxSegments):
		return nil, app.CheckRange("--segments", f.segments, 1, backfill.MaxSegments)
	}
	if hasTrigger {
		config, err := f.trigger.Config(env.FlagEnvironment())
		if err != nil {
			return nil, err
		}
		if config.Command != "" && config.BatchSize > 1 && f.storesOutput() && !f.result {
			return nil, exit.Usagef("the output of a command for a --batch of jobs cannot be their results; add --no-result to do without them")
		}
		config.Result = config.Command != "" && f.storesOutput()
		if _, err := trigger.Normalize(rest.TriggerConfig(&config)); err != nil {
			return nil, f.trigger.FlagError(err)
		}
		p.target = &config
	}
	if p.options.Settings, err = f.subscription.Config(env.FlagEnvironment()); err != nil {
		return nil, err
	}
	return p, backfill.Validate(name, p.options)
}

// flagThatNeedsKeys returns a flag that has no effect on jobs without keys, or "" if there is none.
func (p *plan) flagThatNeedsKeys() string {
	switch s := p.options.Settings; {
	case s.MaxInFlightPerKey != nil && *s.MaxInFlightPerKey > 0:
		return "max-in-flight-per-key"
	case s.RateLimitPerKey != nil && s.RateLimitPerKey.Deliveries > 0:
		return "rate-limit-per-key"
	case s.Ordering != nil && *s.Ordering == wire.OrderingKey:
		return "ordering"
	case s.Fair != nil && *s.Fair:
		return "fair"
	case p.set.Changed("key"):
		return "key"
	}
	return ""
}

// checkKeys refuses a new backfill whose flags need keys if no job has one, because the jobs cannot be corrected later. One
// that exists must still resume.
func (p *plan) checkKeys(env *app.Env, jobs *backfill.Jobs, exists bool) error {
	switch flag := p.flagThatNeedsKeys(); {
	case flag == "" || jobs.HasKeys:
	case exists:
		env.Warn("no job has a key, so --" + flag + " has no effect")
	case flag == "key":
		return exit.Usagef("--key finds a key in none of the jobs, so no backfill was created")
	default:
		return exit.Usagef("--%s needs keys, and no job has one, so no backfill was created; --key says where a job has its key", flag)
	}
	return nil
}

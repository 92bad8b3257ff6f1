package app

import (
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
)

// OnlyWith makes c warn when one of flags is set without the flag other, because it then has no effect.
func OnlyWith(c *cobra.Command, other string, flags ...string) {
	WarnIneffective(c, flags, func(fs *pflag.FlagSet) bool { return !fs.Changed(other) }, "without --"+other)
}

// NotWith makes c warn when one of flags is set together with the flag other, because it then has no effect.
func NotWith(c *cobra.Command, other string, flags ...string) {
	WarnIneffective(c, flags, func(fs *pflag.FlagSet) bool { return fs.Changed(other) }, "with --"+other)
}

// IgnoresFlag makes c warn when a global flag is set that has no effect on it.
func IgnoresFlag(c *cobra.Command, flag, why string) {
	WarnIneffective(c, []string{flag}, func(*pflag.FlagSet) bool { return true }, "here: "+why)
}

// WarnIneffective makes c print a warning for each of flags that is set while ineffective reports true. It is not an
// error, because existing scripts pass such flags.
func WarnIneffective(c *cobra.Command, flags []string, ineffective func(*pflag.FlagSet) bool, when string) {
	before := c.PreRun
	c.PreRun = func(c *cobra.Command, args []string) {
		for _, flag := range flags {
			if c.Flags().Changed(flag) && ineffective(c.Flags()) {
				c.PrintErrf("spillway: --%s has no effect %s\n", flag, when)
			}
		}
		if before != nil {
			before(c, args)
		}
	}
}

// ChangesOnly is the annotation of commands that leave omitted settings unchanged.
const ChangesOnly = "leaves omitted settings unchanged"

// CheckRange returns a usage error if got is outside lo..hi.
func CheckRange[N int | int64](flag string, got, lo, hi N) error {
	if got >= lo && got <= hi {
		return nil
	}
	return exit.Usagef("%s: must be %d to %d, not %d", flag, lo, hi, got)
}

// CheckDuration returns a usage error if got is negative or greater than limit.
func CheckDuration(flag string, got, limit time.Duration) error {
	if got < 0 || got > limit {
		return exit.Usagef("%s: must be 0 to %s, not %s", flag, limit, got)
	}
	return nil
}

// RejectEmpty returns a usage error if one of flags is set to "". An unset shell variable must not widen a selection.
func RejectEmpty(fs *pflag.FlagSet, flags ...string) error {
	for _, name := range flags {
		flag := fs.Lookup(name)
		values := []string{flag.Value.String()}
		if repeated, ok := flag.Value.(pflag.SliceValue); ok {
			values = repeated.GetSlice()
		}
		if flag.Changed && slices.Contains(values, "") {
			return exit.Usagef("--%s is empty", name)
		}
	}
	return nil
}

// AsUpdate marks c as an update command, which requires at least one of its own flags.
// Selectors name the flags that only select what to change.
func AsUpdate(c *cobra.Command, selectors ...string) *cobra.Command {
	c.Annotations = map[string]string{ChangesOnly: ""}
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		notSettings := append([]string{IfModifiedAt, "dry-run", "yes"}, selectors...)
		changed := false
		c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) { changed = changed || f.Changed && !slices.Contains(notSettings, f.Name) })
		if !changed {
			return exit.Usagef("nothing to change: specify at least one flag")
		}
		return nil
	}
	return c
}

// FlagEnvironment returns what the flags of subscriptions and triggers need to resolve their values.
func (env *Env) FlagEnvironment() resourceflag.Environment {
	return resourceflag.Environment{LookupEnv: env.LookupEnv, ParsePosition: env.ParsePosition}
}

// IfModifiedAt is a precondition flag, so it does not count as a change.
const IfModifiedAt = "if-modified-at"

// RejectFlags returns a usage error for the first of the flags that is set.
func RejectFlags(fs *pflag.FlagSet, reason string, names ...string) error {
	for _, name := range names {
		if fs.Changed(name) {
			return exit.Usagef("--%s: %s", name, reason)
		}
	}
	return nil
}

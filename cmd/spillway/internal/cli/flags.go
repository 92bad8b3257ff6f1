package cli

import (
	"regexp"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/resourceflag"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
)

// onlyWith makes c warn when one of flags is set without the flag other, because it then has no effect.
func onlyWith(c *cobra.Command, other string, flags ...string) {
	warnIneffective(c, flags, func(fs *pflag.FlagSet) bool { return !fs.Changed(other) }, "without --"+other)
}

// notWith makes c warn when one of flags is set together with the flag other, because it then has no effect.
func notWith(c *cobra.Command, other string, flags ...string) {
	warnIneffective(c, flags, func(fs *pflag.FlagSet) bool { return fs.Changed(other) }, "with --"+other)
}

// ignoresFlag makes c warn when a global flag is set that has no effect on it.
func ignoresFlag(c *cobra.Command, flag, why string) {
	warnIneffective(c, []string{flag}, func(*pflag.FlagSet) bool { return true }, "here: "+why)
}

// warnIneffective makes c print a warning for each of flags that is set while ineffective reports true. It is not an
// error, because existing scripts pass such flags.
func warnIneffective(c *cobra.Command, flags []string, ineffective func(*pflag.FlagSet) bool, when string) {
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

func flagError(c *cobra.Command, err error) error {
	if args := c.Flags().Args(); len(args) > 0 && c.HasSubCommands() && c.Use == c.Name() { // the flag belongs to an unknown subcommand
		return unknownCommand(c, args[0])
	}
	return &exit.UsageError{Err: setting.FlagError(err), Command: c.CommandPath()}
}

// changesOnly is the annotation of commands that leave omitted settings unchanged.
const changesOnly = "leaves omitted settings unchanged"

var defaultNote = regexp.MustCompile(` \(default [^()]*\)`)

// showDefaults removes misleading defaults from help: empty ones, and those of commands that leave omitted settings
// unchanged.
func showDefaults(root *cobra.Command) {
	usage := root.UsageFunc()
	root.SetUsageFunc(func(c *cobra.Command) error {
		c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
			_, isUpdate := c.Annotations[changesOnly]
			if isUpdate {
				f.Usage = defaultNote.ReplaceAllString(f.Usage, "")
			}
			if !isUpdate && f.DefValue != "" && f.DefValue != "[]" {
				return
			}
			// pflag omits a default that is the zero value of the flag's type.
			switch f.Value.Type() {
			case "int", "int64", "uint64", "float64":
				f.DefValue = "0"
			case "stringArray", "stringSlice", "intSlice":
				f.DefValue = "[]"
			case "bool":
			default:
				f.DefValue = ""
			}
		})
		return usage(c)
	})
}

// checkHelp makes `help` reject an unknown command, instead of showing the help of its parent.
func checkHelp(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	help, _, _ := root.Find([]string{"help"})
	show := help.Run
	help.Run, help.RunE = nil, func(c *cobra.Command, args []string) error {
		if parent, rest, err := root.Find(args); err != nil || len(rest) > 0 {
			return unknownCommand(parent, rest[0])
		}
		show(c, args)
		return nil
	}
}

// checkRange returns a usage error if got is outside lo..hi.
func checkRange[N int | int64](flag string, got, lo, hi N) error {
	if got >= lo && got <= hi {
		return nil
	}
	return exit.Usagef("%s: must be %d to %d, not %d", flag, lo, hi, got)
}

// rejectEmpty returns a usage error if one of flags is set to "". An unset shell variable must not widen a selection.
func rejectEmpty(fs *pflag.FlagSet, flags ...string) error {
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

// asUpdate marks c as an update command, which requires at least one of its own flags.
func asUpdate(c *cobra.Command) *cobra.Command {
	c.Annotations = map[string]string{changesOnly: ""}
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		notSettings := []string{ifModifiedAt, "dry-run", "yes"}
		changed := false
		c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) { changed = changed || f.Changed && !slices.Contains(notSettings, f.Name) })
		if !changed {
			return exit.Usagef("nothing to change: specify at least one flag")
		}
		return nil
	}
	return c
}

func (a *app) environment() resourceflag.Environment {
	return resourceflag.Environment{LookupEnv: a.LookupEnv, ParsePosition: a.parsePosition}
}

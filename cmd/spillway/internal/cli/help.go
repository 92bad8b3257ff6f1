package cli

import (
	"regexp"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
)

func flagError(c *cobra.Command, err error) error {
	if args := c.Flags().Args(); len(args) > 0 && c.HasSubCommands() && c.Use == c.Name() { // the flag belongs to an unknown subcommand
		return app.UnknownCommand(c, args[0])
	}
	return &exit.UsageError{Err: setting.FlagError(err), Command: c.CommandPath()}
}

var defaultNote = regexp.MustCompile(` \(default [^()]*\)`)

// hideMisleadingDefaults removes empty defaults from the help of c, and all defaults if c leaves omitted settings
// unchanged.
func hideMisleadingDefaults(c *cobra.Command) {
	c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		_, isUpdate := c.Annotations[app.ChangesOnly]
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
}

// checkHelp makes `help` reject an unknown command, instead of showing the help of its parent.
func checkHelp(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	help, _, _ := root.Find([]string{"help"})
	show := help.Run
	help.Run, help.RunE = nil, func(c *cobra.Command, args []string) error {
		if parent, rest, err := root.Find(args); err != nil || len(rest) > 0 {
			return app.UnknownCommand(parent, rest[0])
		}
		show(c, args)
		return nil
	}
}

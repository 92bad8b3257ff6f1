package render

import (
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/shell"
)

// ShellQuote quotes s for a POSIX shell, if necessary.
func ShellQuote(s string) string { return shell.Quote(s) }

// CommandOn returns a command line for a topic and an optional subscription. A name may begin with "-", and then has to
// follow "--".
func CommandOn(command, topic, subscription string) string {
	if strings.HasPrefix(topic, "-") || strings.HasPrefix(subscription, "-") {
		command += " --"
	}
	return strings.TrimSpace(strings.Join([]string{"spillway", command, topic, subscription}, " "))
}

package render

import (
	"strings"
)

// ShellQuote quotes s for a POSIX shell, if necessary.
func ShellQuote(s string) string {
	plain := s != "" && strings.IndexFunc(s, func(r rune) bool {
		return !strings.ContainsRune("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:@%+=,", r)
	}) < 0
	if plain {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

// CommandOn returns a command line for a topic and an optional subscription. A name may begin with "-", and then has to
// follow "--".
func CommandOn(command, topic, subscription string) string {
	if strings.HasPrefix(topic, "-") || strings.HasPrefix(subscription, "-") {
		command += " --"
	}
	return strings.TrimSpace(strings.Join([]string{"spillway", command, topic, subscription}, " "))
}

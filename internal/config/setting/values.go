package setting

import (
	"strings"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/config/exit"
)

// IfSet returns value if the flag was set, and nil otherwise.
func IfSet[T any](fs *pflag.FlagSet, flag string, value *T) *T {
	if !fs.Changed(flag) {
		return nil
	}
	return value
}

// Pairs parses name=value arguments. It returns nil if there are none.
func Pairs(flag string, args []string) (map[string]string, error) {
	if len(args) == 0 {
		return nil, nil
	}
	m := make(map[string]string, len(args))
	for _, word := range args {
		name, value, ok := strings.Cut(word, "=")
		if !ok || name == "" {
			return nil, exit.Usagef("%s: %q is not name=value", flag, word)
		}
		if _, twice := m[name]; twice {
			return nil, exit.Usagef("%s: %q is given twice", flag, name)
		}
		m[name] = value
	}
	return m, nil
}

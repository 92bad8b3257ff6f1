// Package resourceflag defines the flags of topics, subscriptions, triggers and schedules, and converts them to the
// configs of the API.
//
// The commands and the configuration file share these definitions, so a flag that is added here is also a key of the file.
package resourceflag

import (
	"github.com/spillway-mq/spillway/pkg/client"
)

// Environment resolves the flag values that depend on the running program.
type Environment struct {
	// LookupEnv is os.LookupEnv.
	LookupEnv func(string) (string, bool)
	// ParsePosition parses a position in a topic, which may be relative to the current time.
	ParsePosition func(flag, text string) (client.Position, error)
}

// variable returns the value of an environment variable, or "" if it is not set.
func (e Environment) variable(name string) string {
	value, _ := e.LookupEnv(name)
	return value
}

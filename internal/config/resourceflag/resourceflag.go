// Package resourceflag defines the flags of topics, subscriptions, triggers and schedules, and converts them to the
// configs of the API.
//
// The commands and the configuration file share these definitions, so a flag that is added here is also a key of the file.
// The flags of topics and subscriptions are derived from the tables of settings in package topics.
package resourceflag

import (
	"time"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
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

// ParseTimePosition parses earliest, latest or a time, which may be relative to now. It also returns that time.
func ParseTimePosition(flag, text string, now time.Time) (client.Position, time.Time, error) {
	if text == client.Earliest || text == client.Latest {
		return client.Position{Word: text}, time.Time{}, nil
	}
	t, err := units.ParseTime(text, now)
	if err != nil {
		return client.Position{}, t, exit.Usagef("%s: %w; or earliest or latest", flag, err)
	}
	at, err := wire.ParseTime(flag, t.Format(time.RFC3339Nano))
	return client.Position{Time: wire.Time(at)}, t, err
}

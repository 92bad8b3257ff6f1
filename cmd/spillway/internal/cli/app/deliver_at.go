package app

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
)

// DeliverAt is the flag --deliver-at. It is parsed once, so that a retry of the command sends the same time.
type DeliverAt struct {
	// Time is zero unless the flag was given.
	Time time.Time
}

// Register adds the flag. what names the messages that it applies to.
func (d *DeliverAt) Register(fs *pflag.FlagSet, what string) {
	fs.Var(d, "deliver-at", "when "+what+" is due, such as 2026-01-31T12:00:00Z or 'tomorrow 09:00' (local time); a past time means now")
}

// Validate returns a usage error if --delay was given too.
func (d *DeliverAt) Validate(fs *pflag.FlagSet) error {
	if !d.Time.IsZero() && fs.Changed("delay") {
		return exit.Usagef("--deliver-at cannot be used with --delay")
	}
	return nil
}

// Set implements pflag.Value.
func (d *DeliverAt) Set(text string) (err error) {
	d.Time, err = units.ParseDueTime(text, time.Now())
	if errors.Is(err, units.ErrDuration) {
		return fmt.Errorf("%w; use --delay", err)
	}
	return err
}

// String implements pflag.Value.
func (d *DeliverAt) String() string {
	if d.Time.IsZero() {
		return ""
	}
	return d.Time.Format(time.RFC3339Nano)
}

// Type implements pflag.Value.
func (*DeliverAt) Type() string { return "time" }

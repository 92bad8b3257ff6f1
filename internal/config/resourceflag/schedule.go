package resourceflag

import (
	"crypto/sha256"
	"fmt"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

// Schedule holds the settings of a schedule besides its name and its cron expression.
type Schedule struct {
	zone, key, body string
	headers         []string
	interval, ttl   units.Duration
}

// Register adds the flags to fs.
func (f *Schedule) Register(fs *pflag.FlagSet) {
	fs.Var(&f.interval, "interval", "time between messages, instead of CRON")
	fs.StringVar(&f.zone, "zone", "", "time `zone` of CRON, such as Europe/Berlin (default UTC)")
	fs.StringVar(&f.body, "body", "", "`text` of the message")
	fs.StringVar(&f.key, "key", "", "`key` of the message")
	fs.StringArrayVar(&f.headers, "header", nil, "header of the message, as `name=value`; may be repeated")
	fs.Var(&f.ttl, "ttl", "time to live of each message")
}

// Config returns the schedule's config. It uses --interval if cron is nil.
func (f *Schedule) Config(cron *string) (c client.ScheduleConfig, err error) {
	c.Zone, c.Message.Key, c.Message.Body = f.zone, f.key, []byte(f.body)
	if f.ttl.D != 0 {
		c.Message.TTL = client.Seconds(f.ttl.D)
	}
	if cron != nil {
		c.Cron = *cron
	} else {
		c.Interval = client.Seconds(f.interval.D)
	}
	c.Message.Headers, err = setting.Pairs("--header", f.headers)
	return c, err
}

// DefaultName derives a name from the flags and the result of Config, so that repeating a command does not add a second
// schedule.
func (f *Schedule) DefaultName(config client.ScheduleConfig) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %d %d %q",
		[]string{config.Cron, f.zone, f.key, f.body}, f.interval.D, f.ttl.D, config.Message.Headers))
	return fmt.Sprintf("schedule-%x", sum[:6])
}

package trigger

import (
	"cmp"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The bounds of a Config.
const (
	// MaxTimeout leaves a dispatcher on Lambda a minute in which to begin calls.
	MaxTimeout     = 14 * time.Minute
	MaxBatchWindow = 5 * time.Minute
	MaxConcurrency = 1000
	MaxMaxHops     = 1000
	// maxTargetBytes is small because every process that uses the topic reads them.
	maxTargetBytes = 4096
)

// MaxRetryAfter bounds Result.RetryAfter.
const MaxRetryAfter = time.Hour

// Normalize fills in a config's defaults and holds it to its bounds. Errors are Invalid.
func Normalize(c Config) (Config, error) {
	targets, size := 0, len(c.Secret)
	for _, target := range []string{c.Function, c.URL, c.Command} {
		if size += len(target); target != "" {
			targets++
		}
	}
	switch {
	case targets != 1:
		return c, queue.Invalid("target", nil, "must be exactly one of lambda, webhook and command")
	case size > maxTargetBytes:
		return c, queue.Invalid("target", maxTargetBytes, "is longer than %d bytes", maxTargetBytes)
	case c.Secret != "" && c.URL == "":
		return c, queue.Invalid("secret", nil, "is only for webhooks")
	case c.Function != "":
		c.BatchSize = cmp.Or(c.BatchSize, 10)
	}
	c.BatchSize, c.Concurrency, c.MaxHops = cmp.Or(c.BatchSize, 1), cmp.Or(c.Concurrency, 10), cmp.Or(c.MaxHops, 16)
	c.BatchWindow, c.Timeout = c.BatchWindow.Round(time.Millisecond), cmp.Or(c.Timeout, 30*time.Second).Round(time.Millisecond)
	return c, cmp.Or(
		queue.Whole("batch_size", c.BatchSize, 1, queue.MaxClaimMessages),
		queue.Within("batch_window", c.BatchWindow, 0, MaxBatchWindow),
		queue.Whole("concurrency", c.Concurrency, 1, MaxConcurrency),
		queue.Within("timeout", c.Timeout, time.Second, MaxTimeout),
		queue.Whole("max_hops", c.MaxHops, 1, MaxMaxHops),
	)
}

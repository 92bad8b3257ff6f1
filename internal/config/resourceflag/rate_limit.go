package resourceflag

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// rateOff is the value that removes a rate limit.
const rateOff = "off"

type rateLimitField = topics.Field[record.RateLimit, client.RateLimit]

func burstFlag(s topics.Setting) string { return setting.Key(s.Name + ".burst") }

// registerRateLimit adds the two flags of a rate limit. The value "off" sets an empty limit.
func registerRateLimit(fs *pflag.FlagSet, s topics.Setting, limit **client.RateLimit) (read func() error) {
	rateFlag, burstFlag := setting.Key(s.Name), burstFlag(s)
	rate := fs.String(rateFlag, "", s.Usage+"; also resets the burst")
	burst := fs.Int(burstFlag, 0, "with --"+rateFlag+", how many unused deliveries can be made at once; default: one second's worth")
	return func() (err error) {
		if fs.Changed(rateFlag) {
			if *limit, err = parseRate(*rate); err != nil {
				return exit.Usagef("--%s: %w", rateFlag, err)
			}
			(*limit).Burst = *burst
		}
		if fs.Changed(burstFlag) && !limits(*limit) {
			return exit.Usagef("--%s: also set %s to a rate such as 100/s, because a limit is replaced as a whole", burstFlag, rateFlag)
		}
		if fs.Changed(burstFlag) && *burst == 0 {
			return exit.Usagef("--%s: must be at least 1; omit it for the default", burstFlag)
		}
		return nil
	}
}

func limits(l *client.RateLimit) bool { return l != nil && l.Deliveries > 0 }

// parseRate parses a rate such as 100/s or 5/10min. As with the other limits, 0 means that there is none.
func parseRate(text string) (*client.RateLimit, error) {
	compact := strings.ToLower(strings.ReplaceAll(text, " ", ""))
	if compact == rateOff || compact == "0" {
		return &client.RateLimit{}, nil
	}
	count, per, _ := strings.Cut(compact, "/")
	deliveries, countErr := strconv.Atoi(count)
	period, periodErr := parsePeriod(per)
	switch {
	case countErr != nil, periodErr != nil, deliveries < 0:
		return nil, fmt.Errorf("%q is not a rate: use a whole number and a period, as in 100/s, 5/10s, 30/min, 1000/hour, 1/day or 1/7d, or off", text)
	case deliveries == 0:
		return nil, errors.New("must allow at least 1 delivery; use off for no limit, or spillway pause to stop deliveries")
	case deliveries > queue.MaxRateDeliveries:
		return nil, fmt.Errorf("can have at most %s deliveries in a period; use a shorter period", units.Group(queue.MaxRateDeliveries))
	case period < queue.MinRatePeriod, period > queue.MaxRatePeriod:
		return nil, fmt.Errorf("the period must be %s to %s", amount.Text(queue.MinRatePeriod), amount.Text(queue.MaxRatePeriod))
	}
	return &client.RateLimit{Deliveries: deliveries, Period: period.Seconds()}, nil
}

// parsePeriod parses a duration whose unit may be spelled out, and whose number may be omitted.
func parsePeriod(text string) (time.Duration, error) {
	unit := strings.TrimLeft(text, "0123456789.")
	number := strings.TrimSuffix(text, unit)
	switch strings.TrimSuffix(unit, "s") {
	case "sec", "second", "min", "minute", "hr", "hour", "day":
		unit = unit[:1]
	}
	if unit != "" {
		number = cmp.Or(number, "1")
	}
	return units.ParseDuration(number + unit)
}

// FormatRateLimit formats a limit of a status, as in "100/min with a burst of 2", or returns "off".
func FormatRateLimit(l *client.RateLimit) string {
	if !limits(l) {
		return rateOff
	}
	return fmt.Sprintf("%s with a burst of %d", formatRate(l), l.Burst)
}

// formatRate formats a limit as the value of its flag.
func formatRate(l *client.RateLimit) string {
	unit := map[float64]string{1: "s", 60: "min", 3600: "hour", 86400: "day"}[l.Period]
	return fmt.Sprintf("%d/%s", l.Deliveries, cmp.Or(unit, units.FormatPeriod(&l.Period)))
}

// defaultBurstNotice explains a limit that reads like a quota, such as 100/day, but whose default burst spaces out the
// deliveries by more than a second. It returns nil for any other limit.
func defaultBurstNotice(l *client.RateLimit, subject, rateFlag, burstFlag string) []string {
	if l == nil || l.Burst != 0 || l.Deliveries <= 1 || l.Period <= float64(l.Deliveries) {
		return nil
	}
	interval := time.Duration(l.Period / float64(l.Deliveries) * float64(time.Second)).Round(100 * time.Millisecond)
	return []string{fmt.Sprintf("%s delivers %s every %s, because the burst defaults to 1; for a quota that can be used at once, use --%s %s --%s %d",
		formatRate(l), subject, amount.Text(interval), rateFlag, formatRate(l), burstFlag, l.Deliveries)}
}

// RateLimitConsequences describes the side effects of applying patch to a subscription whose config is old, which is empty
// for a new subscription.
func RateLimitConsequences(old, patch client.SubscriptionConfig) (lines []string) {
	lines = append(lines, defaultBurstNotice(patch.RateLimit, "one message", "rate-limit", "rate-burst")...)
	lines = append(lines, defaultBurstNotice(patch.RateLimitPerKey, "one message of each key", "rate-limit-per-key", "rate-burst-per-key")...)
	ordered := *cmp.Or(patch.Ordering, old.Ordering, new(string)) == client.OrderingKey
	bounded := *cmp.Or(patch.MaxInFlightPerKey, old.MaxInFlightPerKey, new(int)) > 0
	if !ordered && !bounded && !limits(old.RateLimitPerKey) && limits(patch.RateLimitPerKey) {
		lines = append(lines, fmt.Sprintf("with a rate limit per key, at most %s messages of a key are in flight or waiting for a retry, "+
			"even if you remove the limit later", units.Group(queue.MaxMaxInFlightPerKey)))
	}
	if !ordered && !bounded && *cmp.Or(old.MaxInFlightPerKey, new(int)) > 0 {
		lines = append(lines, fmt.Sprintf("a subscription that has had --max-in-flight-per-key keeps a limit of %s messages of a key",
			units.Group(queue.MaxMaxInFlightPerKey)))
	}
	limited := limits(cmp.Or(patch.RateLimit, old.RateLimit)) || limits(cmp.Or(patch.RateLimitPerKey, old.RateLimitPerKey))
	if limited && *cmp.Or(patch.MaxDeliveries, old.MaxDeliveries, new(int)) == 1 {
		lines = append(lines, "with a rate limit and --max-deliveries 1, a trigger's calls have one message each")
	}
	return lines
}

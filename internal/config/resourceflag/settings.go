package resourceflag

import (
	"cmp"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// GroupFlags returns the flags of a group of topic or subscription settings, in the order of the help.
func GroupFlags(group string) []string {
	var names, rateLimits []string
	for _, s := range append(topics.SettingsOf("topic"), topics.SettingsOf("subscription")...) {
		switch _, isRateLimit := s.Field.(rateLimitField); {
		case s.Group != group:
		case isRateLimit:
			rateLimits = append(rateLimits, setting.Key(s.Name), burstFlag(s))
		default:
			names = append(names, setting.Key(s.Name))
		}
	}
	return append(names, rateLimits...)
}

// registerSettings adds the flags of a table to fs. After they were parsed, read sets the API fields of those that were given.
func registerSettings(fs *pflag.FlagSet, settings []topics.Setting) (read func() error) {
	var readers []func() error
	for _, s := range settings {
		readers = append(readers, registerSetting(fs, s))
	}
	return func() (err error) {
		for _, read := range readers {
			err = cmp.Or(err, read())
		}
		return err
	}
}

func registerSetting(fs *pflag.FlagSet, s topics.Setting) (read func() error) {
	name := setting.Key(s.Name)
	switch field := s.Field.(type) {
	case topics.Field[bool, bool]:
		return copyIfSet(fs, name, field.API, fs.Bool(name, false, s.Usage))
	case topics.Field[string, string]:
		return copyIfSet(fs, name, field.API, fs.String(name, s.Reset, s.Usage))
	case topics.Field[int, int]:
		return copyIfSet(fs, name, field.API, fs.Int(name, 0, s.Usage))
	case topics.Field[int64, int64]:
		if !strings.HasSuffix(name, "bytes") {
			return copyIfSet(fs, name, field.API, fs.Int64(name, 0, s.Usage))
		}
		size := new(units.Size)
		fs.Var(size, name, s.Usage)
		return copyIfSet(fs, name, field.API, &size.Bytes)
	case topics.Field[time.Duration, float64]:
		d := &units.Duration{Retention: s.ZeroMeans == amount.Forever}
		fs.Var(d, name, s.Usage)
		return parseIfSet(fs, name, field.API, d, func(d units.Duration) (float64, error) { return d.D.Seconds(), nil })
	case topics.Field[float64, float64]:
		return parseIfSet(fs, name, field.API, fs.Float64(name, 0, s.Usage), func(f float64) (float64, error) {
			if math.IsNaN(f) || math.IsInf(f, 0) { // JSON cannot carry these to the server
				return 0, exit.Usagef("--%s must be a fraction from 0 to 1", name)
			}
			return f, nil
		})
	case topics.Field[[]time.Duration, []float64]:
		return parseIfSet(fs, name, field.API, fs.String(name, "", s.Usage), func(text string) ([]float64, error) { return parseDurations(name, text) })
	case topics.Field[queue.Filter, queue.Filter]:
		return parseIfSet(fs, name, field.API, fs.StringArray(name, nil, s.Usage), parseFilter)
	case rateLimitField:
		return registerRateLimit(fs, s, field.API)
	}
	panic(fmt.Sprintf("the setting %s has the type %T, for which there is no flag", s.Name, s.Field))
}

func copyIfSet[T any](fs *pflag.FlagSet, name string, field **T, value *T) func() error {
	return parseIfSet(fs, name, field, value, func(v T) (T, error) { return v, nil })
}

func parseIfSet[F, T any](fs *pflag.FlagSet, name string, field **T, value *F, parse func(F) (T, error)) func() error {
	return func() error {
		if !fs.Changed(name) {
			return nil
		}
		parsed, err := parse(*value)
		*field = &parsed
		return err
	}
}

func parseDurations(flag, text string) ([]float64, error) {
	steps := []float64{}
	if text == "" {
		return steps, nil
	}
	for word := range strings.SplitSeq(text, ",") {
		d, err := units.ParseDuration(strings.TrimSpace(word))
		if err != nil {
			return nil, exit.Usagef("--%s: %w", flag, err)
		}
		steps = append(steps, d.Seconds())
	}
	return steps, nil
}

func parseFilter(terms []string) (queue.Filter, error) {
	filter, err := queue.ParseFilter(terms)
	if err != nil {
		err = exit.Usagef("--filter: %s", strings.TrimLeft(strings.TrimPrefix(exit.Line(err, ""), "filter"), ".: "))
	}
	return filter, err
}

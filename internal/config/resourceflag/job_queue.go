package resourceflag

import (
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// JobQueue holds the flags of a job queue: those of its topic and of its subscription.
type JobQueue struct {
	Topic   Topic
	Workers Subscription
}

// Register adds the flags of a creation to fs.
func (f *JobQueue) Register(fs *pflag.FlagSet) { f.register(fs, true) }

// RegisterUpdate adds the flags of an update to fs.
func (f *JobQueue) RegisterUpdate(fs *pflag.FlagSet) { f.register(fs, false) }

func (f *JobQueue) register(fs *pflag.FlagSet, create bool) {
	f.Topic.Register(fs, create)
	workers := pflag.NewFlagSet(fs.Name(), pflag.ContinueOnError)
	workers.SortFlags = false
	f.Workers.Register(workers)
	if create {
		f.Workers.RegisterFixed(workers)
	}
	workers.VisitAll(func(flag *pflag.Flag) {
		if !isLayout(flag.Name) || !create && flag.Name == "dead-letter-topic" {
			fs.AddFlag(flag)
		}
	})
}

// isLayout reports whether a setting of a subscription is given by a job queue's layout.
func isLayout(key string) bool {
	return key == "filter" || slices.ContainsFunc(jobqueue.Companions(), func(c jobqueue.Companion) bool { return c.Flag() == key })
}

// JobQueueDefaults returns, by flag, the values in which a new job queue differs from an ordinary topic and subscription.
func JobQueueDefaults() map[string]string {
	// Configs without settings are valid.
	jobs, workers, _ := jobqueue.NewConfig("name", wire.JobQueueConfig{})
	topic, _ := topics.PatchConfig(topics.Defaults(), wire.TopicPatch{})
	subscription, _ := topics.NewSubscriptionConfig(wire.SubscriptionConfig{})
	table := func(t *topics.Config, s *topics.SubscriptionConfig) []topics.Setting {
		return append(topics.TopicSettings(t, new(wire.TopicPatch)), topics.SubscriptionSettings(s, new(wire.SubscriptionConfig))...)
	}
	values, ordinary := make(map[string]string), table(&topic, &subscription)
	for i, s := range table(&jobs, &workers) {
		if key := setting.Key(s.Name); !isLayout(key) && s.Field.StoredJSON() != ordinary[i].Field.StoredJSON() {
			values[key] = flagText(s.Field)
		}
	}
	return values
}

// flagText returns a stored duration, list of durations, number, boolean or word as its flag takes it.
func flagText(field topics.SettingField) string {
	text := field.StoredJSON()
	switch field.(type) {
	case topics.Field[time.Duration, float64]:
		text = "[" + text + "]"
	case topics.Field[[]time.Duration, []float64]:
	default:
		return strings.Trim(text, `"`)
	}
	var seconds []float64
	_ = json.Unmarshal([]byte(text), &seconds) // the API has durations as numbers
	periods := make([]string, len(seconds))
	for i := range seconds {
		periods[i] = units.FormatPeriod(&seconds[i])
	}
	return strings.Join(periods, ",")
}

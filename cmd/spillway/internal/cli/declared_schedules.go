package cli

import (
	"context"
	"reflect"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// declaredSchedule reads a schedule of a topic. Setting a schedule keeps its next occurrence unless the timing changes,
// so a start or reload neither repeats nor skips an occurrence.
func declaredSchedule(topic string, e setting.Entry) (*resource, error) {
	r := &resource{declaration: declare(e), kind: "schedule", name: topic + "/" + e.Key, topics: []string{topic}, schedule: e.Key}
	var f scheduleFlags
	f.register(r.flags)
	cron := r.flags.String("cron", "", "")
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		return resourceState{}, errorOf(c.GetSchedule(ctx, topic, e.Key))
	}
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteSchedule(ctx, topic, e.Key) }
	if _, err := r.read(queue.ValidateSubscriptionName); err != nil || r.deleted {
		return r, err
	}
	if r.flags.Changed("cron") == r.flags.Changed("interval") {
		return nil, r.locate(exit.Usagef("needs either cron or interval"))
	}
	config, err := f.config(ifSet(r.flags, "cron", cron))
	r.create = func(ctx context.Context, c apiClient) error { return errorOf(c.SetSchedule(ctx, topic, e.Key, config)) }
	// The server normalizes the timing, so compare its responses. No details are reported, to keep the message out of
	// the log.
	r.replace = func(ctx context.Context, c apiClient) (bool, error) {
		previous, err := c.GetSchedule(ctx, topic, e.Key)
		if err != nil {
			return false, err
		}
		now, err := c.SetSchedule(ctx, topic, e.Key, config)
		return err == nil && !reflect.DeepEqual(now.ScheduleConfig, previous.ScheduleConfig), err
	}
	return r, r.locate(err)
}

package reconcile

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

// keepsAsync reports whether the entry leaves the stored trigger asynchronous. As with "trigger add", only an explicit mode
// makes it synchronous, because a webhook's 202 would then acknowledge the backlog unprocessed. The server refuses such an
// inline declaration instead, because a stack may also take the function's right to settle away.
func (r *resource) keepsAsync(stored *client.Trigger, declared client.TriggerConfig) bool {
	return stored.Mode == client.TriggerAsync && declared.Mode == "" && canBeAsync(declared) && !r.Inline()
}

func canBeAsync(c client.TriggerConfig) bool { return c.Webhook != nil || c.Lambda != "" }

// withStoredMode returns the config that replaces the stored trigger. It keeps the mode instead of refusing the entry where it
// can, so that a rollback of the file or a manual change does not stop the next start.
func (r *resource) withStoredMode(stored *client.Trigger, declared client.TriggerConfig) (client.TriggerConfig, error) {
	if !r.keepsAsync(stored, declared) {
		if stored.Mode == client.TriggerAsync && !canBeAsync(declared) { // the server changes the mode only on request
			declared.Mode = cmp.Or(declared.Mode, client.TriggerSync)
		}
		return declared, nil
	}
	if declared.BatchSize > 1 || declared.Window > 0 {
		return declared, exit.Usagef("the trigger is asynchronous, so it cannot have batches; add mode: sync to change that")
	}
	declared.Mode, declared.JobTimeout = stored.Mode, stored.JobTimeout
	return declared, nil
}

// keptModeWarning returns the warning for an entry that keepsAsync.
func (r *resource) keptModeWarning(ctx context.Context, c apiClient, declared client.TriggerConfig) ([]string, error) {
	stored, err := c.GetTrigger(ctx, r.topics[0], r.subscription)
	if err != nil || !r.keepsAsync(stored, declared) {
		return nil, err
	}
	return []string{fmt.Sprintf("%s: the trigger %s stays asynchronous, although its entry has no mode; "+
		"add mode: async and job-timeout: %s to keep that, or mode: sync to change it", r.Where(), r.name, units.FormatPeriod(&stored.JobTimeout))}, nil
}

// Package event defines the events, other than API requests, that the functions receive from the stack and from each
// other.
//
// During a stack update, a function can receive events from the previous or the next version.
package event

import (
	"encoding/json"

	"github.com/spillway-mq/spillway/internal/features/trigger"
)

// The sources of a Leader event.
const (
	// Tick is sent by the scheduler once a minute.
	Tick = "aws.scheduler"
	// Wake is sent by a function that has stored a request for the leader.
	Wake = "spillway.wake"
)

// Leader is the event that starts a run of the leader.
type Leader struct {
	Source string `json:"source"`
	// Dispatcher names the function that handles Dispatch events. It cannot be in the leader's environment, because
	// that function's environment names the leader and CloudFormation forbids cycles.
	Dispatcher string `json:"dispatcher,omitempty"`
	// ScaleOnly keeps a woken leader from continuing redrives. Those take a whole invocation, so the leaders that a flood
	// wakes would pile up.
	ScaleOnly bool `json:"scale_only,omitempty"`
	// Triggers is empty in the stack's ticks, and nil in one that is sent by hand. During the upgrade from a version
	// without the provider, it lists the triggers that the provider has yet to take over.
	Triggers []json.RawMessage `json:"triggers,omitzero"`
}

// Dispatch is the event that starts a trigger's dispatcher.
type Dispatch struct {
	Trigger *trigger.Event `json:"spillway.dispatch"`
	// Takeover is set only in the events of the fanout function.
	Takeover *Takeover `json:"spillway.takeover,omitempty"`
}

// Takeover describes the function that has too little CPU for a topic's fan-out dispatcher. As with Leader.Dispatcher, the
// receiver's environment cannot name it.
type Takeover struct {
	From      string `json:"from"`
	MemoryMiB int    `json:"memory_mib"`
}

// DryRun is the event that asks the dispatching function whether its role may invoke a function.
type DryRun struct {
	Function string `json:"spillway.dry_run,omitempty"`
	// ReadTimeout asks for the function's timeout instead.
	ReadTimeout bool `json:"spillway.read_timeout,omitempty"`
}

// DryRunResult is the response to a DryRun. If no field is set, the dry run could not be made.
type DryRunResult struct {
	Allowed bool `json:"allowed,omitempty"`
	// Rejection says why the function cannot be a target.
	Rejection string `json:"rejection,omitempty"`
	// Timeout is the response to ReadTimeout.
	Timeout *trigger.FunctionTimeout `json:"timeout,omitempty"`
}

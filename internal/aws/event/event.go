// Package event has the events, other than API calls, that the functions get from the stack and from each other.
//
// Traps: during an update a function gets those of the version before and after its own.
package event

import "github.com/spillway-mq/spillway/internal/engine/trigger"

// The sources of a Leader event.
const (
	// Tick comes once a minute.
	Tick = "aws.scheduler"
	// Wake comes from a function that has left the leader a request.
	Wake = "spillway.wake"
)

// Leader asks for a run of the leader.
type Leader struct {
	Source string `json:"source"`
	// Dispatcher names the function that takes Dispatch. It cannot be in the leader's environment: that function's has the
	// leader's name, and CloudFormation allows no cycle.
	Dispatcher string `json:"dispatcher,omitempty"`
	// Triggers are all that the stack declares. Nil, as in a tick that somebody sends by hand, leaves them as they are.
	Triggers []Trigger `json:"triggers,omitzero"`
}

// Trigger is a trigger that the stack declares.
type Trigger struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	// Ordered is for a subscription that has to be created.
	Ordered bool `json:"ordered,omitempty"`
	trigger.Config
}

// Dispatch asks for a dispatcher.
type Dispatch struct {
	Trigger *trigger.Event `json:"spillway.dispatch"`
}

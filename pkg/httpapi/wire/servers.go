package wire

import (
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ServerList describes the servers of a deployment, as the responding server sees them.
type ServerList struct {
	Ownership Ownership `json:"ownership"`
	Servers   []Server  `json:"servers"`
	// DeletionGate is "open", "waiting" or "closed". It is empty for storage without a bucket, if the state cannot be read, and on
	// Lambda until the compactor's first run.
	DeletionGate string `json:"deletion_gate,omitempty"`
	// Setup has the settings of the responding server.
	Setup *Setup `json:"setup,omitempty"`
	// TopicCheck is nil unless the request has check_topics=true.
	TopicCheck *TopicCheck `json:"topic_check,omitempty"`
}

// Ownership says whether a server takes part in topic ownership.
type Ownership struct {
	// State is OwnershipOn, or one of the other Ownership constants as the reason why ownership is off.
	State string `json:"state"`
	// Message explains any state but OwnershipOn to a person.
	Message string `json:"message,omitempty"`
}

// The values of Ownership.State.
const (
	OwnershipOn          = "on"
	OwnershipEmbedded    = "embedded"
	OwnershipLambda      = "lambda"
	OwnershipDisabled    = "disabled"
	OwnershipNoAddress   = "no_address"
	OwnershipUnreachable = "unreachable"
)

// Server is a registered server.
type Server struct {
	// ID identifies one run of the server.
	ID      string `json:"id"`
	Version string `json:"version"`
	// Address is the URL at which other servers call this one, if it has any.
	Address string `json:"address,omitempty"`
	// Load is the number of requests per second that the server receives from clients for segments.
	Load float64 `json:"load"`
	// Leader is set for the server that runs the background tasks, and Self for the server that responded.
	Leader    bool      `json:"leader"`
	Self      bool      `json:"self"`
	Ownership Ownership `json:"ownership"`
	// Segments are the segments that the server owns. A token with prefixes sees only those of its own topics.
	Segments []OwnedSegment `json:"segments"`
}

// OwnedSegment is a segment that has an owner.
type OwnedSegment struct {
	Topic string          `json:"topic"`
	ID    queue.SegmentID `json:"id"`
}

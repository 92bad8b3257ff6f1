package wire

import "encoding/json"

// TriggerRelease is an entry of spillwayReleases in the response of a synchronous trigger's target. It says how a failed message is
// released. The fields after ItemIdentifier are those of ReleaseRequest.
type TriggerRelease struct {
	// ItemIdentifier is the messageId of a message that batchItemFailures also lists.
	ItemIdentifier string   `json:"itemIdentifier"`
	Delay          *float64 `json:"delay,omitempty"`
	CountDelivery  *bool    `json:"countDelivery,omitempty"`
	DeadLetter     bool     `json:"deadLetter,omitempty"`
	Reason         string   `json:"reason,omitempty"`
	StackTrace     string   `json:"stackTrace,omitempty"`
}

// TriggerProgress is an entry of spillwayProgress in the response of a synchronous trigger's target.
type TriggerProgress struct {
	// ItemIdentifier is the messageId of a job, whatever its outcome.
	ItemIdentifier string `json:"itemIdentifier"`
	// Value is as in JobProgress.
	Value json.RawMessage `json:"value"`
}

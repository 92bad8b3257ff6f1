package wire

import "github.com/spillway-mq/spillway/pkg/queue"

// TriggerConfig is the body of PUT of a trigger. It has one of Lambda, Webhook, Command and Forward; other fields that
// are zero take their defaults. For an SNS subscription, it has only Concurrency.
type TriggerConfig struct {
	// Lambda is the name or ARN of a function.
	Lambda  string   `json:"lambda,omitempty"`
	Webhook *Webhook `json:"webhook,omitempty"`
	// Command is the name of a command that the server was started with.
	Command string `json:"command,omitempty"`
	// Forward needs a subscription that is ordered by key.
	Forward *Forward `json:"forward,omitempty"`
	// BatchSize limits the messages of one invocation. Window is how long a smaller batch waits to fill, in seconds.
	BatchSize int     `json:"batch_size,omitempty"`
	Window    float64 `json:"window,omitempty"`
	// Concurrency limits the concurrent invocations. Timeout limits each invocation, in seconds.
	Concurrency int     `json:"concurrency,omitempty"`
	Timeout     float64 `json:"timeout,omitempty"`
	// MaxHops limits the length of a chain of triggers that starts from one message.
	MaxHops int `json:"max_hops,omitempty"`
	// Mode is empty in the status of a synchronous trigger. An asynchronous one needs a function or a webhook, and a JobTimeout: the
	// seconds after which an unsettled job is retried. Its Concurrency limits the unsettled jobs, and its Timeout only the request
	// that hands a job over.
	Mode       queue.TriggerMode `json:"mode,omitempty"`
	JobTimeout float64           `json:"job_timeout,omitempty"`
	// Result makes the standard output of a Command the result of its message.
	Result bool `json:"result,omitempty"`
}

// Webhook is a URL that messages are posted to.
type Webhook struct {
	URL string `json:"url"`
	// Secret signs the requests. It never appears in a response, and an update may omit it if the URL is unchanged.
	Secret string `json:"secret,omitempty"`
}

// Forward is a topic that messages are appended to, exactly once and in the order of each key.
type Forward struct {
	// Topic is the name of a topic or link. It is resolved for each batch, as a producer's would be.
	Topic string `json:"topic"`
}

// Trigger is the status of a trigger.
type Trigger struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	TriggerConfig
	CreatedAt  Time `json:"created_at"`
	ModifiedAt Time `json:"modified_at"`
	// Paused is set if the subscription or its topic is paused, or if the trigger is Suspended.
	Paused bool          `json:"paused,omitempty"`
	Health TriggerHealth `json:"health"`
	// Suspended is set if the topic was renamed to a name outside the prefixes of the token that set the trigger, if that token
	// was revoked, or if the storage is a copy.
	Suspended bool `json:"suspended,omitempty"`
	// SNS is the target of a trigger that the SNS API has created. The native API can change only its concurrency.
	SNS *SNSSubscriber `json:"sns,omitempty"`
}

// SNSSubscriber is the queue, function or URL that an SNS subscription delivers to.
type SNSSubscriber struct {
	// Protocol is "sqs", "lambda", "http" or "https".
	Protocol string `json:"protocol"`
	// Endpoint is a queue's name, a function's ARN, or a URL without its credentials. Only admins see a URL's path and query.
	Endpoint            string `json:"endpoint"`
	PendingConfirmation bool   `json:"pending_confirmation,omitempty"`
	RawMessageDelivery  bool   `json:"raw_message_delivery,omitempty"`
	// FilterPolicy is JSON. It is hidden unless the caller may read messages. The overview omits it and the fields below.
	FilterPolicy      string `json:"filter_policy,omitempty"`
	FilterPolicyScope string `json:"filter_policy_scope,omitempty"`
	DeadLetterQueue   string `json:"dead_letter_queue,omitempty"`
}

// TriggerHealth summarizes the invocations of a trigger's target.
type TriggerHealth struct {
	// LastSuccessAt may be a minute behind. For an asynchronous trigger, it is when the target last accepted a job.
	LastSuccessAt Time   `json:"last_success_at,omitempty"`
	LastErrorAt   Time   `json:"last_error_at,omitempty"`
	LastError     string `json:"last_error,omitempty"`
	// Failures counts the failed invocations since the last success.
	Failures int `json:"failures"`
	// RetryAt is when a target that keeps failing is called again.
	RetryAt Time `json:"retry_at,omitempty"`
	// Lag is how long the oldest deliverable message has waited, in seconds.
	Lag float64 `json:"lag"`
	// Dropped counts the messages that were neither delivered nor dead-lettered.
	Dropped        uint64 `json:"dropped,omitempty"`
	LastDropAt     Time   `json:"last_drop_at,omitempty"`
	LastDropReason string `json:"last_drop_reason,omitempty"`
	// Duplicates counts the forwarded messages that the destination's deduplication has suppressed.
	Duplicates uint64 `json:"duplicates,omitempty"`
	// DestinationError is why a forward's destination or an SNS subscriber's queue accepts no messages now.
	DestinationError string `json:"destination_error,omitempty"`
	// DeadLetterQueueError is the same for the queue of an SNS subscriber's RedrivePolicy.
	DeadLetterQueueError string `json:"dead_letter_queue_error,omitempty"`
	// Jobs is set if the trigger is asynchronous, except in the response to a PUT of the trigger.
	Jobs *TriggerJobs `json:"jobs,omitempty"`
}

// TriggerJobs counts the jobs of an asynchronous trigger.
type TriggerJobs struct {
	// Running counts the jobs that are neither settled nor timed out. They are the subscription's messages in flight.
	Running uint64 `json:"running"`
	// Concurrency and JobTimeout are as in TriggerConfig.
	Concurrency int     `json:"concurrency"`
	JobTimeout  float64 `json:"job_timeout"`
}

// TriggerList is a page of a topic's triggers, by subscription.
type TriggerList struct {
	Triggers   []Trigger `json:"triggers"`
	NextCursor string    `json:"next_cursor,omitempty"`
}

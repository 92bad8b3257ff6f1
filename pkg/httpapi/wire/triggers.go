package wire

// TriggerConfig is the body of PUT of a trigger. It has one of Lambda, Webhook and Command; other fields that are zero take
// their defaults.
type TriggerConfig struct {
	// Lambda is the name or ARN of a function.
	Lambda  string   `json:"lambda,omitempty"`
	Webhook *Webhook `json:"webhook,omitempty"`
	// Command is the name of a command that the server was started with.
	Command string `json:"command,omitempty"`
	// BatchSize bounds the messages of one call, and Window the seconds for which fewer wait for more.
	BatchSize int     `json:"batch_size,omitempty"`
	Window    float64 `json:"window,omitempty"`
	// Concurrency bounds the calls under way, and Timeout the seconds of each.
	Concurrency int     `json:"concurrency,omitempty"`
	Timeout     float64 `json:"timeout,omitempty"`
	// MaxHops is how many triggers in a row may handle what stems from one message.
	MaxHops int `json:"max_hops,omitempty"`
}

// Webhook is a URL that messages are posted to.
type Webhook struct {
	URL string `json:"url"`
	// Secret signs the requests. It is in no answer, and may be left out while the URL stays the same.
	Secret string `json:"secret,omitempty"`
}

// Trigger is the status of a trigger.
type Trigger struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	TriggerConfig
	CreatedAt  Time `json:"created_at"`
	ModifiedAt Time `json:"modified_at"`
	// Paused: the subscription or its topic is, or the trigger is Suspended.
	Paused bool          `json:"paused,omitempty"`
	Health TriggerHealth `json:"health"`
	// Suspended: the topic was renamed out of the prefixes of the token that set the trigger.
	Suspended bool `json:"suspended,omitempty"`
}

// TriggerHealth is how the calls of a trigger's target went.
type TriggerHealth struct {
	// LastSuccessAt may be a minute behind.
	LastSuccessAt Time   `json:"last_success_at,omitempty"`
	LastErrorAt   Time   `json:"last_error_at,omitempty"`
	LastError     string `json:"last_error,omitempty"`
	// Failures are the calls that failed since the last success.
	Failures int `json:"failures"`
	// RetryAt is when a target that keeps failing is called again.
	RetryAt Time `json:"retry_at,omitempty"`
	// Lag is for how many seconds the oldest message that could be delivered has waited.
	Lag float64 `json:"lag"`
}

// TriggerList is a page of a topic's triggers, by subscription.
type TriggerList struct {
	Triggers   []Trigger `json:"triggers"`
	NextCursor string    `json:"next_cursor,omitempty"`
}

package wire

// Setup describes those settings of the responding server that the production checklist asks about.
type Setup struct {
	// TestMode is set if the server keeps all data in memory.
	TestMode bool `json:"test_mode"`
	// Loopback is set if only the server's own machine can connect, and TLS if the server itself terminates TLS.
	Loopback bool `json:"loopback"`
	TLS      bool `json:"tls"`
	// PublicURL is the setting public-url, if there is one. BaseURL begins the URLs that the server gives to this caller.
	PublicURL string `json:"public_url,omitempty"`
	BaseURL   string `json:"base_url,omitempty"`
	// LimitedCredentials is set if a token or key has less than the right admin for all topics.
	LimitedCredentials bool `json:"limited_credentials"`
	// ContinuousBackup is set if the server is configured to back up its data folder to a bucket.
	ContinuousBackup bool `json:"continuous_backup"`
	// DefaultRetention and DefaultBacklogLimit are set if new topics get a retention and a backlog limit.
	DefaultRetention    bool `json:"default_retention"`
	DefaultBacklogLimit bool `json:"default_backlog_limit"`
}

// TopicCheck says which topics and subscriptions lack a setting that the production checklist asks for.
type TopicCheck struct {
	// Checked counts the topics that were read, and Unreadable those among them that have a damaged record.
	Checked    int `json:"checked"`
	Unreadable int `json:"unreadable,omitempty"`
	// TimedOut is set if the server stopped before the last topic, and Scoped if the caller may see only some topics.
	TimedOut bool `json:"timed_out,omitempty"`
	Scoped   bool `json:"scoped,omitempty"`
	// NoRetention and NoBacklogLimit count topics. NoDeadLetterTopic counts subscriptions.
	NoRetention       MissingSetting `json:"no_retention"`
	NoBacklogLimit    MissingSetting `json:"no_backlog_limit"`
	NoDeadLetterTopic MissingSetting `json:"no_dead_letter_topic"`
}

// MissingSetting counts the topics or subscriptions that lack a setting.
type MissingSetting struct {
	Count int `json:"count"`
	// Examples names the first ten, as TOPIC or TOPIC/SUBSCRIPTION.
	Examples []string `json:"examples,omitempty"`
}

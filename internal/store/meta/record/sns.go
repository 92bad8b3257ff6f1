package record

import (
	"maps"
	"strings"
)

// SNSSuffix follows the name of an SNS topic in its native name, so that a queue can have the same name.
const SNSSuffix = ".sns"

// SNSTopic has the settings of a topic that the SNS API has created. Cached topic maps share it, so a change replaces it.
type SNSTopic struct {
	// Attributes has the attributes that were set, by their names in SNS.
	Attributes map[string]string `json:"attributes,omitempty"`
	Tags       map[string]string `json:"tags,omitempty"`
}

// Clone returns a deep copy whose maps are not nil.
func (t *SNSTopic) Clone() *SNSTopic {
	clone := &SNSTopic{Attributes: make(map[string]string), Tags: make(map[string]string)}
	maps.Copy(clone.Attributes, t.Attributes)
	maps.Copy(clone.Tags, t.Tags)
	return clone
}

// ServesSNS reports whether the SNS API has created the topic, and no rename or fork has given it a name outside that API.
func (t *Topic) ServesSNS() bool {
	return t.Config.SNS != nil && (t.Name == "" || strings.HasSuffix(t.Name, SNSSuffix))
}

// SNSSubscription is the target of a trigger that the SNS API has created. It has no maps or slices, because configs are
// compared with ==.
type SNSSubscription struct {
	// Protocol is "sqs", "lambda", "http" or "https"; see also IsUndeliverable. Endpoint is an ARN, or a URL that may
	// contain a password.
	Protocol string `json:"protocol"`
	Endpoint string `json:"endpoint"`
	// TopicARN and BaseURL are the topic and the server's public address as notifications name them. They are stored
	// because a dispatcher has no request to derive them from.
	TopicARN string `json:"topic_arn"`
	BaseURL  string `json:"base_url,omitempty"`
	// These fields hold the subscription attributes of the same names. The policies are JSON.
	RawMessageDelivery bool   `json:"raw,omitempty"`
	FilterPolicy       string `json:"filter_policy,omitempty"`
	FilterPolicyScope  string `json:"filter_policy_scope,omitempty"`
	RedrivePolicy      string `json:"redrive_policy,omitempty"`
	DeliveryPolicy     string `json:"delivery_policy,omitempty"`
	// MaxConcurrency is 0 unless it was set. TriggerConfig.Concurrency cannot tell, because it is stored with its default.
	MaxConcurrency int `json:"max_concurrency,omitempty"`
	// Lambda is set for the protocol "lambda".
	Lambda bool `json:"lambda,omitempty"`
}

// IsHTTP reports whether the endpoint is a URL.
func (s *SNSSubscription) IsHTTP() bool { return s.Protocol == "http" || s.Protocol == "https" }

// IsUndeliverable reports whether Spillway cannot deliver with the protocol. Only test mode accepts such a subscription.
func (s *SNSSubscription) IsUndeliverable() bool {
	switch s.Protocol {
	case "email", "email-json", "sms", "application", "firehose":
		return true
	}
	return false
}

package record

import (
	"maps"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Trigger sends a subscription's messages to a target. It is part of the subscription's record, so commits know of it from
// their map (docs/internals/decisions/0041).
type Trigger struct {
	// ID names its awake marks and its TriggerState. It stays when the config changes.
	ID string `json:"id"`
	TriggerConfig
	Created queue.Millis `json:"created"`
	// Modified rises with each change.
	Modified queue.Millis `json:"modified"`
	// Scope is that of the token that set it.
	Scope Scope `json:"scope,omitempty"`
}

// TriggerConfig is what the owner of a trigger sets; internal/engine/trigger holds it to its bounds.
type TriggerConfig struct {
	// The target is one of these: the name or ARN of a Lambda function, the URL of a webhook, the name of a server's command.
	Function string `json:"function,omitempty"`
	URL      string `json:"url,omitempty"`
	Command  string `json:"command,omitempty"`
	// Secret signs the requests to a webhook.
	Secret string `json:"secret,omitempty"`
	// BatchSize bounds the messages of one call, and BatchWindow how long fewer wait for more.
	BatchSize   int           `json:"batch_size"`
	BatchWindow time.Duration `json:"batch_window,omitempty"`
	// Concurrency bounds the calls under way, and Timeout the time of each.
	Concurrency int           `json:"concurrency"`
	Timeout     time.Duration `json:"timeout"`
	// MaxHops is how many triggers in a row may handle what stems from one message.
	MaxHops int `json:"max_hops"`
	// Declared: a stack or configuration file has made it, and removes it again.
	Declared bool `json:"declared,omitempty"`
}

// TriggerState is what the dispatchers of a trigger share: their lease, and the target's health.
type TriggerState struct {
	Trigger string `json:"trigger"`
	// Owner holds the lease before Until.
	Owner meta.Version `json:"owner,omitempty"`
	Until queue.Millis `json:"until,omitempty"`
	// Modified is that of the trigger whose target has failed and rests.
	Modified queue.Millis `json:"modified"`
	TriggerHealth
	Expires queue.Millis `json:"expires"`
}

// TriggerHealth is how the calls of a target went.
type TriggerHealth struct {
	LastSuccess queue.Millis `json:"last_success,omitempty"`
	LastFailure queue.Millis `json:"last_failure,omitempty"`
	LastError   string       `json:"last_error,omitempty"`
	// Failures are the calls with new messages that failed since the last success.
	Failures int `json:"failures,omitempty"`
	// Cooldown is the pause between the calls of a target that keeps failing; the next one is at RetryAt.
	Cooldown time.Duration `json:"rest,omitempty"`
	RetryAt  queue.Millis  `json:"retry_at,omitempty"`
	// ProbeCooldown and ProbeAt are the same for messages that have never failed. Only their failures lengthen it.
	ProbeCooldown time.Duration `json:"probe_rest,omitempty"`
	ProbeAt       queue.Millis  `json:"probe_at,omitempty"`
	// Rejections are the calls with new messages that the target blamed on those messages, since the last success. They are not
	// in Failures.
	Rejections int `json:"rejections,omitempty"`
	// DeferredUntil is the end of the target's Retry-After. No call begins before it.
	DeferredUntil queue.Millis `json:"deferred_until,omitempty"`
	// FailedKeys are keys whose last call has failed, the most recent last.
	FailedKeys []FailedKey `json:"failed_keys,omitempty"`
}

// FailedKey is a message key whose last call of a trigger's target has failed.
type FailedKey struct {
	// Hash is the key's hash, as in the chains of a cursor; 0 stands for messages without a key.
	Hash uint64 `json:"hash"`
	// Failures are its failed first attempts in a row, up to a bound.
	Failures int `json:"failures,omitempty"`
	// Retried: a retry of one of its messages has failed as a probe.
	Retried bool `json:"retried,omitempty"`
	// At is when a call with only this key last failed, or the end of the rest in which it did. It is 0 if
	// the failed calls had other keys, too.
	At queue.Millis `json:"at,omitempty"`
}

// TriggerStateKey is the key of a trigger's state.
func TriggerStateKey(trigger string) meta.Key { return meta.Key{"trigger/" + trigger, "state"} }

// Key implements Record.
func (s *TriggerState) Key() meta.Key { return TriggerStateKey(s.Trigger) }

// Kind implements Record.
func (s *TriggerState) Kind() meta.Kind { return meta.KindTriggerState }

// ExpiresAt implements Expiring.
func (s *TriggerState) ExpiresAt() queue.Millis { return s.Expires }

// MarkAwake sets a trigger's awake mark in a head, sealed or not; an Until of 0 removes it. Refused if the head is absent.
type MarkAwake struct {
	Segment queue.SegmentID
	Trigger string
	Until   queue.Millis
}

// Target implements Op.
func (m MarkAwake) Target() meta.Key { return HeadKey(m.Segment) }

// Name implements Op.
func (m MarkAwake) Name() string { return "mark awake" }

// Change implements Op.
func (m MarkAwake) Change(cur *meta.Item) (*meta.Item, meta.Result, error) {
	h, err := headOf(m, cur)
	if err != nil {
		return nil, meta.Result{}, err
	}
	n := *h
	n.AwakeUntil = make(map[string]queue.Millis, len(h.AwakeUntil)+1)
	maps.Copy(n.AwakeUntil, h.AwakeUntil)
	if n.AwakeUntil[m.Trigger] = m.Until; m.Until == 0 {
		delete(n.AwakeUntil, m.Trigger)
	}
	if len(n.AwakeUntil) == 0 {
		n.AwakeUntil = nil
	}
	next := &meta.Item{Record: &n, Version: cur.Version}
	return next, meta.Result{Item: *next}, nil
}

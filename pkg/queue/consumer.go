package queue

import "strings"

const (
	// MaxConsumerNameBytes is the largest length of a consumer's name.
	MaxConsumerNameBytes = 128
	// MaxListedConsumers is how many consumers a subscription remembers. Any number may consume from it.
	MaxListedConsumers = 100
)

// ValidateConsumerName returns an Invalid error for field unless name is 1 to MaxConsumerNameBytes printable ASCII
// characters without spaces.
func ValidateConsumerName(field, name string) error {
	if name == "" || name != SanitizeConsumerName(name) {
		return Invalid(field, MaxConsumerNameBytes, "must be 1 to %d printable ASCII characters without spaces", MaxConsumerNameBytes)
	}
	return nil
}

// SanitizeConsumerName replaces the characters that a consumer's name cannot have. Of a text that is too long it keeps the
// end, where a process ID or an address distinguishes similar names.
func SanitizeConsumerName(text string) string {
	name := strings.Map(func(r rune) rune {
		if r < '!' || r > '~' {
			return '_'
		}
		return r
	}, text)
	return name[max(0, len(name)-MaxConsumerNameBytes):]
}

// ReasonPostponed is the reason of a release with which a handler postpones a message. The diagnosis does not treat a
// message with this reason as failing.
const ReasonPostponed = "postponed by the handler"

// ReasonInterrupted is the reason of an uncounted release of a message whose handler a stop has cut short. The server counts such
// interruptions in the message's reason, and reports a message that keeps being interrupted.
const ReasonInterrupted = "interrupted by a stop"

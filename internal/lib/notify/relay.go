package notify

import "context"

// Kind says what a Hint is about.
type Kind byte

// The kinds of hints. Processes of different versions exchange these values, so they must not change. A receiver
// ignores kinds that it does not know.
const (
	// KindMessages means that a topic may have claimable messages. The subject is the topic's ID.
	KindMessages Kind = 'm'
	// KindTopic means that a topic's settings, segments or subscriptions have changed. The subject is the topic's ID.
	KindTopic Kind = 't'
	// KindName means that a name may lead to another topic, or to none. The subject is the name.
	KindName Kind = 'n'
	// KindGap means that any hints may have been lost. It has no subject.
	KindGap Kind = 'g'
	// KindSegment is KindMessages with the ID of one of the topic's segments as the subject.
	KindSegment Kind = 's'
	// KindRollCall asks every server to renew its registration. It has no subject.
	KindRollCall Kind = 'c'
	// KindHandover means that a stopping server has stored work for the leader. It has no subject.
	KindHandover Kind = 'h'
	// KindAwaited means that another process's KindMessages has woken a waiter, so a relay should not delay further ones.
	// The subject is the topic's ID.
	KindAwaited Kind = 'w'
	// KindReliable means that from now on the relay delivers every hint, or reports its loss within MaxLossDelay.
	// KindUnreliable means that it no longer does. Both also imply KindGap. A relay delivers them only to its own process.
	KindReliable   Kind = 'R'
	KindUnreliable Kind = 'U'
)

// Hint tells a process about another process's write, which it would otherwise find later, by polling or when a cache
// entry expires.
type Hint struct {
	Kind Kind
	// Subject is short and contains no white space.
	Subject string
}

// Relay carries hints between the processes that share a store. Delivery is best effort, so correctness must not depend
// on it. Implementations are safe for concurrent use.
type Relay interface {
	// Run sends and receives hints until ctx ends. It calls deliver, which must not block, with the hints of other
	// processes, and with a gap whenever it may have missed some. A relay is unreliable until it delivers KindReliable.
	Run(ctx context.Context, deliver func(Hint))
	// Publish queues a hint for the other processes. It never blocks. Call it after the write has been committed.
	Publish(Hint)
	// Delivered returns a channel that is closed once the other processes that are connected have received all hints
	// published so far. If a process or the relay does not work, the channel may stay open forever.
	Delivered() <-chan struct{}
}

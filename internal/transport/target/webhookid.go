package target

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/trigger"
)

// maxHashedBody is well below the size from which a body is delivered by reference, which differs between a server and Lambda.
const maxHashedBody = 1 << 20

// webhookID identifies the messages of one request. Receivers drop IDs that they have seen, so a retry must have the same ID, and
// any other message, or the same message in another subscription or fork, a different one. The topic's name is left out because it
// can change between two attempts.
func webhookID(b *trigger.Batch, messages []trigger.Message) string {
	digests := make([]string, len(messages))
	for i := range messages {
		digests[i] = messageDigest(&messages[i])
	}
	slices.Sort(digests) // a retry may have the messages in another order
	return fmt.Sprintf("msg_%.16x", sha256.Sum256(fmt.Appendln(nil, b.TopicID, b.Subscription, digests)))
}

// messageDigest covers more than the message's ID, because a restored topic assigns the offsets after its backup again. The time
// separates new messages from the lost ones; the content separates delayed messages and dead letters, which keep their old times.
// Nothing here depends on where the message is stored, which compaction changes.
func messageDigest(m *trigger.Message) string {
	h := sha256.New()
	_, _ = fmt.Fprintf(h, "%s %d %d %q %q ", m.ID, m.Created, m.BodyLen, m.Key, m.Headers.Map())
	if m.BodyLen <= maxHashedBody {
		h.Write(m.Body)
	}
	return string(h.Sum(nil))
}

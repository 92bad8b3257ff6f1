package trigger

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// The defaults of a trigger that appends to a topic. Large batches cost no latency, because no batch waits to be filled.
	// Concurrent steps would conflict on the same cursor and head.
	forwardBatchSize, forwardConcurrency = 1000, 1
	// maxCycleSearch bounds the topics that Put reads to find a cycle. max_hops ends the cycles that it misses.
	maxCycleSearch = 100
	// headerSQSDelayed is sqsmsg.HeaderDelayed, which describes a message's place in one queue.
	headerSQSDelayed = "sqs:delayed"
)

// topicTarget forwards messages unchanged to the topic or link with this name.
type topicTarget string

// Deliver implements Target.
func (name topicTarget) Deliver(ctx context.Context, b Batch) Result {
	outputs, err := name.Plan(ctx, &b)
	if err != nil {
		return CannotForward(err)
	}
	return b.forwarder.Forward(ctx, &b, outputs)
}

// Plan implements Planner.
func (name topicTarget) Plan(ctx context.Context, b *Batch) ([]Output, error) {
	f := b.forwarder
	to, err := f.Open(ctx, string(name))
	if err != nil {
		return nil, err
	}
	outputs, now := make([]Output, len(b.Messages)), f.service.Clock.Millis()
	for i := range outputs {
		if outputs[i], err = f.copyOf(&b.Messages[i], to, now); err != nil {
			outputs[i] = Output{Err: fmt.Errorf("the destination rejects the message: %w", err)}
		}
	}
	return outputs, nil
}

// copyOf returns the output that appends a message with its key, body, headers, dedup ID and remaining lifetime.
func (f *Forwarder) copyOf(m *Message, to *Destination, now queue.Millis) (Output, error) {
	out := Output{To: to, Message: produce.Message{Key: m.Key, Headers: forwardedHeaders(m), DedupID: string(m.DedupID)}}
	out.Message.DedupPerKey = to.Topic.DedupPerKey()
	if m.Expires != 0 {
		out.Message.TTL = min(max(m.Expires.Sub(now), time.Millisecond), queue.MaxTTL)
	}
	// max_message_bytes does not apply to uploads.
	limit := to.Topic.Topic.Config.MaxMessageBytes
	wasUploaded := m.loc.Ref.Kind == record.RefPayload || m.BodyLen > f.Source.Topic.Config.MaxMessageBytes
	switch {
	case m.BodyLen > limit && !wasUploaded:
		return out, queue.TooLarge("body", limit, m.BodyLen)
	case m.BodyLen > limit, m.Reference != nil:
		out.upload = true
	case m.loc.Ref.Kind == record.RefPayload && !m.loc.Ref.Inline && (len(m.Key) > 0 || !to.Topic.Rule.NeedsBody()):
		// A small upload stays an object too, so that its readers can get a URL, unless its key is to come from its body.
		out.upload = true
	default:
		out.Message.Body = m.Body
	}
	return out, f.Validate(to, &out.Message)
}

// forwardedHeaders counts the hop, and omits the headers that only apply in the source topic.
func forwardedHeaders(m *Message) map[string]string {
	headers := map[string]string{queue.HeaderHops: strconv.Itoa(m.Hops)}
	for name, value := range m.Headers.All() {
		switch name {
		case queue.HeaderHops, queue.HeaderRedriveSourceID, queue.HeaderRedriveMoved, queue.HeaderRedriveSubscription,
			queue.HeaderRedriveFirstID, queue.HeaderJobID, headerSQSDelayed, record.HeaderPublished:
		default:
			headers[name] = value
		}
	}
	if _, named := headers[queue.HeaderName]; named && queue.ValidateHeaders("headers", headers) != nil {
		delete(headers, queue.HeaderName) // it must not take the room of the hop count
	}
	return headers
}

// checkDestination validates a trigger that forwards a subscription of m to the named topic.
func (s *Service) checkDestination(ctx context.Context, m *catalog.Map, sub *record.Subscription, name string) error {
	to, err := openDestination(ctx, s.Catalog.Reload, name)
	switch {
	case queue.Is(err, queue.KindNotFound): // the request names two topics, so say which one is missing
		return &queue.Error{
			Op: "set trigger", Kind: queue.KindNotFound, Code: queue.CodeTopicNotFound, Field: "forward.topic", Err: err,
			Message: fmt.Sprintf("forward.topic: there is no topic %q", name),
		}
	case err != nil:
		return err
	case to.ID() == m.ID():
		return queue.Invalid("forward.topic", nil, "is the subscription's own topic")
	case !sub.OrderedByKey():
		return queue.Invalid("forward", nil, "keeps the order of each key, so it needs a subscription that was created with the ordering \"key\"")
	}
	if err := to.CheckWriter("forward", ""); err != nil || len(sub.Filter.Headers) > 0 {
		return err
	}
	return s.rejectCycle(ctx, m, to)
}

// rejectCycle returns an error if every message of to is forwarded back to source. Forwards with filters may form a
// cycle that no message follows, so they are left to max_hops.
func (s *Service) rejectCycle(ctx context.Context, source, to *catalog.Map) error {
	reached, seen := []*catalog.Map{to}, make(map[string]bool)
	for i := 0; i < len(reached); i++ {
		for _, sub := range reached[i].Triggered() {
			name := sub.Trigger.Topic
			if name == "" || len(sub.Filter.Headers) > 0 || seen[name] || len(seen) == maxCycleSearch {
				continue
			}
			seen[name] = true
			next, err := s.Catalog.Reload(ctx, name)
			switch {
			case queue.Is(err, queue.KindNotFound):
			case err != nil:
				return err
			case next.ID() == source.ID():
				return queue.Invalid("forward.topic", nil, "would form a cycle, because its messages are forwarded to this topic")
			default:
				reached = append(reached, next)
			}
		}
	}
	return nil
}

package target

import (
	"cmp"
	"context"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsfilter"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// subscriber has what the targets of SNS subscriptions share: filtering, rendering and dead letters.
type subscriber struct {
	record.SNSSubscription
	targets *Targets
	filter  *snsfilter.Policy
	// deadLetterQueue is the name of the RedrivePolicy's queue, or "".
	deadLetterQueue string
}

// notification is a message that has passed a subscriber's filter policy. Its Body and Attributes are those to deliver.
type notification struct {
	snsmsg.Message
	// source is the batch's message at index.
	source *trigger.Message
	index  int
	// size is that of the body and the attributes without an envelope.
	size int
}

func newNotification(content snsmsg.Message, source *trigger.Message, index int) notification {
	n := notification{Message: content, source: source, index: index, size: len(content.Body)}
	for _, a := range content.Attributes {
		n.size += len(a.Name) + len(a.Type) + len(a.Value)
	}
	return n
}

func (t *Targets) subscriber(c record.SNSSubscription) (_ trigger.Target, err error) {
	s := &subscriber{SNSSubscription: c, targets: t}
	s.BaseURL = strings.TrimSuffix(cmp.Or(t.o.SNSLinkURL, c.BaseURL, t.o.BaseURL), "/")
	if c.FilterPolicy != "" {
		if s.filter, err = snsfilter.Parse(c.FilterPolicy, c.FilterPolicyScope); err != nil {
			return nil, queue.Invalid("FilterPolicy", nil, "is invalid: %v", err)
		}
	}
	if c.RedrivePolicy != "" {
		s.deadLetterQueue = awsarn.QueueName(awsarn.RedriveTarget(c.RedrivePolicy))
		if s.deadLetterQueue == "" {
			return nil, queue.Invalid("RedrivePolicy", nil, "must have a queue's ARN as its deadLetterTargetArn")
		}
	}
	if t.transports[c.Protocol] != nil {
		return t.httpSubscriber(s)
	}
	if c.Protocol == "lambda" {
		return t.functionSubscriber(s)
	}
	if c.IsUndeliverable() {
		return discardingSubscriber{}, nil
	}
	name := awsarn.QueueName(c.Endpoint)
	if name == "" {
		return nil, queue.Invalid("Endpoint", nil, "must be a queue's ARN")
	}
	return &queueSubscriber{s, name}, nil
}

// discardingSubscriber stands for a mail address or a phone in test mode.
type discardingSubscriber struct{}

// Deliver implements trigger.Target.
func (discardingSubscriber) Deliver(context.Context, trigger.Batch) trigger.Result {
	return trigger.Result{NoneDelivered: true}
}

// Accepts implements trigger.Filter.
func (s *subscriber) Accepts(subscription string, m *trigger.Message) bool {
	if trigger.IsReturnedDeadLetter(m) { // it has passed the filter policy before
		return true
	}
	if recipient, ok := m.Headers.Get(snsmsg.HeaderConfirm); ok {
		return recipient == subscription
	}
	// A body that is too large to be read cannot be filtered either. It passes, so that its rejection is counted.
	if s.filter == nil || m.Reference != nil {
		return true
	}
	key := "attributes"
	if s.filter.OnBody() {
		key = s.Protocol // a structured message has a body for each protocol
	}
	return s.filter.Match(trigger.Memoize(m, key, func() snsfilter.Fields {
		content := snsmsg.Decode(m.Headers, m.Body)
		return s.filter.FieldsOf(content.Attributes, content.BodyFor(s.Protocol))
	}))
}

// notifications filters and renders the messages of a batch.
func (s *subscriber) notifications(ctx context.Context, b *trigger.Batch) ([]notification, error) {
	all := make([]notification, 0, len(b.Messages))
	for i := range b.Messages {
		m := &b.Messages[i]
		if trigger.IsReturnedDeadLetter(m) {
			all = append(all, restoreNotification(m, i))
			continue
		}
		if _, isConfirmation := m.Headers.Get(snsmsg.HeaderConfirm); isConfirmation || !s.Accepts(b.Subscription, m) {
			continue
		}
		content := snsmsg.Decode(m.Headers, m.Body)
		content.Body = content.BodyFor(s.Protocol)
		all = append(all, newNotification(content, m, i))
	}
	if s.RawMessageDelivery || len(all) == 0 {
		return all, nil
	}
	return all, s.wrap(ctx, b, all)
}

// wrap moves the content of each notification into an envelope.
func (s *subscriber) wrap(ctx context.Context, b *trigger.Batch, all []notification) error {
	template := snsmsg.Envelope{
		Type: snsmsg.TypeNotification, TopicARN: s.TopicARN, UnsubscribeURL: s.BaseURL + "/?Action=Unsubscribe&SubscriptionArn=" + s.arn(b),
	}
	if b.Ordered {
		for i := range all {
			n := &all[i]
			e := n.envelope(template)
			e.SequenceNumber = sequenceNumber(n.source)
			n.Body, n.Attributes = e.JSON(), nil
		}
		return nil
	}
	signer, err := s.prepareSigning(ctx, b, &template)
	if err != nil {
		return err
	}
	return parallel.Try(len(all), func(i int) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		n := &all[i]
		e := n.envelope(template)
		err := signer.Sign(&e)
		n.Body, n.Attributes = e.JSON(), nil
		return err
	})
}

// envelope adds the notification's content to e. Only native producers can store texts that are not UTF-8.
func (n *notification) envelope(e snsmsg.Envelope) snsmsg.Envelope {
	e.MessageID = messageID(n.source)
	e.Timestamp = snsmsg.Timestamp(n.source.Created)
	e.Subject = strings.ToValidUTF8(n.Subject, "")
	e.Message, _ = asText(n.Body)
	e.Attributes = n.Attributes
	return e
}

// prepareSigning returns the signer, and sets the fields that tell a receiver how to verify an envelope.
func (s *subscriber) prepareSigning(ctx context.Context, b *trigger.Batch, e *snsmsg.Envelope) (*snsmsg.Signer, error) {
	deps := trigger.ForwarderOf(b).Deps()
	signer, err := s.targets.keyring.LoadOrCreate(ctx, deps.Meta, deps.IDs)
	if err != nil {
		return nil, err
	}
	s.setCertificate(e, trigger.ForwarderOf(b).Source, signer)
	return signer, nil
}

func (s *subscriber) setCertificate(e *snsmsg.Envelope, m *catalog.Map, signer *snsmsg.Signer) {
	e.SignatureVersion = cmp.Or(topicAttribute(m, "SignatureVersion"), "1")
	e.SigningCertURL = strings.TrimSuffix(cmp.Or(s.targets.o.SNSCertificateURL, s.BaseURL), "/") + signer.CertificatePath
}

func (s *subscriber) arn(b *trigger.Batch) string { return s.TopicARN + ":" + b.Subscription }

func topicAttribute(m *catalog.Map, name string) string {
	if topic := m.Topic.Config.SNS; topic != nil {
		return topic.Attributes[name]
	}
	return ""
}

func identityOf(m *trigger.Message) sqsmsg.Identity {
	return sqsmsg.IdentityOf(m.ID, m.Created, m.Headers)
}

// messageID returns the MessageId that Publish returned.
func messageID(m *trigger.Message) string {
	if origin, ok := originOf(m); ok {
		return origin.MessageID
	}
	return string(identityOf(m).AppendMessageID(make([]byte, 0, 36)))
}

// sequenceNumber returns the SequenceNumber that Publish returned.
func sequenceNumber(m *trigger.Message) string {
	if origin, ok := originOf(m); ok {
		return origin.SequenceNumber
	}
	return identityOf(m).SequenceNumber(m.ClaimedFrom)
}

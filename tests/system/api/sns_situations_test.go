package api

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path"
	"slices"
	"sync"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sns"
	snstypes "github.com/aws/aws-sdk-go-v2/service/sns/types"
	sqstypes "github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestSNSRawDeliveryKeepsAttributes(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		topic := s.createTopic("orders", nil)
		q := s.subscribeQueue(topic, "billing", rawDelivery())
		s.publish(&sns.PublishInput{TopicArn: topic, Message: new("body"), MessageAttributes: map[string]snstypes.MessageAttributeValue{
			"text":   {DataType: new("String"), StringValue: new("<ü>")},
			"number": {DataType: new("Number.java.lang.Integer"), StringValue: new("17")},
			"bytes":  {DataType: new("Binary"), BinaryValue: []byte{0, 255}},
		}})
		m := s.drainOne(q)
		s.wantEqual("body", *m.Body, "body")
		s.wantEqual("attributes", m.MessageAttributes, map[string]sqstypes.MessageAttributeValue{
			"text":   {DataType: new("String"), StringValue: new("<ü>")},
			"number": {DataType: new("Number.java.lang.Integer"), StringValue: new("17")},
			"bytes":  {DataType: new("Binary"), BinaryValue: []byte{0, 255}},
		})
	})
}

func TestSNSSubscribeAppliesItsAttributes(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		attributes := map[string]string{
			"RawMessageDelivery": "true", "FilterPolicy": `{"color":["red"]}`, "FilterPolicyScope": "MessageAttributes",
			"RedrivePolicy": `{"deadLetterTargetArn":"arn:aws:sqs:eu-west-1:000000000000:dead"}`,
		}
		topic := s.createTopic("orders", nil)
		q := s.subscribeQueue(topic, "billing", attributes)
		stored := s.subscriptionAttributes(q.subscription)
		for name, want := range attributes {
			s.wantEqual(name, stored[name], want)
		}
		s.publishColors(topic, "blue", "red")
		s.wantEqual("bodies", s.drainBodies(q), []string{"red"})
	})
}

func TestSNSRawMessageDeliveryIgnoresCase(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		topic := s.createTopic("orders", nil)
		q := s.subscribeQueue(topic, "billing", map[string]string{"RawMessageDelivery": "True"})
		s.wantEqual("attribute", s.subscriptionAttributes(q.subscription)["RawMessageDelivery"], "true")
		s.publish(&sns.PublishInput{TopicArn: topic, Message: new("raw")})
		s.wantEqual("bodies", s.drainBodies(q), []string{"raw"})

		s.setSubscriptionAttribute(q.subscription, "RawMessageDelivery", "False")
		s.publish(&sns.PublishInput{TopicArn: topic, Message: new("enveloped")})
		s.wantEqual("message", s.envelope(*s.drainOne(q).Body)["Message"], "enveloped")
	})
}

func TestSNSSubscribingTwiceDeliversOnce(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		topic := s.createTopic("orders", nil)
		q := s.subscribeQueue(topic, "billing", rawDelivery())
		s.wantEqual("second subscription", s.subscribeQueue(topic, "billing", rawDelivery()), q)
		s.publishColors(topic, "red")
		s.wantEqual("bodies", s.drainBodies(q), []string{"red"})
	})
}

func TestSNSFilterPolicyIsApplied(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		topic := s.createTopic("orders", nil)
		q := s.subscribeQueue(topic, "billing", rawDelivery())
		for _, step := range []struct {
			policy string
			want   []string
		}{
			{`{"color":["red"]}`, []string{"red"}},
			{`{"color":[{"anything-but":"red"}]}`, []string{"blue", "green"}},
			{`{}`, []string{"blue", "green", "none", "red"}},
		} {
			s.setSubscriptionAttribute(q.subscription, "FilterPolicy", step.policy)
			s.publishColors(topic, "blue", "green", "red")
			s.publish(&sns.PublishInput{TopicArn: topic, Message: new("none")})
			s.wantEqual(step.policy, slices.Sorted(slices.Values(s.drainBodies(q))), step.want)
		}
	})
}

func TestSNSBodyFilterMatchesInsideArrays(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		topic := s.createTopic("uploads", nil)
		q := s.subscribeQueue(topic, "images", map[string]string{
			"RawMessageDelivery": "true", "FilterPolicyScope": "MessageBody",
			"FilterPolicy": `{"Records":{"eventName":[{"prefix":"ObjectCreated:"}],"s3":{"object":{"key":[{"suffix":".png"}]}}}}`,
		})
		const (
			image    = `{"eventName":"ObjectCreated:Put","s3":{"object":{"key":"a.png"}}}`
			text     = `{"eventName":"ObjectCreated:Put","s3":{"object":{"key":"a.txt"}}}`
			removal  = `{"eventName":"ObjectRemoved:Delete","s3":{"object":{"key":"a.png"}}}`
			matching = `{"Records":[` + text + `,` + image + `]}`
		)
		for _, body := range []string{`{"Records":[` + text + `]}`, `{"Records":[` + removal + `]}`, `{"Records":[]}`, "not JSON", matching} {
			s.publish(&sns.PublishInput{TopicArn: topic, Message: &body})
		}
		s.wantEqual("bodies", s.drainBodies(q), []string{matching})
	})
}

func TestSNSFIFODeliversWhenOnlyTheTopicDeduplicatesByContent(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		topic := s.createTopic("orders.fifo", map[string]string{"FifoTopic": "true", "ContentBasedDeduplication": "true"})
		q := s.subscribeQueue(topic, "billing.fifo", rawDelivery())
		for _, body := range []string{"a", "b", "a", "c"} {
			s.publish(&sns.PublishInput{TopicArn: topic, Message: &body, MessageGroupId: new("g")})
		}
		var bodies []string
		for _, m := range s.drain(q) {
			bodies = append(bodies, *m.Body)
			s.wantEqual("deduplication ID", m.Attributes["MessageDeduplicationId"], fmt.Sprintf("%x", sha256.Sum256([]byte(*m.Body))))
		}
		s.wantEqual("bodies", bodies, []string{"a", "b", "c"})
	})
}

func TestSNSPassesOnGroupAndDeduplicationIDs(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		topic := s.createTopic("orders.fifo", map[string]string{"FifoTopic": "true"})
		queues := []subscribedQueue{s.subscribeQueue(topic, "raw.fifo", rawDelivery()), s.subscribeQueue(topic, "enveloped.fifo", nil)}
		s.publish(&sns.PublishInput{TopicArn: topic, Message: new("body"), MessageGroupId: new("customer-1"), MessageDeduplicationId: new("order-7")})
		for _, q := range queues {
			attributes := s.drainOne(q).Attributes
			s.wantEqual("group in "+q.url, attributes["MessageGroupId"], "customer-1")
			s.wantEqual("deduplication ID in "+q.url, attributes["MessageDeduplicationId"], "order-7")
		}
	})
}

// Concurrent publishers share one group, so only the topic's sequence numbers determine the order.
func TestSNSFIFOQueuesGetTheSameOrder(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		topic := s.createTopic("orders.fifo", map[string]string{"FifoTopic": "true", "ContentBasedDeduplication": "true"})
		queues := []subscribedQueue{s.subscribeQueue(topic, "billing.fifo", rawDelivery()), s.subscribeQueue(topic, "shipping.fifo", rawDelivery())}
		const messages, publishers = 40, 4
		sequences := make([]string, messages) // by body, padded so that they sort as numbers
		var group sync.WaitGroup
		for first := range publishers {
			group.Go(func() {
				for i := first; i < messages; i += publishers {
					out, err := s.sns.Publish(s.Context(), &sns.PublishInput{TopicArn: topic, Message: new(fmt.Sprint(i)), MessageGroupId: new("g")})
					if err != nil {
						s.Error(err)
						return
					}
					sequences[i] = fmt.Sprintf("%040s", *out.SequenceNumber)
				}
			})
		}
		group.Wait()
		var want []string
		for _, sequence := range slices.Sorted(slices.Values(sequences)) {
			want = append(want, fmt.Sprint(slices.Index(sequences, sequence)))
		}
		for _, q := range queues {
			s.wantEqual(q.url, s.drainBodies(q), want)
		}
	})
}

func TestSNSMissingTopicIsNotFound(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		deleted := s.createTopic("deleted", nil)
		s.subscribeQueue(deleted, "billing", nil)
		s.publishColors(deleted, "red") // puts the topic into the server's cache
		_, err := s.sns.DeleteTopic(s.Context(), &sns.DeleteTopicInput{TopicArn: deleted})
		s.check(err)

		// There is a queue named billing, but there has never been such a topic.
		for _, topic := range []*string{deleted, new("arn:aws:sns:eu-west-1:000000000000:billing")} {
			wantNotFound := func(_ any, err error) {
				s.Helper()
				if !errors.As(err, new(*snstypes.NotFoundException)) {
					s.Errorf("%s: got %v, want NotFound", *topic, err)
				}
			}
			wantNotFound(s.sns.Publish(s.Context(), &sns.PublishInput{TopicArn: topic, Message: new("body")}))
			wantNotFound(s.sns.PublishBatch(s.Context(), &sns.PublishBatchInput{
				TopicArn: topic, PublishBatchRequestEntries: []snstypes.PublishBatchRequestEntry{{Id: new("a"), Message: new("body")}},
			}))
			wantNotFound(s.sns.Subscribe(s.Context(), &sns.SubscribeInput{
				TopicArn: topic, Protocol: new("sqs"), Endpoint: new("arn:aws:sqs:eu-west-1:000000000000:billing"),
			}))
		}
	})
}

func TestSNSSignaturesMatchTheServedCertificate(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		for version, algorithm := range map[string]x509.SignatureAlgorithm{"1": x509.SHA1WithRSA, "2": x509.SHA256WithRSA} {
			topic := s.createTopic("orders-"+version, map[string]string{"SignatureVersion": version})
			q := s.subscribeQueue(topic, "billing", nil)
			id := s.publish(&sns.PublishInput{TopicArn: topic, Message: new("<größe>"), Subject: new("news")})
			envelope := s.envelope(*s.drainOne(q).Body)
			s.wantEqual("version", envelope["SignatureVersion"], version)
			s.wantEqual("extension of the certificate's URL", path.Ext(envelope["SigningCertURL"]), ".pem")

			block, rest := pem.Decode(s.get(envelope["SigningCertURL"]))
			s.wantEqual("text besides the certificate", string(rest), "")
			certificate, err := x509.ParseCertificate(block.Bytes)
			s.check(err)
			signature, err := base64.StdEncoding.DecodeString(envelope["Signature"])
			s.check(err)
			signed := fmt.Appendf(nil, "Message\n<größe>\nMessageId\n%s\nSubject\nnews\nTimestamp\n%s\nTopicArn\n%s\nType\nNotification\n",
				id, envelope["Timestamp"], *topic)
			s.check(certificate.CheckSignature(algorithm, signed, signature))
		}
	})
}

// This test runs in real time, because the server reaches the subscriber over a socket.
func TestSNSHTTPSubscriberReceivesAfterConfirmation(t *testing.T) {
	t.Parallel()
	type call struct {
		header http.Header
		body   string
	}
	calls := make(chan call, 10)
	subscriber := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a truncated body fails to decode
		calls <- call{r.Header, string(body)}
	}))
	t.Cleanup(subscriber.Close)
	var config server.Config
	config.Triggers.Allow = []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}
	s := newSituation(t, config)

	topic := s.createTopic("orders", nil)
	out, err := s.sns.Subscribe(s.Context(), &sns.SubscribeInput{TopicArn: topic, Protocol: new("http"), Endpoint: &subscriber.URL})
	s.check(err)
	s.wantEqual("ARN", *out.SubscriptionArn, "pending confirmation")
	confirmation := wait.Receive(t, "the confirmation request", calls)
	s.wantEqual("type", confirmation.header.Get("x-amz-sns-message-type"), "SubscriptionConfirmation")
	s.publish(&sns.PublishInput{TopicArn: topic, Message: new("too early")})
	s.get(s.envelope(confirmation.body)["SubscribeURL"])

	id := s.publish(&sns.PublishInput{TopicArn: topic, Message: new("confirmed")})
	notification := wait.Receive(t, "the notification", calls)
	s.wantEqual("message", s.envelope(notification.body)["Message"], "confirmed")
	for name, want := range map[string]string{"x-amz-sns-message-type": "Notification", "x-amz-sns-message-id": id, "x-amz-sns-topic-arn": *topic} {
		s.wantEqual(name, notification.header.Get(name), want)
	}
	attributes := s.subscriptionAttributes(notification.header.Get("x-amz-sns-subscription-arn"))
	s.wantEqual("PendingConfirmation", attributes["PendingConfirmation"], "false")
}

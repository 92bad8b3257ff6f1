package api

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	snstypes "github.com/aws/aws-sdk-go-v2/service/sns/types"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	sqstypes "github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// situation is a server on memory stores, and AWS clients that reach it over an in-memory network.
type situation struct {
	*testing.T
	url  string
	http *http.Client
	sns  *sns.Client
	sqs  *sqs.Client
}

// simulateSituation runs a test in a synctest bubble, where an empty long poll takes no time.
func simulateSituation(t *testing.T, test func(s *situation)) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) { test(newSituation(t, server.Config{})) })
}

func newSituation(t *testing.T, config server.Config) *situation {
	stores, listener := teststore.New(t, teststore.Options{RealTime: true}), memnet.Listen()
	s := &situation{T: t, http: &http.Client{Transport: &http.Transport{DialContext: listener.DialContext}}}
	config.Listen = "127.0.0.1:0"
	running, err := server.Start(t.Context(), server.Options{
		Config: config, Meta: stores.Meta, Blob: stores.Blob, Presigner: teststore.Presigner{}, Listener: listener, Profile: testsys.Profile(t),
	})
	s.check(err)
	t.Cleanup(func() {
		s.http.CloseIdleConnections()
		s.check(running.Close(context.Background()))
	})
	s.url = running.URL()
	clients := aws.Config{
		BaseEndpoint: &s.url, Region: "eu-west-1", HTTPClient: s.http, RetryMaxAttempts: 1,
		Credentials: credentials.NewStaticCredentialsProvider("key", "secret", ""),
	}
	s.sns, s.sqs = sns.NewFromConfig(clients), sqs.NewFromConfig(clients)
	return s
}

func (s *situation) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *situation) wantEqual(what string, got, want any) {
	s.Helper()
	if !reflect.DeepEqual(got, want) {
		s.Fatalf("%s:\ngot  %+v\nwant %+v", what, got, want)
	}
}

// createTopic returns the topic's ARN.
func (s *situation) createTopic(name string, attributes map[string]string) *string {
	s.Helper()
	out, err := s.sns.CreateTopic(s.Context(), &sns.CreateTopicInput{Name: &name, Attributes: attributes})
	s.check(err)
	return out.TopicArn
}

// subscribedQueue has the URL of a queue and the ARN of its subscription.
type subscribedQueue struct{ url, subscription string }

// subscribeQueue creates a queue, unless it exists, and subscribes it. A FIFO queue does not deduplicate by content.
func (s *situation) subscribeQueue(topic *string, name string, attributes map[string]string) subscribedQueue {
	s.Helper()
	create := &sqs.CreateQueueInput{QueueName: &name}
	if strings.HasSuffix(name, ".fifo") {
		create.Attributes = map[string]string{"FifoQueue": "true"}
	}
	created, err := s.sqs.CreateQueue(s.Context(), create)
	s.check(err)
	out, err := s.sns.Subscribe(s.Context(), &sns.SubscribeInput{
		TopicArn: topic, Protocol: new("sqs"), Endpoint: new("arn:aws:sqs:eu-west-1:000000000000:" + name), Attributes: attributes,
	})
	s.check(err)
	return subscribedQueue{url: *created.QueueUrl, subscription: *out.SubscriptionArn}
}

func rawDelivery() map[string]string { return map[string]string{"RawMessageDelivery": "true"} }

func (s *situation) subscriptionAttributes(arn string) map[string]string {
	s.Helper()
	out, err := s.sns.GetSubscriptionAttributes(s.Context(), &sns.GetSubscriptionAttributesInput{SubscriptionArn: &arn})
	s.check(err)
	return out.Attributes
}

func (s *situation) setSubscriptionAttribute(arn, name, value string) {
	s.Helper()
	_, err := s.sns.SetSubscriptionAttributes(s.Context(), &sns.SetSubscriptionAttributesInput{
		SubscriptionArn: &arn, AttributeName: &name, AttributeValue: &value,
	})
	s.check(err)
}

// publish returns the message's ID.
func (s *situation) publish(in *sns.PublishInput) string {
	s.Helper()
	out, err := s.sns.Publish(s.Context(), in)
	s.check(err)
	return *out.MessageId
}

// publishColors publishes each color as both the body and the attribute "color" of a message.
func (s *situation) publishColors(topic *string, colors ...string) {
	s.Helper()
	for _, color := range colors {
		s.publish(&sns.PublishInput{TopicArn: topic, Message: &color, MessageAttributes: map[string]snstypes.MessageAttributeValue{
			"color": {DataType: new("String"), StringValue: &color},
		}})
	}
}

// drain receives and deletes messages until a long poll is empty.
func (s *situation) drain(q subscribedQueue) (all []sqstypes.Message) {
	s.Helper()
	for {
		out, err := s.sqs.ReceiveMessage(s.Context(), &sqs.ReceiveMessageInput{
			QueueUrl: &q.url, MaxNumberOfMessages: 10, WaitTimeSeconds: 5,
			MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []sqstypes.MessageSystemAttributeName{"All"},
		})
		s.check(err)
		if len(out.Messages) == 0 {
			return all
		}
		for _, m := range out.Messages {
			_, err = s.sqs.DeleteMessage(s.Context(), &sqs.DeleteMessageInput{QueueUrl: &q.url, ReceiptHandle: m.ReceiptHandle})
			s.check(err)
		}
		all = append(all, out.Messages...)
	}
}

func (s *situation) drainOne(q subscribedQueue) sqstypes.Message {
	s.Helper()
	messages := s.drain(q)
	s.wantEqual("number of messages", len(messages), 1)
	return messages[0]
}

func (s *situation) drainBodies(q subscribedQueue) (bodies []string) {
	s.Helper()
	for _, m := range s.drain(q) {
		bodies = append(bodies, *m.Body)
	}
	return bodies
}

// envelope decodes an envelope that has no message attributes.
func (s *situation) envelope(body string) (fields map[string]string) {
	s.Helper()
	s.check(json.Unmarshal([]byte(body), &fields))
	return fields
}

// get fetches a URL from an envelope. The URL must point to the server.
func (s *situation) get(url string) []byte {
	s.Helper()
	if !strings.HasPrefix(url, s.url+"/") {
		s.Fatalf("%s does not point to %s", url, s.url)
	}
	response, err := s.http.Get(url)
	s.check(err)
	body, err := io.ReadAll(response.Body)
	s.check(err)
	s.check(response.Body.Close())
	s.wantEqual("status of "+url, response.StatusCode, http.StatusOK)
	return body
}

package api

import (
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
)

// postRaw posts a body to the raw route of a topic, as a form, and returns the status.
func (s *situation) postRaw(topic, query, body string, headers ...string) int {
	s.Helper()
	req, err := http.NewRequestWithContext(s.Context(), http.MethodPost, s.url+"/v1/topics/"+topic+"/raw?"+query, strings.NewReader(body))
	s.check(err)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded") // as in the Query protocol of SQS
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	resp, err := s.http.Do(req)
	s.check(err)
	_, err = io.Copy(io.Discard, resp.Body)
	s.check(err)
	s.check(resp.Body.Close())
	return resp.StatusCode
}

func (s *situation) postRawBodies(topic, query string, bodies ...string) {
	s.Helper()
	for _, body := range bodies {
		s.wantEqual("status", s.postRaw(topic, query, body), http.StatusOK)
	}
}

func (s *situation) queueWith(name string, attributes map[string]string) subscribedQueue {
	s.Helper()
	created, err := s.sqs.CreateQueue(s.Context(), &sqs.CreateQueueInput{QueueName: &name, Attributes: attributes})
	s.check(err)
	return subscribedQueue{url: *created.QueueUrl}
}

func TestRawMessageInAStandardQueue(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		q := s.queueWith("events", nil)
		s.postRawBodies("events", "", "Action=PurgeQueue")
		m := s.drainOne(q)
		s.wantEqual("body", *m.Body, "Action=PurgeQueue")
		s.wantEqual("content type", *m.MessageAttributes["content-type"].StringValue, "application/x-www-form-urlencoded")

		s.postRawBodies("events", "", "\x00\xff")
		m = s.drainOne(q)
		s.wantEqual("binary body", *m.Body+" "+*m.MessageAttributes["spillway-body-encoding"].StringValue, "AP8= base64")

		s.postRawBodies("events", "", "")
		s.wantEqual("empty body", s.drainBodies(q), []string{""})

		s.postRawBodies("events", "delay=8", "later")
		s.wantEqual("before the delay", len(s.drain(q)), 0)
		s.wantEqual("after the delay", s.drainBodies(q), []string{"later"})
	})
}

func TestRawMessageInAFIFOQueue(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		q := s.queueWith("events.fifo", map[string]string{"FifoQueue": "true", "ContentBasedDeduplication": "true"})
		s.postRawBodies("events.fifo", "key=bucket", "a", "b", "a")
		_, err := s.sqs.SendMessage(s.Context(), &sqs.SendMessageInput{QueueUrl: &q.url, MessageBody: new("b"), MessageGroupId: new("bucket")})
		s.check(err)
		s.postRawBodies("events.fifo", "key=bucket&dedup_id=own", "a", "c")
		var got []string
		for _, m := range s.drain(q) {
			got = append(got, m.Attributes["MessageGroupId"]+" "+*m.Body)
		}
		s.wantEqual("messages", got, []string{"bucket a", "bucket b", "bucket a"})

		s.wantEqual("status with a delay", s.postRaw("events.fifo", "key=bucket&delay=1", "x"), http.StatusBadRequest)
		s.postRawBodies("events.fifo", "", "no group")
		s.wantEqual("without a key", s.drainBodies(q), []string{"no group"})

		_, err = s.sqs.PurgeQueue(s.Context(), &sqs.PurgeQueueInput{QueueUrl: &q.url})
		s.check(err)
		time.Sleep(time.Minute)
		s.postRawBodies("events.fifo", "key=bucket", "a")
		s.wantEqual("after a purge, which clears the IDs", s.drainBodies(q), []string{"a"})
	})
}

func TestRawMessageDoesNotOvertakeInAFIFOQueue(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		q := s.queueWith("slow.fifo", map[string]string{"FifoQueue": "true", "DelaySeconds": "60"})
		s.postRawBodies("slow.fifo", "key=k&delay=0", "first")
		_, err := s.sqs.SetQueueAttributes(s.Context(), &sqs.SetQueueAttributesInput{QueueUrl: &q.url, Attributes: map[string]string{"DelaySeconds": "0"}})
		s.check(err)
		s.postRawBodies("slow.fifo", "key=k", "second")
		s.wantEqual("during the delay", len(s.drain(q)), 0)
		time.Sleep(time.Minute)
		got := s.drain(q)
		s.wantEqual("number of messages", len(got), 2)
		s.wantEqual("bodies", *got[0].Body+" "+*got[1].Body, "first second")
		s.wantEqual("sequence numbers increase", got[0].Attributes["SequenceNumber"] < got[1].Attributes["SequenceNumber"], true)
	})
}

func TestRawMessageInAnSNSTopic(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		topic := s.createTopic("hooks", nil)
		all := s.subscribeQueue(topic, "all", nil)
		pushes := s.subscribeQueue(topic, "pushes", map[string]string{"RawMessageDelivery": "true", "FilterPolicy": `{"x-event":["push"]}`})
		for _, event := range []string{"push", "tag"} {
			s.wantEqual("status", s.postRaw("hooks.sns", "headers=X-Event", "a "+event, "X-Event", event), http.StatusOK)
		}
		s.wantEqual("filtered", s.drainBodies(pushes), []string{"a push"})
		s.postRawBodies("hooks.sns", "", "", "\x00\xff")
		var messages []string
		for _, body := range s.drainBodies(all) {
			var envelope struct{ Message string }
			s.check(json.Unmarshal([]byte(body), &envelope))
			messages = append(messages, envelope.Message)
		}
		slices.Sort(messages)
		s.wantEqual("in envelopes", messages, []string{"", "AP8=", "a push", "a tag"})

		fifo := s.createTopic("hooks.fifo", map[string]string{
			"FifoTopic": "true", "ContentBasedDeduplication": "true", "FifoThroughputScope": "MessageGroup",
		})
		ordered := s.subscribeQueue(fifo, "ordered.fifo", rawDelivery())
		s.postRawBodies("hooks.fifo.sns", "key=k", "a", "b", "a")
		s.wantEqual("deduplicated", s.drainBodies(ordered), []string{"a", "b"})
	})
}

func TestRawRouteRefusesOtherSites(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		q := s.queueWith("events", nil)
		s.wantEqual("status", s.postRaw("events", "", "x", "Sec-Fetch-Site", "cross-site"), http.StatusForbidden)
		s.wantEqual("status without HTTPS", s.postRaw("events", "", "x", "Origin", "http://other.test"), http.StatusForbidden)
		s.wantEqual("number of messages", len(s.drain(q)), 0)
	})
}

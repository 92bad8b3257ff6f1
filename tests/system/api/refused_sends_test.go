package api

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// putCounter counts the uploads of a client.
type putCounter struct{ atomic.Int64 }

func (c *putCounter) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/objects/") {
		c.Add(1)
	}
	return http.DefaultTransport.RoundTrip(r)
}

// eachKindOfProducer runs a test with a Producer of each kind that uploads bodies above 100 bytes to the topic "t".
func eachKindOfProducer(t *testing.T, test func(t *testing.T, c *client.Client, p *client.Producer, puts *putCounter)) {
	for name, o := range map[string]client.ProducerOptions{"default": {}, "ordered": {Ordered: true}, "by reference": {ByReference: true, Linger: -1}} {
		t.Run(name, func(t *testing.T) {
			s, puts := startServer(t), new(putCounter)
			s.must("PUT", "/v1/topics/t", map[string]any{"partition_key": "$.customer", "default_ttl": 60}, nil)
			c, err := client.New(s.url, client.Options{HTTPClient: &http.Client{Transport: puts}})
			if err != nil {
				t.Fatal(err)
			}
			o.ReferenceAbove = 100
			p, err := client.NewProducer(c, "t", o)
			if err != nil {
				t.Fatal(err)
			}
			test(t, c, p, puts)
			_ = p.Close(wait.Context(t)) // it repeats the errors of the messages
		})
	}
}

func TestProducerDerivesTheKeyOfAnUpload(t *testing.T) {
	eachKindOfProducer(t, func(t *testing.T, c *client.Client, p *client.Producer, puts *putCounter) {
		padding := strings.Repeat(" ", 200)
		send := func(m client.Message, want string) {
			t.Helper()
			before := puts.Load()
			sent, err := p.SendSync(t.Context(), m)
			if err != nil {
				t.Fatal(err)
			}
			got, err := c.GetMessage(t.Context(), "t", sent.ID)
			if err != nil {
				t.Fatal(err)
			}
			if uploads := puts.Load() - before; string(got.Key) != want || uploads != 1 {
				t.Errorf("got the key %q after %d uploads, want %q after one", got.Key, uploads, want)
			}
		}
		send(client.Message{Body: []byte(padding + `{"customer":7.0}`)}, "7")
		send(client.Message{Body: []byte(padding + `{"customer":7}`), DeliverAt: time.Now().Add(-time.Hour)}, "7")
		send(client.Message{Body: []byte(padding + `{"customer":7}`), Key: []byte("own")}, "own")
		send(client.Message{Body: []byte(padding), DedupID: "d", Copy: true}, "")
		if _, err := c.UpdateTopic(t.Context(), "t", client.TopicPatch{PartitionKey: new("$.other")}); err != nil {
			t.Fatal(err)
		}
		send(client.Message{Body: []byte(padding + `{"customer":7,"other":"o"}`)}, "o")
	})
}

func TestProducerIsRefusedBeforeItUploads(t *testing.T) {
	eachKindOfProducer(t, func(t *testing.T, _ *client.Client, p *client.Producer, puts *putCounter) {
		body := make([]byte, 200)
		_, dedupErr := p.SendSync(t.Context(), client.Message{Body: body, DedupID: "d"})
		_, delayErr := p.SendSync(t.Context(), client.Message{Body: body, Delay: new(time.Minute)})
		// Above 16 MiB, so it would be a multipart upload.
		future, keyErr := p.SendReader(t.Context(), client.Message{}, io.MultiReader(), 20<<20, client.UploadOptions{})
		if keyErr == nil {
			_, keyErr = future.Wait(t.Context())
		}
		for field, err := range map[string]error{"dedup_id": dedupErr, "delay": delayErr, "key": keyErr} {
			if !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), field) {
				t.Errorf("got %v, want an invalid %s", err, field)
			}
		}
		if n := puts.Load(); n != 0 {
			t.Errorf("%d bodies were uploaded", n)
		}
	})
}

func (s *situation) native() *client.Client {
	s.Helper()
	c, err := client.New(s.url, client.Options{HTTPClient: s.http})
	s.check(err)
	return c
}

func TestFIFOQueueRefusesTheDelayOfANativeMessage(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		c, q := s.native(), s.queueWith("jobs.fifo", map[string]string{"FifoQueue": "true"})
		send := func() client.Result {
			results, err := c.Produce(s.Context(), "jobs.fifo", []client.Message{{Body: []byte("x"), Delay: new(time.Minute)}}, client.Guard{})
			s.check(err)
			return results[0]
		}
		if err := send().Err; !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), "DelaySeconds") {
			s.Errorf("got %v, want a refusal", err)
		}
		s.wantEqual("messages", len(s.drain(q)), 0)
		topic, err := c.GetTopic(s.Context(), "jobs.fifo")
		s.check(err)
		s.wantEqual("delays", *topic.Config.Delays, client.DelaysIgnored)
		_, err = c.CreateTopic(s.Context(), "jobs.fifo", client.TopicConfig{Delays: new(client.DelaysAllowed)})
		s.wantEqual("creation with other delays fails", errors.Is(err, client.ErrTopicExists), true)

		_, err = c.UpdateTopic(s.Context(), "jobs.fifo", client.TopicPatch{Delays: new(client.DelaysAllowed)})
		s.check(err)
		result := send()
		s.check(result.Err)
		s.wantEqual("delay", result.Visible.Sub(result.Created), time.Minute)
	})
}

// A topic that was created with ignored delays may have stored no value.
func TestCreationStoresIgnoredDelaysIfTheTopicHasNone(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		c := s.native()
		for _, step := range []struct{ named, want string }{{"", "allowed"}, {"allowed", "allowed"}, {"ignored", "ignored"}, {"", "ignored"}} {
			var config client.TopicConfig
			if step.named != "" {
				config.Delays = &step.named
			}
			topic, err := c.CreateTopic(s.Context(), "t", config)
			s.check(err)
			s.wantEqual("delays", *topic.Config.Delays, step.want)
		}
		results, err := c.Produce(s.Context(), "t", []client.Message{{Delay: new(time.Minute)}}, client.Guard{})
		s.check(err)
		s.wantEqual("warned", slices.Contains(results[0].Warnings, "delay_ignored"), true)
		_, err = c.CreateTopic(s.Context(), "t", client.TopicConfig{Delays: new(client.DelaysAllowed)})
		s.wantEqual("creation with other delays fails", errors.Is(err, client.ErrTopicExists), true)
	})
}

func TestMessageThatTheDefaultTTLWouldDropIsRefusedByAQueue(t *testing.T) {
	simulateSituation(t, func(s *situation) {
		q := s.queueWith("jobs", nil)
		_, err := s.native().UpdateTopic(s.Context(), "jobs", client.TopicPatch{DefaultTTL: new(60.0)})
		s.check(err)
		_, err = s.sqs.SendMessage(s.Context(), &sqs.SendMessageInput{QueueUrl: &q.url, MessageBody: new("x"), DelaySeconds: 60})
		if err == nil || !strings.Contains(err.Error(), "InvalidParameterValue") || !strings.Contains(err.Error(), "default_ttl") {
			s.Errorf("got %v, want a refusal", err)
		}
		_, err = s.sqs.SendMessage(s.Context(), &sqs.SendMessageInput{QueueUrl: &q.url, MessageBody: new("x"), DelaySeconds: 59})
		s.check(err)
		s.wantEqual("raw status", s.postRaw("jobs", "delay=60", "x"), http.StatusBadRequest)
		s.wantEqual("raw status with a ttl", s.postRaw("jobs", "delay=60&ttl=1", "x"), http.StatusOK)
	})
}

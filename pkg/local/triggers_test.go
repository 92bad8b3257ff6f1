package local_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// triggered is a server in a synctest bubble, whose subscription t/s has a trigger.
type triggered struct {
	*server
	t *testing.T
	// calls receives the records of each call of the command. A call blocks until finish is closed.
	calls  chan []eventRecord
	finish chan struct{}
}

type eventRecord struct {
	Body              string
	EventSourceARN    string
	Attributes        map[string]string
	MessageAttributes map[string]struct{ DataType, StringValue string }
}

func startTriggered(t *testing.T, dir string, grace time.Duration) *triggered {
	s := &triggered{t: t, calls: make(chan []eventRecord, 8), finish: make(chan struct{})}
	handle := func(ctx context.Context, _ *local.TriggerBatch, input io.Reader, _ io.Writer) error {
		var event struct{ Records []eventRecord }
		err := json.NewDecoder(input).Decode(&event)
		s.calls <- event.Records
		select {
		case <-s.finish:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	allowed := local.TriggerOptions{Commands: map[string]local.TriggerCommand{"c": handle}, StopGrace: grace}
	s.server = startInMemory(t, local.Options{Dir: dir, Triggers: allowed, AWSAccount: "123456789012"})
	return s
}

func (s *triggered) do(method, path, body string, headers ...string) string {
	s.t.Helper()
	req, _ := http.NewRequest(method, s.URL()+path, strings.NewReader(body))
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := s.client.Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	response, _ := io.ReadAll(resp.Body)
	return string(response)
}

func (s *triggered) produce(body string) {
	s.do("PUT", "/v1/topics/t", `{"max_message_bytes":8000000}`)
	s.do("PUT", "/v1/topics/t/subscriptions/s", `{}`)
	s.do("PUT", "/v1/topics/t/subscriptions/s/trigger", `{"command":"c","batch_size":2}`)
	s.do("POST", "/v1/topics/t/messages", fmt.Sprintf(`{"messages":[{"body":%q}]}`, body))
}

func (s *triggered) called() eventRecord {
	s.t.Helper()
	return wait.Receive(s.t, "a call of the command", s.calls)[0]
}

// A stopping server keeps serving until the command has finished, and then acknowledges its message. The body is large
// enough to be passed by reference.
func TestStopWaitsForTriggers(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		dir, body := t.TempDir(), strings.Repeat("1234567", 1_000_000)
		s := startTriggered(t, dir, time.Minute)
		s.produce(body)
		var ref wire.Reference
		if r := s.called(); json.Unmarshal([]byte(r.Body), &ref) != nil || r.Attributes["SpillwayBodyEncoding"] != "reference" {
			t.Fatalf("got %.100s with %v, want a reference", r.Body, r.Attributes)
		}
		if path, whole := strings.CutPrefix(ref.URL, s.URL()); !whole || s.do("GET", path, "")[ref.Offset:][:ref.Length] != body {
			t.Errorf("the body is not at %+v", ref)
		}
		closed := make(chan error, 1)
		go func() { closed <- s.Close(t.Context()) }()
		synctest.Wait()
		if got := s.do("GET", "/readyz", ""); !strings.Contains(got, "unavailable") {
			t.Errorf("/readyz while the command runs: got %s, want unavailable", got)
		}
		close(s.finish)
		if err := <-closed; err != nil {
			t.Fatal(err)
		}
		var sub client.Subscription
		got := startTriggered(t, dir, 0).do("GET", "/v1/topics/t/subscriptions/s", "")
		if json.Unmarshal([]byte(got), &sub) != nil || sub.Status.Segments[0].Floor != 1 || sub.Status.Trigger.LastSuccessAt == 0 {
			t.Error(got)
		}
	})
}

func TestTriggerCutOffByStopDoesNotCount(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := startTriggered(t, dir, 0)
		s.produce("a")
		s.called()
		_ = s.Close(t.Context())
		s = startTriggered(t, dir, 0)
		close(s.finish)
		if r := s.called(); r.Body != "a" || r.Attributes["ApproximateReceiveCount"] != "1" {
			t.Errorf("got %+v, want the same message in its first delivery", r)
		}
	})
}

// sqs calls an action on the queue q.fifo.
func (s *triggered) sqs(action, fields string) string {
	return s.do("POST", "/", `{"QueueUrl":"`+s.URL()+`/123456789012/q.fifo",`+fields+`}`,
		"X-Amz-Target", "AmazonSQS."+action, "Content-Type", "application/x-amz-json-1.0")
}

func TestTriggerOfSQSQueue(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := startTriggered(t, t.TempDir(), 0)
		close(s.finish)
		s.sqs("CreateQueue", `"QueueName":"q.fifo","Attributes":{"FifoQueue":"true","ContentBasedDeduplication":"true"}`)
		send := func(body string, attributes any) string {
			encoded, _ := json.Marshal(attributes)
			return s.sqs("SendMessage", fmt.Sprintf(`"MessageGroupId":"g","MessageBody":%q,"MessageAttributes":%s`, body, encoded))
		}
		full := make(map[string]any) // as many as SQS allows, and too large for headers
		for i := range 10 {
			full[fmt.Sprint("a", i)] = map[string]string{"DataType": "String", "StringValue": strings.Repeat("x", 2000)}
		}
		send("first", full)
		time.Sleep(2 * time.Millisecond) // so that it is received later than it was sent
		received := s.sqs("ReceiveMessage", `"VisibilityTimeout":0,"MessageSystemAttributeNames":["All"]`)
		s.do("PUT", "/v1/topics/q.fifo/subscriptions/sqs/trigger", `{"command":"c","batch_size":2}`)
		r := s.called()
		for _, name := range []string{"SequenceNumber", "ApproximateFirstReceiveTimestamp"} {
			if !strings.Contains(received, fmt.Sprintf("%q:%q", name, r.Attributes[name])) {
				t.Errorf("got %s = %q, want the value in %s", name, r.Attributes[name], received)
			}
		}
		if response := send("second", r.MessageAttributes); !strings.Contains(response, "MessageId") {
			t.Fatal(response)
		}
		r = s.called()
		if r.Body != "second" || len(r.MessageAttributes) != 11 || r.MessageAttributes[client.HeaderHops].StringValue != "2" {
			t.Errorf("got %.20v, want the second message with 11 attributes and 2 hops", r)
		}
	})
}

func TestTriggerEventHasTheServersAccount(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := startTriggered(t, t.TempDir(), time.Minute)
		close(s.finish)
		s.produce("a")
		if got, want := s.called().EventSourceARN, "arn:aws:sqs:us-east-1:123456789012:t"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

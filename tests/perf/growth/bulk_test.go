package growth_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// bulkScenario measures operations whose size is n.
type bulkScenario struct {
	name string
	// counted and timed are the smaller size when store calls are counted, and when CPU time is measured.
	counted, timed int
	run            func(s *server, n int)
}

func bulkScenarios() []bulkScenario {
	return []bulkScenario{
		{"pending", 1_000, 10_000, changeAllPending},
		{"redrive", 1_000, 10_000, redriveFromFIFO},
		{"subscriptions", 30, 100, manySubscriptions},
		{"queues", 10, 500, manyQueues(false)},
		{"policies", 10, 500, manyQueues(true)},
		{"delayed", 1_000, 10_000, produceDelayed},
		{"schedules and links", 10, 200, manySchedulesAndLinks},
	}
}

const (
	topicPath = "/v1/topics/" + topic
	subPath   = topicPath + "/subscriptions/" + sub
	// perRequest is the number of messages in one produce request or claim.
	perRequest = 500
)

type object = map[string]any

// server is the API of a server, in this process or in another one.
type server struct {
	t         *testing.T
	url       string
	transport http.RoundTripper
	// used returns the work that the server has done so far.
	used func() []cost
	// awaitRedrive lets running redrives make progress.
	awaitRedrive func()
	stop         func()
	costs        []cost
}

// measure records the cost of an operation.
func (s *server) measure(operation string, do func()) {
	before := s.used()
	do()
	for i, after := range s.used() {
		s.costs = append(s.costs, cost{operation, after.unit, after.amount - before[i].amount})
	}
}

// measureEach records the cost of calling do for 0 to n-1.
func (s *server) measureEach(operation string, n int, do func(i int)) {
	s.measure(operation, func() {
		for i := range n {
			do(i)
		}
	})
}

// call makes a request that must succeed. in and out may be nil.
func (s *server) call(method, path string, in, out any) {
	s.t.Helper()
	s.send(method, path, http.Header{"Content-Type": {"application/json"}}, in, out)
}

// sqs is call for an action of the SQS API.
func (s *server) sqs(action string, in, out any) {
	s.t.Helper()
	s.send(http.MethodPost, "/", http.Header{"Content-Type": {"application/x-amz-json-1.0"}, "X-Amz-Target": {"AmazonSQS." + action}}, in, out)
}

func (s *server) send(method, path string, header http.Header, in, out any) {
	s.t.Helper()
	must := func(err error) {
		s.t.Helper()
		if err != nil {
			s.t.Fatalf("%s %s: %v", method, path, err)
		}
	}
	var body bytes.Buffer
	if in != nil {
		must(json.NewEncoder(&body).Encode(in))
	}
	req, err := http.NewRequestWithContext(s.t.Context(), method, s.url+path, &body)
	must(err)
	req.Header = header
	resp, err := s.transport.RoundTrip(req)
	must(err)
	text, err := io.ReadAll(resp.Body)
	must(err)
	must(resp.Body.Close())
	if resp.StatusCode >= http.StatusMultipleChoices {
		must(fmt.Errorf("status %d: %s", resp.StatusCode, text))
	}
	if out != nil {
		must(json.Unmarshal(text, out))
	}
}

// produce produces n messages, and returns the ID of the last one.
func (s *server) produce(path string, n int, message func(i int) object) (lastID string) {
	s.t.Helper()
	for first := 0; first < n; first += perRequest {
		var messages []object
		for i := first; i < min(n, first+perRequest); i++ {
			messages = append(messages, message(i))
		}
		var out struct {
			Results []struct {
				ID    string
				Error any
			}
		}
		s.call(http.MethodPost, path+"/messages", object{"messages": messages}, &out)
		for _, result := range out.Results {
			lastID = result.ID
			if result.Error != nil {
				s.t.Fatalf("a message was rejected: %v", result.Error)
			}
		}
	}
	return lastID
}

// changeAllPending fails every other one of n messages, and then retries and dead-letters all that failed.
func changeAllPending(s *server, n int) {
	s.call(http.MethodPut, topicPath, object{}, nil)
	s.call(http.MethodPut, "/v1/topics/dead", object{}, nil)
	s.call(http.MethodPut, subPath, object{"max_deliveries": 5, "dead_letter_topic": "dead", "backoff": []int{3600}}, nil)
	s.produce(topicPath, n, func(i int) object { return object{"body": strconv.Itoa(i)} })
	for claimed := 0; claimed < n; {
		var out struct{ Messages []struct{ Receipt string } }
		s.call(http.MethodPost, subPath+"/claims", object{"max_messages": perRequest}, &out)
		if len(out.Messages) != perRequest {
			s.t.Fatalf("a claim returned %d messages, want %d", len(out.Messages), perRequest)
		}
		var receipts [2][]string
		for i, m := range out.Messages {
			receipts[i%2] = append(receipts[i%2], m.Receipt)
		}
		s.call(http.MethodPost, subPath+"/release", object{"receipts": receipts[0]}, nil)
		s.call(http.MethodPost, subPath+"/ack", object{"receipts": receipts[1]}, nil)
		claimed += len(out.Messages)
	}
	for _, action := range []string{"retry", "dead_letter"} {
		s.measure("pending "+action+" --all", func() {
			changed := 0
			for cursor, more := "", true; more; more = cursor != "" {
				var out struct {
					Changed int
					Next    string `json:"next_cursor"`
				}
				s.call(http.MethodPost, subPath+"/pending", object{"action": action, "all": true, "cursor": cursor}, &out)
				changed, cursor = changed+out.Changed, out.Next
			}
			if changed != n/2 {
				s.t.Fatalf("%s changed %d messages, want %d", action, changed, n/2)
			}
		})
	}
}

// redriveFromFIFO redrives the last of n messages in a FIFO queue, and then receives from the queue.
func redriveFromFIFO(s *server, n int) {
	const path, receives = "/v1/topics/jobs.fifo", 50
	var q struct{ QueueURL string }
	s.sqs("CreateQueue", object{"QueueName": "jobs.fifo", "Attributes": object{"FifoQueue": "true"}}, &q)
	s.call(http.MethodPut, topicPath, object{}, nil)
	last := s.produce(path, n, func(i int) object {
		return object{"key": fmt.Sprint("group-", i%(n/10)), "body": strconv.Itoa(i), "dedup_id": strconv.Itoa(i)}
	})
	s.measure("redrive the last ID of a FIFO queue", func() {
		var r wire.Redrive
		s.call(http.MethodPost, path+"/redrive", object{"to": topic, "filter": object{"ids": []string{last}}}, &r)
		for r.State == "running" {
			s.awaitRedrive()
			s.call(http.MethodGet, path+"/redrive/"+r.ID, nil, &r)
		}
		if r.Moved != 1 {
			s.t.Fatalf("the redrive ended as %+v, want 1 message moved", r)
		}
	})
	s.measureEach(fmt.Sprintf("%d receives after that redrive", receives), receives, func(int) {
		var out struct {
			Messages []struct{ ReceiptHandle string }
		}
		s.sqs("ReceiveMessage", object{"QueueUrl": q.QueueURL, "MaxNumberOfMessages": 10}, &out)
		if len(out.Messages) == 0 {
			s.t.Fatal("a receive returned no message")
		}
		var entries []object
		for i, m := range out.Messages {
			entries = append(entries, object{"Id": strconv.Itoa(i), "ReceiptHandle": m.ReceiptHandle})
		}
		s.sqs("DeleteMessageBatch", object{"QueueUrl": q.QueueURL, "Entries": entries}, nil)
	})
}

// manySubscriptions makes each request about a subscription for n subscriptions of one topic.
func manySubscriptions(s *server, n int) {
	s.call(http.MethodPut, topicPath, object{}, nil)
	for _, r := range []struct {
		verb, method, suffix string
		body                 any
	}{
		{"create", http.MethodPut, "", object{}},
		{"show", http.MethodGet, "", nil},
		{"update", http.MethodPatch, "", object{"visibility_timeout": 60}},
		{"pause", http.MethodPost, "/pause", nil},
		{"purge", http.MethodPost, "/purge", nil},
		{"delete", http.MethodDelete, "", nil},
	} {
		s.measureEach(r.verb+" subscriptions of one topic", n, func(i int) { s.call(r.method, subPath+strconv.Itoa(i)+r.suffix, r.body, nil) })
	}
}

// manyQueues creates, changes and deletes n SQS queues, which may share a dead-letter queue.
func manyQueues(redrivePolicy bool) func(s *server, n int) {
	return func(s *server, n int) {
		what, attributes := " queues", object{}
		if redrivePolicy {
			s.sqs("CreateQueue", object{"QueueName": "dead"}, nil)
			what += " with a redrive policy"
			attributes["RedrivePolicy"] = `{"deadLetterTargetArn":"arn:aws:sqs:us-east-1:000000000000:dead","maxReceiveCount":3}`
		}
		queues := make([]struct{ QueueURL string }, n)
		s.measureEach("create"+what, n, func(i int) {
			s.sqs("CreateQueue", object{"QueueName": fmt.Sprint("q", i), "Attributes": attributes}, &queues[i])
		})
		s.measureEach("update"+what, n, func(i int) {
			s.sqs("SetQueueAttributes", object{"QueueUrl": queues[i].QueueURL, "Attributes": object{"VisibilityTimeout": "60"}}, nil)
		})
		s.measureEach("delete"+what, n, func(i int) { s.sqs("DeleteQueue", object{"QueueUrl": queues[i].QueueURL}, nil) })
	}
}

// produceDelayed produces n messages whose delays do not end during the test.
func produceDelayed(s *server, n int) {
	s.call(http.MethodPut, topicPath, object{"delays": "allowed", "max_delay": 7200}, nil)
	s.call(http.MethodPut, subPath, object{}, nil)
	s.measure("produce delayed messages", func() {
		s.produce(topicPath, n, func(i int) object { return object{"body": strconv.Itoa(i), "delay": 3600} })
	})
	s.measure("produce messages with different delays", func() {
		s.produce(topicPath, n, func(i int) object { return object{"body": strconv.Itoa(i), "delay": 3600 + i%100} })
	})
}

// manySchedulesAndLinks creates and deletes n schedules of one topic, and a link to each of n topics.
func manySchedulesAndLinks(s *server, n int) {
	s.call(http.MethodPut, topicPath, object{}, nil)
	schedule := func(i int) string { return fmt.Sprint(topicPath, "/schedules/s", i) }
	s.measureEach("create schedules of one topic", n, func(i int) {
		s.call(http.MethodPut, schedule(i), object{"interval": 86400, "message": object{"body": "tick"}}, nil)
	})
	s.measureEach("delete schedules of one topic", n, func(i int) { s.call(http.MethodDelete, schedule(i), nil, nil) })
	s.measureEach("create topics with a link", n, func(i int) {
		s.call(http.MethodPut, topicPath+strconv.Itoa(i), object{}, nil)
		s.call(http.MethodPut, fmt.Sprint("/v1/links/l", i), object{"target": topic + strconv.Itoa(i)}, nil)
	})
	s.measureEach("delete links", n, func(i int) { s.call(http.MethodDelete, fmt.Sprint("/v1/links/l", i), nil, nil) })
}

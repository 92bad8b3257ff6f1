package server_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

type object = map[string]any

// nativeQueue is a topic with the subscription "s".
type nativeQueue struct {
	*testAPI
	path string
}

type claimed struct{ Body, Receipt string }

func (a *testAPI) nativeQueue(name, topic, subscription string) nativeQueue {
	a.t.Helper()
	q := nativeQueue{a, "/v1/topics/" + name}
	a.expect(http.StatusCreated, "PUT", q.path, topic)
	a.expect(http.StatusCreated, "PUT", q.path+"/subscriptions/s", subscription)
	return q
}

func (q nativeQueue) call(method, path string, in, out any, headers ...string) {
	q.t.Helper()
	body, err := json.Marshal(in)
	if err != nil {
		q.t.Fatal(err)
	}
	response := q.expect(http.StatusOK, method, q.path+path, string(body), headers...)
	if strings.Contains(response, `"error"`) || strings.Contains(response, `"warnings"`) || out != nil && json.Unmarshal([]byte(response), out) != nil {
		q.t.Fatalf("%s %s: got %.500s", method, path, response)
	}
}

func (q nativeQueue) produce(messages ...object) {
	q.t.Helper()
	q.call("POST", "/messages", object{"messages": messages}, nil)
}

func (q nativeQueue) claim(n int) []claimed {
	q.t.Helper()
	var out struct{ Messages []claimed }
	q.call("POST", "/subscriptions/s/claims", object{"max_messages": n, "wait": 0, "visibility_timeout": 600}, &out)
	return out.Messages
}

func (q nativeQueue) release(m claimed, counted bool) {
	q.t.Helper()
	q.call("POST", "/subscriptions/s/release", object{"receipts": []string{m.Receipt}, "delay": 0, "count_delivery": counted}, nil)
}

func (q nativeQueue) ack(m claimed) {
	q.t.Helper()
	q.call("POST", "/subscriptions/s/ack", object{"receipts": []string{m.Receipt}}, nil)
}

// drain claims messages until none is left, and returns their bodies.
func (q nativeQueue) drain() (bodies []string) {
	q.t.Helper()
	for messages := q.claim(100); len(messages) > 0; messages = q.claim(100) {
		for _, m := range messages {
			bodies = append(bodies, m.Body)
		}
	}
	return bodies
}

var sqsMessage = regexp.MustCompile(`(?s)<Message>.*?</Message>`)

// receive calls ReceiveMessage of SQS.
func (a *testAPI) receive(name string, n int) (messages []claimed) {
	a.t.Helper()
	for _, m := range sqsMessage.FindAllString(a.aws(fmt.Sprintf("ReceiveMessage&VisibilityTimeout=600&QueueUrl=%s&MaxNumberOfMessages=%d", name, n)), -1) {
		messages = append(messages, claimed{element(m, "Body"), url.QueryEscape(element(m, "ReceiptHandle"))})
	}
	return messages
}

func element(xml, name string) string {
	_, rest, _ := strings.Cut(xml, "<"+name+">")
	text, _, _ := strings.Cut(rest, "</"+name+">")
	return text
}

func numbers(n int) (texts []string) {
	for i := range n {
		texts = append(texts, strconv.Itoa(i))
	}
	return texts
}

// keyedMessages returns the messages numbers(n). Most have a generated key.
func keyedMessages(t *testing.T, n int, fields func(i int) object) (messages []object) {
	t.Helper()
	ids := seed.IDs(t)
	for i, body := range numbers(n) {
		m := fields(i)
		m["body"] = body
		if i%5 != 2 {
			m["key"] = ids.ID()
		}
		messages = append(messages, m)
	}
	return messages
}

func wantOrder(t *testing.T, got, want []string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got the messages\n%v, want\n%v", got, want)
	}
}

func TestBatchKeepsItsOrderInTestMode(t *testing.T) {
	const n = 700 // more refs than fit into a commit, and more delayed entries than a byte can number
	for name, c := range map[string]struct {
		fields  func(i int) object
		request object
		headers []string
	}{
		"plain":                    {},
		"idempotency key":          {headers: []string{"Idempotency-Key", "k"}},
		"producer sequence":        {request: object{"producer": object{"id": "p", "sequence": 1}}},
		"dedup IDs":                {fields: func(i int) object { return object{"dedup_id": strconv.Itoa(i)} }},
		"delayed":                  {fields: func(int) object { return object{"delay": 1} }},
		"delayed with a key":       {fields: func(int) object { return object{"delay": 1} }, headers: []string{"Idempotency-Key", "k"}},
		"delayed and deduplicated": {fields: func(i int) object { return object{"delay": 1, "dedup_id": strconv.Itoa(i)} }},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				_, api := startTestMode(t, server.Config{})
				q := api.nativeQueue("jobs", `{"dedup_window":300,"delays":"allowed"}`, "{}")
				repeats := c.request != nil || c.headers != nil || c.fields != nil && c.fields(0)["dedup_id"] != nil
				if c.fields == nil {
					c.fields = func(int) object { return object{} }
				}
				request := object{"messages": keyedMessages(t, n, c.fields), "producer": c.request["producer"]}
				q.call("POST", "/messages", request, nil, c.headers...)
				if repeats {
					q.call("POST", "/messages", request, nil, c.headers...)
				}
				time.Sleep(2 * time.Second)
				wantOrder(t, q.drain(), numbers(n))
			})
		})
	}
}

func TestForwardKeepsTheOrderInTestMode(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		_, api := startTestMode(t, server.Config{})
		from, to := api.nativeQueue("from", "{}", `{"ordering":"key"}`), api.nativeQueue("to", "{}", "{}")
		from.produce(keyedMessages(t, 300, func(int) object { return object{} })...)
		if w := api.send("PUT", from.path+"/subscriptions/s/trigger", `{"forward":{"topic":"to"}}`); w.Code >= 300 {
			t.Fatal(w.Body)
		}
		time.Sleep(10 * time.Second)
		wantOrder(t, to.drain(), numbers(300))
	})
}

func TestFIFOBatchKeepsItsOrderInTestMode(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		_, api := startTestMode(t, server.Config{})
		const fifo = "&Attribute.1.Name=FifoQueue&Attribute.1.Value=true"
		api.aws("CreateTopic&Name=events.fifo&Attributes.entry.1.key=FifoTopic&Attributes.entry.1.value=true")
		api.aws("CreateQueue&QueueName=direct.fifo" + fifo)
		for _, name := range []string{"a.fifo", "b.fifo"} {
			api.aws("CreateQueue&QueueName=" + name + fifo)
			api.aws("Subscribe&TopicArn=" + topicARN + ".fifo&Protocol=sqs&Endpoint=" + queueARNPrefix + name +
				"&Attributes.entry.1.key=RawMessageDelivery&Attributes.entry.1.value=true")
		}
		ids := seed.IDs(t)
		entries := func(prefix, bodyField string) (query string) {
			for i, body := range numbers(10) {
				for field, value := range map[string]string{"Id": body, bodyField: body, "MessageDeduplicationId": body, "MessageGroupId": ids.ID()} {
					query += fmt.Sprintf("&%s.%d.%s=%s", prefix, i+1, field, value)
				}
			}
			return query
		}
		api.aws("SendMessageBatch&QueueUrl=direct.fifo" + entries("SendMessageBatchRequestEntry", "MessageBody"))
		api.aws("PublishBatch&TopicArn=" + topicARN + ".fifo" + entries("PublishBatchRequestEntries.member", "Message"))
		for _, name := range []string{"direct.fifo", "a.fifo", "b.fifo"} {
			var bodies []string
			for _, m := range api.receive(name, 10) {
				bodies = append(bodies, m.Body)
			}
			wantOrder(t, bodies, numbers(10))
		}
	})
}

func TestDelayedMessagesWithEqualTimesKeepTheirOrderInTestMode(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		_, api := startTestMode(t, server.Config{})
		q := api.nativeQueue("sent", `{"delays":"allowed"}`, "{}")
		due := time.Now().Add(time.Minute)
		for _, body := range numbers(20) {
			q.produce(object{"body": body, "delay": time.Until(due).Seconds()})
		}
		edited := api.nativeQueue("edited", `{"delays":"allowed"}`, "{}")
		var sent struct {
			Results []struct {
				ID string `json:"delayed_id"`
			}
		}
		edited.call("POST", "/messages", object{"messages": keyedMessages(t, 20, func(int) object { return object{"delay": 600} })}, &sent)
		for _, r := range sent.Results {
			edited.call("PATCH", "/delayed/"+r.ID, object{"delay": 30}, nil)
		}
		time.Sleep(2 * time.Minute)
		wantOrder(t, q.drain(), numbers(20))
		wantOrder(t, edited.drain(), numbers(20))
	})
}

// The Go client sorts a batch itself, and draws a slot for the messages without a key.
func TestClientsSlotDoesNotDecideTheOrderInTestMode(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		_, api := startTestMode(t, server.Config{})
		q := api.nativeQueue("jobs", "{}", "{}")
		for _, slot := range []queue.Slot{1, queue.Slots - 1} {
			enc, key := batch.NewEncoder(batch.Options{}), []byte("k")
			for _, r := range []batch.Record{{Slot: slot, Body: []byte("keyless")}, {Slot: queue.SlotOf(key), Key: key, Body: []byte("keyed")}} {
				if err := enc.Add(&r); err != nil {
					t.Fatal(err)
				}
			}
			data, err := enc.Finish(nil, seed.IDs(t).Nonce())
			succeeds(t)(data, err)
			api.expect(http.StatusOK, "POST", q.path+"/messages", string(data), "Content-Type", wire.MediaTypeBatch)
			wantOrder(t, q.drain(), []string{"keyless", "keyed"})
		}
	})
}

// A release that is not counted leaves no trace in the cursor, so only the turns keep either kind from starving.
func TestRetriesAndNewMessagesTakeTurnsInTestMode(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		_, api := startTestMode(t, server.Config{})
		q := api.nativeQueue("jobs", "{}", "{}")
		q.produce(object{"body": "retry"}, object{"body": "a"}, object{"body": "b"}, object{"body": "c"})
		var got []string
		for range 7 {
			m := q.claim(1)[0]
			got = append(got, m.Body)
			if m.Body == "retry" {
				q.release(m, false)
			}
		}
		wantOrder(t, got, strings.Fields("retry retry a retry b retry c"))
	})
}

// driver makes the requests of one API for playScript.
type driver struct {
	send    func(bodies, keys []string)
	receive func(n int) []claimed
	release func(claimed)
	ack     func(claimed)
}

func nativeDriver(topic, subscription string) func(*testAPI) driver {
	return func(api *testAPI) driver {
		q := api.nativeQueue("jobs", topic, subscription)
		return driver{receive: q.claim, ack: q.ack, release: func(m claimed) { q.release(m, true) }, send: func(bodies, keys []string) {
			var messages []object
			for i, body := range bodies {
				messages = append(messages, object{"body": body, "key": strings.TrimPrefix(keys[i], "k0")})
			}
			q.produce(messages...)
		}}
	}
}

// deadLetterDriver adds what has reached the dead-letter topic to the transcript.
func deadLetterDriver(api *testAPI) driver {
	dead := api.nativeQueue("dead", "{}", "{}")
	d := nativeDriver("{}", `{"max_deliveries":2,"dead_letter_topic":"dead"}`)(api)
	receive := d.receive
	d.receive = func(n int) []claimed {
		messages := receive(n)
		if len(messages) > 0 {
			messages[0].Body += " after the dead letters " + strings.Join(dead.drain(), " ")
		}
		return messages
	}
	return d
}

func sqsDriver(name, attributes string) func(*testAPI) driver {
	return func(api *testAPI) driver {
		api.aws("CreateQueue&QueueName=" + name + attributes)
		at := "&QueueUrl=" + name
		return driver{
			receive: func(n int) []claimed { return api.receive(name, n) },
			release: func(m claimed) {
				api.aws("ChangeMessageVisibility&VisibilityTimeout=0&ReceiptHandle=" + m.Receipt + at)
			},
			ack: func(m claimed) { api.aws("DeleteMessage&ReceiptHandle=" + m.Receipt + at) },
			send: func(bodies, keys []string) {
				query := "SendMessageBatch" + at
				for i, body := range bodies {
					query += fmt.Sprintf("&%[1]s.%[2]d.Id=%[3]s&%[1]s.%[2]d.MessageBody=%[3]s&%[1]s.%[2]d.MessageGroupId=%[4]s", "SendMessageBatchRequestEntry", i+1, body, keys[i])
				}
				api.aws(query)
			},
		}
	}
}

// playScript makes the requests that script selects, and returns what each receive got. pause runs before each request.
func playScript(d driver, script *rand.Rand, pause func()) (transcript []string) {
	var held []claimed
	sent := 0
	for range 400 {
		pause()
		switch action := script.IntN(10); {
		case action < 1:
			var bodies, keys []string
			for range 1 + script.IntN(10) {
				sent++
				bodies, keys = append(bodies, strconv.Itoa(sent)), append(keys, "k"+strconv.Itoa(script.IntN(12)))
			}
			d.send(bodies, keys)
		case action < 4 || len(held) == 0:
			var bodies []string
			for _, m := range d.receive([]int{1, 1, 2, 3, 10}[script.IntN(5)]) {
				held, bodies = append(held, m), append(bodies, m.Body)
			}
			transcript = append(transcript, strings.Join(bodies, ","))
		default:
			i := script.IntN(len(held))
			if action < 8 {
				d.release(held[i])
			} else {
				d.ack(held[i])
			}
			held = slices.Delete(held, i, i+1)
		}
	}
	return transcript
}

// The runs differ in the server's random IDs, the time of day, and how long the client takes between requests.
func TestSameRequestsGiveTheSameOrderInTestMode(t *testing.T) {
	const segments = `{"scaling":{"min_segments":3}}`
	for name, open := range map[string]func(*testAPI) driver{
		"native":           nativeDriver("{}", "{}"),
		"ordered":          nativeDriver("{}", `{"ordering":"key"}`),
		"fair":             nativeDriver("{}", `{"fair":true}`),
		"segments":         nativeDriver(segments, "{}"),
		"ordered segments": nativeDriver(segments, `{"ordering":"key"}`),
		"dead letters":     deadLetterDriver,
		"SQS":              sqsDriver("jobs", ""),
		"FIFO": sqsDriver("jobs.fifo",
			"&Attribute.1.Name=FifoQueue&Attribute.1.Value=true&Attribute.2.Name=ContentBasedDeduplication&Attribute.2.Value=true"),
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				_, api := startTestMode(t, server.Config{})
				timing := seed.Rand(t)
				var first []string
				for run := range 4 {
					api.expect(http.StatusOK, "POST", "/test/reset", "")
					// The later runs cross a multiple of ten seconds.
					time.Sleep(time.Until(time.Now().Truncate(10 * time.Second).Add(20*time.Second - time.Duration(run)*100*time.Millisecond)))
					pause := func() { time.Sleep(time.Duration(timing.IntN(1+run*run*500)) * time.Microsecond) }
					got := playScript(open(api), rand.New(rand.NewPCG(seed.Value(t), 0)), pause)
					if run == 0 {
						first = got
					}
					for i := range min(len(got), len(first)) {
						if got[i] != first[i] {
							t.Fatalf("receive %d of run %d got [%s], but that of the first run [%s]", i, run, got[i], first[i])
						}
					}
				}
			})
		})
	}
}

//go:build localstack

package localstack

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
)

// forwarding forwards a body from the table, one from a batch object, and an upload. The second hop is woken by the first,
// and ends in a delayed entry.
func forwarding(t *testing.T, d *deployment) {
	d.topic(t, "hop-3", object{"default_delay": 1}, object{})
	for _, hop := range [][2]string{{"hop-2", "hop-3"}, {"hop-1", "hop-2"}} {
		d.topic(t, hop[0], object{}, object{"ordering": "key"})
		d.call(t, "PUT", "/v1/topics/"+hop[0]+"/subscriptions/s/trigger", object{"forward": object{"topic": hop[1]}}).into(t, &object{})
	}
	for key, body := range map[string]string{"small": "x", "large": noise(500_000), "uploaded": noise(8 << 20)} {
		if key == "uploaded" {
			d.produceUpload(t, "hop-1", key, []byte(body))
		} else {
			d.produce(t, "hop-1", object{"key": key, "body": body})
		}
		got := d.claim(t, "hop-3", object{"max_messages": 10, "wait": 20})
		if len(got) != 1 {
			t.Fatalf("%s: claimed %.300v; consume logged %q", key, got, d.loggedErrors(t, d.stack, "Consume"))
		}
		m := got[0]
		if m.Reference != nil {
			m.Body = string(d.download(t, m))
		}
		if m.Key != key || m.Body != body {
			t.Errorf("%s: got %.100v", key, m)
		}
		d.ack(t, "hop-3", m)
	}
}

// fanOutTakeover sends the fanout function the event of a busy dispatcher. The function must be able to take the lease and
// release it with the role of consume, which must then continue.
func fanOutTakeover(t *testing.T, d *deployment) {
	consume, fanOut := d.function(t, "Consume"), d.function(t, "FanOut")
	if got := consume.Environment.Variables["SPILLWAY_FAN_OUT"]; got != fanOut.FunctionName {
		t.Errorf("consume would invoke %q, want %s", got, fanOut.FunctionName)
	}
	d.topic(t, "busy-copy", object{}, object{})
	d.topic(t, "busy", object{}, object{"ordering": "key"})
	d.call(t, "PUT", "/v1/topics/busy/subscriptions/s/trigger", object{"forward": object{"topic": "busy-copy"}}).into(t, &object{})
	var topic struct{ ID string }
	d.call(t, "GET", "/v1/topics/busy", nil).into(t, &topic)
	event, err := json.Marshal(object{
		"spillway.dispatch": object{"topic_id": topic.ID, "topic": "busy"},
		"spillway.takeover": object{"from": consume.FunctionName, "memory_mib": 64},
	})
	done[any](t)(nil, err)
	request, err := http.NewRequestWithContext(t.Context(), "POST", d.endpoint.url+"/2015-03-31/functions/"+fanOut.FunctionName+"/invocations", bytes.NewReader(event))
	done[any](t)(nil, err)
	if a, err := d.endpoint.send(t.Context(), "lambda", request, event); err != nil || a.status != http.StatusOK || bytes.Contains(a.body, []byte("errorMessage")) {
		t.Fatalf("fanout returned %v, %v", a, err)
	}
	d.produce(t, "busy", object{"body": "after the takeover"})
	got := d.claim(t, "busy-copy", object{"max_messages": 10, "wait": 20})
	if len(got) != 1 {
		t.Fatalf("claimed %v, want one message", got)
	}
	d.ack(t, "busy-copy", got[0])
}

func (d *deployment) produceUpload(t *testing.T, topic, key string, body []byte) {
	t.Helper()
	d.submitUpload(t, topic, body, object{"format": "payload", "key": key})
}

// submitUpload uploads an object, and submits it with the other fields of a reference.
func (d *deployment) submitUpload(t *testing.T, topic string, body []byte, reference object) {
	t.Helper()
	var made struct {
		Uploads []struct {
			Object, URL, Method string
			Headers             map[string]string
		}
	}
	d.call(t, "POST", "/v1/topics/"+topic+"/uploads", object{"objects": []object{{"size": len(body), "checksum": checksum(body)}}}).into(t, &made)
	u := made.Uploads[0]
	if a := d.fetch(t, u.Method, u.URL, u.Headers, body); a.status != http.StatusOK {
		t.Fatalf("upload: %v", a)
	}
	reference["object"] = u.Object
	d.call(t, "POST", "/v1/topics/"+topic+"/references", object{"references": []object{reference}}).into(t, &object{})
}

const (
	topicParameter = "&TopicArn=arn:aws:sns:" + region + ":" + account + ":"
	rawDelivery    = "&Attributes.entry.1.key=RawMessageDelivery&Attributes.entry.1.value=true"
)

func snsAPI(t *testing.T, d *deployment) {
	snsStandard(t, d)
	snsFIFO(t, d)
}

func snsStandard(t *testing.T, d *deployment) {
	d.sns(t, "CreateTopic&Name=news")
	d.subscribeQueue(t, "news", "raw", rawDelivery)
	d.subscribeQueue(t, "news", "enveloped", "")
	body := noise(50_000)
	published := d.sns(t, "Publish"+topicParameter+"news&Message="+url.QueryEscape(body))
	if got := d.receive(t, "raw", 1); !slices.Equal(got, []string{body}) {
		t.Errorf("raw: %.100q", got)
	}
	var envelope struct{ Message, MessageID, SigningCertURL string }
	err := json.Unmarshal([]byte(d.receive(t, "enveloped", 1)[0]), &envelope)
	if err != nil || envelope.Message != body || !strings.Contains(published, ">"+envelope.MessageID+"<") {
		t.Fatalf("envelope: %.100v, %v", envelope, err)
	}

	addresses := []string{d.gateway}
	if d.SqsFunctionUrl != "" {
		addresses = append(addresses, d.functionURL(t, d.SqsFunctionUrl))
	}
	certificate := envelope.SigningCertURL[strings.LastIndex(envelope.SigningCertURL, "/"):]
	for _, address := range addresses {
		for target, want := range map[string]string{
			certificate: "BEGIN CERTIFICATE",
			"/?Action=ConfirmSubscription&Token=wrong" + topicParameter + "news": "InvalidParameter",
			"/?Action=ListTopics": "MissingAuthenticationToken",
		} {
			if a := d.fetch(t, "GET", address+target, nil, nil); !strings.Contains(string(a.body), want) {
				t.Errorf("GET %s without credentials: %v, want %s", address+target, a, want)
			}
		}
	}
	// The certificate's route must not hide the native routes with one path segment.
	if a := d.call(t, "GET", "/healthz", nil); a.status != http.StatusOK {
		t.Errorf("/healthz: %v", a)
	}
	d.sns(t, "DeleteTopic"+topicParameter+"news")
}

func snsFIFO(t *testing.T, d *deployment) {
	d.sns(t, "CreateTopic&Name=news.fifo&Attributes.entry.1.key=FifoTopic&Attributes.entry.1.value=true")
	queues := []string{"left.fifo", "right.fifo"}
	for _, name := range queues {
		d.subscribeQueue(t, "news.fifo", name, rawDelivery)
	}
	for _, id := range []string{"1", "2", "1", "3"} {
		d.sns(t, "Publish"+topicParameter+"news.fifo&MessageGroupId=g&Message="+id+"&MessageDeduplicationId="+id)
	}
	for _, name := range queues {
		if got := d.receive(t, name, 3); !slices.Equal(got, []string{"1", "2", "3"}) {
			t.Errorf("%s: %q", name, got)
		}
	}
	d.sns(t, "DeleteTopic"+topicParameter+"news.fifo")
}

// sns sends an action with its encoded parameters, and returns the body of the successful response.
func (d *deployment) sns(t *testing.T, action string) string {
	t.Helper()
	body := []byte("Version=2010-03-31&Action=" + action)
	a := d.sendWithKey(t, "sns", "right", "/", d.request(t, "POST", "/", body, "Content-Type", "application/x-www-form-urlencoded"), body)
	if a.status != http.StatusOK {
		t.Fatalf("%.100s: %v", action, a)
	}
	return string(a.body)
}

// subscribeQueue creates a queue and subscribes it to a topic.
func (d *deployment) subscribeQueue(t *testing.T, topic, name, parameters string) {
	t.Helper()
	attributes := object{}
	if strings.HasSuffix(name, ".fifo") {
		attributes["FifoQueue"] = "true"
	}
	d.sqs(t, "right", "/", "CreateQueue", object{"QueueName": name, "Attributes": attributes}).into(t, &object{})
	d.sns(t, "Subscribe"+topicParameter+topic+"&Protocol=sqs&Endpoint=arn:aws:sqs:"+region+":"+account+":"+name+parameters)
}

// receive receives and deletes at least n messages of a queue, and returns their bodies.
func (d *deployment) receive(t *testing.T, name string, n int) (bodies []string) {
	t.Helper()
	path := "/" + account + "/" + name
	for len(bodies) < n {
		var got struct {
			Messages []struct{ Body, ReceiptHandle string }
		}
		d.sqs(t, "right", path, "ReceiveMessage", object{"WaitTimeSeconds": 20, "MaxNumberOfMessages": 10}).into(t, &got)
		if len(got.Messages) == 0 {
			t.Fatalf("%s has only %.100q; consume logged %q", name, bodies, d.loggedErrors(t, d.stack, "Consume"))
		}
		for _, m := range got.Messages {
			bodies = append(bodies, m.Body)
			if a := d.sqs(t, "right", path, "DeleteMessage", object{"ReceiptHandle": m.ReceiptHandle}); a.status != http.StatusOK {
				t.Fatalf("DeleteMessage: %v", a)
			}
		}
	}
	return bodies
}

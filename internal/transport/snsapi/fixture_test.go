package snsapi_test

import (
	"encoding/xml"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	topicARNs    = "arn:aws:sns:eu-west-1:000000000000:"
	functionARNs = "arn:aws:lambda:eu-west-1:000000000000:function:"
	queueARNs    = "arn:aws:sqs:eu-west-1:000000000000:"
)

// fixture is one server process, and a client that calls it without a network.
type fixture struct {
	*testing.T
	*testsys.Process
	shared  *testsys.System
	api     *snsapi.API
	handler http.Handler
}

// simulate runs a test in a synctest bubble. Nothing is delivered until the test calls dispatch.
func simulate(t *testing.T, test func(f *fixture)) {
	deps := system.Deps{Profile: testsys.Profile(t), Triggers: trigger.Hooks{Target: target.New(target.Options{}).Target}}
	faketime.Test(t, func(t *testing.T) {
		s := testsys.New(teststore.New(t, teststore.Options{RealTime: true}), deps)
		test((&fixture{T: t, shared: s}).process())
	})
}

// process starts another process on the same stores.
func (f *fixture) process(options ...testsys.Option) *fixture {
	p := &fixture{T: f.T, shared: f.shared, Process: f.shared.NewProcess(options...)}
	p.api = snsapi.ForSystem(p.System, sqsapi.Deps{Authenticate: sqsapi.Anyone})
	p.handler = rest.New(p.System, rest.Deps{SQS: p.api})
	return p
}

// withKey returns a process whose client has one right, for names that begin with "a-".
func (f *fixture) withKey(right rest.Right) *fixture {
	p := f.process()
	token := &rest.Token{Name: "team", Rights: []rest.Right{right}, Prefixes: []string{"a-"}}
	token.Functions = []string{functionARNs + "allowed"}
	token.Webhooks = []string{"https://allowed.invalid"}
	p.api.Authenticate = func(*http.Request, []byte) (*rest.Token, error) { return token, nil }
	return p
}

// dispatch runs the process's triggers from after a delay until the test ends.
func (f *fixture) dispatch(delay time.Duration) {
	var running sync.WaitGroup
	running.Go(func() {
		time.Sleep(delay)
		f.Triggers.Run(f.Context())
	})
	f.Cleanup(running.Wait)
}

// response has the texts of the XML elements, by element name.
type response struct {
	*httptest.ResponseRecorder
	all map[string][]string
}

func (r response) text(name string) string { return strings.Join(r.all[name], " ") }

func (r response) attributes() map[string]string {
	m := make(map[string]string)
	for i, key := range r.all["key"] {
		m[key] = r.all["value"][i]
	}
	return m
}

// formRequest returns an unsigned request. Each parameter is "name=value", or several of those joined by "&".
func formRequest(action string, parameters ...string) *http.Request {
	form := url.Values{"Action": {action}}
	for pair := range strings.SplitSeq(strings.Join(parameters, "&"), "&") {
		name, value, _ := strings.Cut(pair, "=")
		form.Set(name, value)
	}
	r := httptest.NewRequest("POST", "http://127.0.0.1:8080/", strings.NewReader(form.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	return r
}

func (f *fixture) serve(req *http.Request) response {
	r := response{httptest.NewRecorder(), make(map[string][]string)}
	f.handler.ServeHTTP(r.ResponseRecorder, req)
	type element struct {
		XMLName  xml.Name
		Text     string    `xml:",chardata"`
		Children []element `xml:",any"`
	}
	todo := make([]element, 1)
	if err := xml.Unmarshal(r.Body.Bytes(), &todo[0]); err != nil {
		f.Errorf("invalid response %.300q: %v", r.Body, err)
	}
	for ; len(todo) > 0; todo = append(todo[1:], todo[0].Children...) {
		name := todo[0].XMLName.Local
		r.all[name] = append(r.all[name], todo[0].Text)
	}
	return r
}

func (f *fixture) try(action string, parameters ...string) response {
	r := formRequest(action, parameters...)
	r.Header.Set("Authorization", "AWS4-HMAC-SHA256 Credential=key/20000101/eu-west-1/sns/aws4_request")
	return f.serve(r)
}

// call is try for a request that must succeed.
func (f *fixture) call(action string, parameters ...string) response {
	f.Helper()
	r := f.try(action, parameters...)
	if r.Code != http.StatusOK {
		f.Fatalf("%s: %s", action, r.Body)
	}
	return r
}

// wantError checks the start of an error, written as "status code: message".
func (f *fixture) wantError(want, action string, parameters ...string) {
	f.Helper()
	r := f.try(action, parameters...)
	if got := fmt.Sprintf("%d %s: %s", r.Code, r.text("Code"), r.text("Message")); !strings.HasPrefix(got, want) {
		f.Errorf("%s %.100q:\ngot  %s\nwant %s", action, parameters, got, want)
	}
}

func (f *fixture) wantEqual(got, want any) {
	f.Helper()
	if !reflect.DeepEqual(got, want) {
		f.Errorf("got  %.900s\nwant %.900s", fmt.Sprint(got), fmt.Sprint(want))
	}
}

// attributes returns the parameters for pairs of attribute names and values.
func attributes(pairs ...string) (form string) {
	for i := 0; i < len(pairs); i += 2 {
		form += fmt.Sprintf("&Attributes.entry.%[1]d.key=%[2]s&Attributes.entry.%[1]d.value=%[3]s", i/2+1, pairs[i], pairs[i+1])
	}
	return form
}

func setting(name, value string) string { return "AttributeName=" + name + "&AttributeValue=" + value }

func toQueue(name string) string { return "Protocol=sqs&Endpoint=" + queueARNs + name }

func redriveTo(name string) string { return `{"deadLetterTargetArn":"` + queueARNs + name + `"}` }

// batch returns the parameters for n entries with the same fields.
func batch(n int, fields ...string) (form string) {
	for i := range n {
		for _, field := range append([]string{fmt.Sprint("Id=", i)}, fields...) {
			form += fmt.Sprintf("&PublishBatchRequestEntries.member.%d.%s", i+1, field)
		}
	}
	return form
}

// topic creates a topic and returns its parameter.
func (f *fixture) topic(name string, pairs ...string) string {
	f.Helper()
	return "TopicArn=" + f.call("CreateTopic", "Name="+name, attributes(pairs...)).text("TopicArn")
}

// subscribe creates a queue, subscribes it with raw delivery, and returns the subscription's parameter.
func (f *fixture) subscribe(topic, name string, pairs ...string) string {
	f.Helper()
	fifo := fmt.Sprint("Attribute.1.Name=FifoQueue&Attribute.1.Value=", strings.HasSuffix(name, ".fifo"))
	f.wantEqual(f.serve(formRequest("CreateQueue", "QueueName="+name, fifo)).Code, 200)
	return "SubscriptionArn=" + f.call("Subscribe", topic, toQueue(name), attributes(append(pairs, "RawMessageDelivery", "True")...)).text("SubscriptionArn")
}

// receive returns the messages that a queue has after a moment.
func (f *fixture) receive(name string) response {
	time.Sleep(500 * time.Millisecond)
	return f.serve(formRequest("ReceiveMessage", "QueueUrl=/000000000000/"+name, "MaxNumberOfMessages=10&MessageAttributeName.1=All"))
}

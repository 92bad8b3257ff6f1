package sqsapi_test

import (
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strconv"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	endpoint = "http://127.0.0.1:8080"
	queues   = endpoint + "/000000000000/"
	arns     = "arn:aws:sqs:eu-west-1:000000000000:"
)

type (
	texts  = map[string]string
	fields = map[string]any
)

// fixture is one server process, and an AWS client that calls it without a network.
type fixture struct {
	testing.TB
	*sqs.Client
	// shared holds the stores. New processes use records and objects, which a test may replace by wrappers.
	shared  *testsys.System
	records meta.Store
	objects blob.Store
	system  *system.System
	api     *sqsapi.API
	handler http.Handler
}

// simulate runs a test on a new fixture in a synctest bubble.
func simulate(t *testing.T, test func(f *fixture)) {
	faketime.Test(t, func(t *testing.T) { test(newFixture(t)) })
}

func newFixture(t testing.TB) *fixture {
	shared := testsys.New(teststore.New(t, teststore.Options{RealTime: true}), system.Deps{
		Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{1}),
	})
	f := &fixture{TB: t, shared: shared, records: shared.Records, objects: shared.Objects}
	return f.process(f.records, rest.Deps{})
}

// process starts another process on the same stores. records is its metadata store, usually a wrapper of the shared
// one.
func (f *fixture) process(records meta.Store, deps rest.Deps, options ...testsys.Option) *fixture {
	options = append(options, func(d *system.Deps) { d.Meta, d.Blob, d.Logger = records, f.objects, deps.Logger })
	s := f.shared.NewProcess(options...).System
	p := &fixture{TB: f.TB, shared: f.shared, records: f.records, objects: f.objects, system: s}
	p.api = sqsapi.ForSystem(s, sqsapi.Deps{Authenticate: sqsapi.Anyone})
	deps.SQS = p.api
	p.handler = rest.New(s, deps)
	p.Client = sqs.New(sqs.Options{
		Region: "eu-west-1", BaseEndpoint: new(endpoint), HTTPClient: p, Retryer: aws.NopRetryer{},
		Credentials: credentials.NewStaticCredentialsProvider("key", "secret", ""),
	})
	return p
}

// newProcess starts another process with empty caches.
func (f *fixture) newProcess() *fixture { return f.process(f.records, rest.Deps{}) }

// split splits the segment that holds a message group.
func (f *fixture) split(name, group string) {
	segment := must(f.system.Catalog.Reload(f.Context(), name)).Route(queue.SlotOf([]byte(group)))
	must(f.system.Scale.Split(f.Context(), scale.SplitRequest{Topic: name, Segment: segment.ID}))
}

// Do implements sqs.HTTPClient.
func (f *fixture) Do(req *http.Request) (*http.Response, error) {
	req.Host = req.URL.Host
	w := f.serve(req)
	res := w.Result()
	res.Header = w.Header()
	return res, nil
}

func (f *fixture) serve(req *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	f.handler.ServeHTTP(w, req)
	for name, values := range w.Header().Clone() { // as a client reads them
		w.Header().Set(name, values[0])
	}
	return w
}

func request(method, path, body string, headers ...string) *http.Request {
	req := httptest.NewRequest(method, endpoint+path, strings.NewReader(body))
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	return req
}

func jsonRequest(action string, in fields) *http.Request {
	return request("POST", "/", string(must(json.Marshal(in))), "X-Amz-Target", "AmazonSQS."+action)
}

func formRequest(path, form string, headers ...string) *http.Request {
	return request("POST", path, form, append(headers, "Content-Type", "application/x-www-form-urlencoded; charset=utf-8")...)
}

// errorCode sends a raw request, which AWS's client might refuse to send, and returns its error code, or "" on success.
func (f *fixture) errorCode(action string, in fields) string {
	code, _, _ := strings.Cut(f.serve(jsonRequest(action, in)).Header().Get("X-Amzn-Query-Error"), ";")
	return code
}

// wantError is an expected error in both protocols. Only JSON has typ.
type rejection struct {
	status             int
	typ, code, message string
}

const coral = "com.amazon.coral.service#"

func invalidParameter(message string) rejection {
	return rejection{400, coral + "InvalidParameterValueException", badParameter, message}
}

// wantRejected sends a request in both protocols, and checks all parts of its error.
func (f *fixture) wantRejected(action string, in fields, want rejection, changes ...func(*http.Request)) {
	f.Helper()
	asJSON, asQuery := jsonRequest(action, in), queryRequest(action, in)
	for _, change := range changes {
		change(asJSON)
		change(asQuery)
	}
	w, body := f.serve(asJSON), texts{}
	f.wantEqual(json.Unmarshal(w.Body.Bytes(), &body), nil)
	f.wantEqual([]any{w.Code, body["__type"], w.Header().Get("X-Amzn-Query-Error"), body["message"]}, []any{want.status, want.typ, want.code + ";Sender", want.message})
	var got struct {
		Error struct{ Type, Code, Message string }
	}
	w = f.serve(asQuery)
	f.wantEqual(xml.Unmarshal(w.Body.Bytes(), &got), nil)
	f.wantEqual([]any{w.Code, got.Error.Type, got.Error.Code, got.Error.Message}, []any{want.status, "Sender", want.code, want.message})
}

// native sends a request to Spillway's native API, and stops the test if it fails.
func (f *fixture) native(method, path, body string) string {
	f.Helper()
	w := f.serve(request(method, "/v1/topics/"+path, body))
	if w.Code >= 300 {
		f.Fatalf("%s %s: %s", method, path, w.Body)
	}
	return w.Body.String()
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func codeOf(_ any, err error) string {
	if e, ok := errors.AsType[smithy.APIError](err); ok {
		return e.ErrorCode()
	}
	return must("", err)
}

func (f *fixture) wantEqual(got, want any) {
	f.Helper()
	if !reflect.DeepEqual(got, want) {
		f.Errorf("got  %.900s\nwant %.900s", fmt.Sprint(got), fmt.Sprint(want))
	}
}

func (f *fixture) wantContains(text string, parts ...string) {
	f.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			f.Errorf("got %.2000s, want it to contain %q", text, part)
		}
	}
}

// create creates a queue from pairs of attribute names and values. A FIFO queue deduplicates by content.
func (f *fixture) create(name string, attributes ...string) *string {
	set := texts{}
	if strings.HasSuffix(name, ".fifo") {
		set = texts{"FifoQueue": "true", "ContentBasedDeduplication": "true"}
	}
	for i := 0; i < len(attributes); i += 2 {
		set[attributes[i]] = attributes[i+1]
	}
	return must(f.CreateQueue(f.Context(), &sqs.CreateQueueInput{QueueName: &name, Attributes: set})).QueueUrl
}

func redriveTo(name string, count int) string {
	return fmt.Sprintf(`{"deadLetterTargetArn":"%s%s","maxReceiveCount":%d}`, arns, name, count)
}

func (f *fixture) setAttribute(q *string, name, value string) string {
	return codeOf(f.SetQueueAttributes(f.Context(), &sqs.SetQueueAttributesInput{QueueUrl: q, Attributes: texts{name: value}}))
}

func (f *fixture) attributes(q *string) texts {
	return must(f.GetQueueAttributes(f.Context(), &sqs.GetQueueAttributesInput{QueueUrl: q, AttributeNames: []types.QueueAttributeName{"All"}})).Attributes
}

// counts returns the message counts as "visible in-flight delayed".
func (f *fixture) counts(q *string) string {
	const n = "ApproximateNumberOfMessages"
	a := f.attributes(q)
	return a[n] + " " + a[n+"NotVisible"] + " " + a[n+"Delayed"]
}

// send sends a batch. A body such as "a/1" goes to the message group a.
func (f *fixture) send(q *string, bodies ...string) []types.SendMessageBatchResultEntry {
	f.Helper()
	in := &sqs.SendMessageBatchInput{QueueUrl: q}
	for i, body := range bodies {
		in.Entries = append(in.Entries, types.SendMessageBatchRequestEntry{Id: new(strconv.Itoa(i)), MessageBody: &body})
		if group, _, ok := strings.Cut(body, "/"); ok {
			in.Entries[i].MessageGroupId = &group
		}
	}
	out := must(f.SendMessageBatch(f.Context(), in))
	f.wantEqual(len(out.Successful), len(bodies))
	return out.Successful
}

func (f *fixture) receive(q *string, limit int32, options ...func(*sqs.ReceiveMessageInput)) []types.Message {
	in := &sqs.ReceiveMessageInput{
		QueueUrl: q, MaxNumberOfMessages: limit, MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
	}
	for _, option := range options {
		option(in)
	}
	return must(f.ReceiveMessage(f.Context(), in)).Messages
}

// drain receives and deletes until a long poll is empty.
func (f *fixture) drain(q *string) (all []types.Message) {
	for batch := f.receive(q, 10, waiting); len(batch) > 0; batch = f.receive(q, 10, waiting) {
		f.wantEqual(len(f.deleteAll(q, batch)), 0)
		all = append(all, batch...)
	}
	return all
}

func bodies(messages []types.Message) string {
	var all []string
	for _, m := range messages {
		all = append(all, *m.Body)
	}
	return strings.Join(all, " ")
}

func (f *fixture) delete(q *string, m types.Message) string {
	return codeOf(f.DeleteMessage(f.Context(), &sqs.DeleteMessageInput{QueueUrl: q, ReceiptHandle: m.ReceiptHandle}))
}

func (f *fixture) changeVisibility(q *string, m types.Message, seconds int32) string {
	return codeOf(f.ChangeMessageVisibility(f.Context(), &sqs.ChangeMessageVisibilityInput{QueueUrl: q, ReceiptHandle: m.ReceiptHandle, VisibilityTimeout: seconds}))
}

func (f *fixture) deleteAll(q *string, messages []types.Message) []types.BatchResultErrorEntry {
	in := &sqs.DeleteMessageBatchInput{QueueUrl: q}
	for i, m := range messages {
		in.Entries = append(in.Entries, types.DeleteMessageBatchRequestEntry{Id: new(strconv.Itoa(i)), ReceiptHandle: m.ReceiptHandle})
	}
	return must(f.DeleteMessageBatch(f.Context(), in)).Failed
}

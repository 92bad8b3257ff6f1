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
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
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

// rig is one process, and AWS's client, which calls it without a network.
type rig struct {
	testing.TB
	*sqs.Client
	records meta.Store
	objects blob.Store
	system  *system.System
	api     *sqsapi.API
	handler http.Handler
}

// simulate runs a test in simulated time.
func simulate(t *testing.T, test func(r *rig)) {
	synctest.Test(t, func(t *testing.T) { test(newRig(t)) })
}

func newRig(t testing.TB) *rig {
	r := &rig{TB: t, records: memmeta.New(t), objects: memblob.New(t, time.Now, memblob.Options{})}
	return r.process(r.records, rest.Deps{})
}

// process starts another one on the same stores; records may wrap r.records.
func (r *rig) process(records meta.Store, around rest.Deps) *rig {
	s := system.New(system.Deps{Meta: records, Blob: r.objects, Logger: around.Logger, Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{1})})
	p := &rig{TB: r.TB, records: r.records, objects: r.objects, system: s}
	p.api = sqsapi.Over(s, sqsapi.Deps{Authenticate: sqsapi.Anyone})
	around.SQS = p.api
	p.handler = rest.New(s, around)
	p.Client = sqs.New(sqs.Options{
		Region: "eu-west-1", BaseEndpoint: new(endpoint), HTTPClient: p, Retryer: aws.NopRetryer{},
		Credentials: credentials.NewStaticCredentialsProvider("key", "secret", ""),
	})
	return p
}

func (r *rig) restart() *rig { return r.process(r.records, rest.Deps{}) }

// split splits the segment that has a group.
func (r *rig) split(name, group string) {
	segment := must(r.system.Topics.Reload(r.Context(), name)).Route(queue.SlotOf([]byte(group)))
	must(r.system.Scale.Split(r.Context(), scale.SplitRequest{Topic: name, Segment: segment.ID}))
}

// Do implements sqs.HTTPClient.
func (r *rig) Do(req *http.Request) (*http.Response, error) {
	req.Host = req.URL.Host
	w := r.serve(req)
	res := w.Result()
	res.Header = w.Header()
	return res, nil
}

func (r *rig) serve(req *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	r.handler.ServeHTTP(w, req)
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

// try makes a call that AWS's client might not, and gives the code of its error.
func (r *rig) try(action string, in fields) string {
	code, _, _ := strings.Cut(r.serve(jsonRequest(action, in)).Header().Get("X-Amzn-Query-Error"), ";")
	return code
}

// refusal is an error as both protocols have it; only JSON has typ.
type refusal struct {
	status             int
	typ, code, message string
}

const coral = "com.amazon.coral.service#"

func invalidParameter(message string) refusal {
	return refusal{400, coral + "InvalidParameterValueException", badParameter, message}
}

// refuses makes a call in both protocols, and compares all parts of its error.
func (r *rig) refuses(action string, in fields, want refusal, changes ...func(*http.Request)) {
	r.Helper()
	asJSON, asQuery := jsonRequest(action, in), queryRequest(action, in)
	for _, change := range changes {
		change(asJSON)
		change(asQuery)
	}
	w, body := r.serve(asJSON), texts{}
	r.equal(json.Unmarshal(w.Body.Bytes(), &body), nil)
	r.equal([]any{w.Code, body["__type"], w.Header().Get("X-Amzn-Query-Error"), body["message"]}, []any{want.status, want.typ, want.code + ";Sender", want.message})
	var got struct {
		Error struct{ Type, Code, Message string }
	}
	w = r.serve(asQuery)
	r.equal(xml.Unmarshal(w.Body.Bytes(), &got), nil)
	r.equal([]any{w.Code, got.Error.Type, got.Error.Code, got.Error.Message}, []any{want.status, "Sender", want.code, want.message})
}

// own calls Spillway's own API.
func (r *rig) own(method, path, body string) string {
	r.Helper()
	w := r.serve(request(method, "/v1/topics/"+path, body))
	if w.Code >= 300 {
		r.Fatalf("%s %s: %s", method, path, w.Body)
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

func (r *rig) equal(got, want any) {
	if r.Helper(); !reflect.DeepEqual(got, want) {
		r.Errorf("got  %.900s\nwant %.900s", fmt.Sprint(got), fmt.Sprint(want))
	}
}

func (r *rig) has(text string, parts ...string) {
	r.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			r.Errorf("no %q in %.2000s", part, text)
		}
	}
}

// create takes names and values of attributes. A FIFO queue deduplicates by content.
func (r *rig) create(name string, attributes ...string) *string {
	set := texts{}
	if strings.HasSuffix(name, ".fifo") {
		set = texts{"FifoQueue": "true", "ContentBasedDeduplication": "true"}
	}
	for i := 0; i < len(attributes); i += 2 {
		set[attributes[i]] = attributes[i+1]
	}
	return must(r.CreateQueue(r.Context(), &sqs.CreateQueueInput{QueueName: &name, Attributes: set})).QueueUrl
}

func redriveTo(name string, count int) string {
	return fmt.Sprintf(`{"deadLetterTargetArn":"%s%s","maxReceiveCount":%d}`, arns, name, count)
}

func (r *rig) set(q *string, name, value string) string {
	return codeOf(r.SetQueueAttributes(r.Context(), &sqs.SetQueueAttributesInput{QueueUrl: q, Attributes: texts{name: value}}))
}

func (r *rig) attributes(q *string) texts {
	return must(r.GetQueueAttributes(r.Context(), &sqs.GetQueueAttributesInput{QueueUrl: q, AttributeNames: []types.QueueAttributeName{"All"}})).Attributes
}

// counts is "visible in-flight delayed".
func (r *rig) counts(q *string) string {
	const n = "ApproximateNumberOfMessages"
	a := r.attributes(q)
	return a[n] + " " + a[n+"NotVisible"] + " " + a[n+"Delayed"]
}

// send sends a batch; "a/1" is of the group a.
func (r *rig) send(q *string, bodies ...string) []types.SendMessageBatchResultEntry {
	r.Helper()
	in := &sqs.SendMessageBatchInput{QueueUrl: q}
	for i, body := range bodies {
		in.Entries = append(in.Entries, types.SendMessageBatchRequestEntry{Id: new(strconv.Itoa(i)), MessageBody: &body})
		if group, _, ok := strings.Cut(body, "/"); ok {
			in.Entries[i].MessageGroupId = &group
		}
	}
	out := must(r.SendMessageBatch(r.Context(), in))
	r.equal(len(out.Successful), len(bodies))
	return out.Successful
}

func (r *rig) receive(q *string, most int32, options ...func(*sqs.ReceiveMessageInput)) []types.Message {
	in := &sqs.ReceiveMessageInput{
		QueueUrl: q, MaxNumberOfMessages: most, MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
	}
	for _, option := range options {
		option(in)
	}
	return must(r.ReceiveMessage(r.Context(), in)).Messages
}

// drain receives and deletes until a long poll is empty.
func (r *rig) drain(q *string) (all []types.Message) {
	for batch := r.receive(q, 10, waiting); len(batch) > 0; batch = r.receive(q, 10, waiting) {
		r.equal(len(r.deleteAll(q, batch)), 0)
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

func (r *rig) delete(q *string, m types.Message) string {
	return codeOf(r.DeleteMessage(r.Context(), &sqs.DeleteMessageInput{QueueUrl: q, ReceiptHandle: m.ReceiptHandle}))
}

func (r *rig) hide(q *string, m types.Message, seconds int32) string {
	return codeOf(r.ChangeMessageVisibility(r.Context(), &sqs.ChangeMessageVisibilityInput{QueueUrl: q, ReceiptHandle: m.ReceiptHandle, VisibilityTimeout: seconds}))
}

func (r *rig) deleteAll(q *string, messages []types.Message) []types.BatchResultErrorEntry {
	in := &sqs.DeleteMessageBatchInput{QueueUrl: q}
	for i, m := range messages {
		in.Entries = append(in.Entries, types.DeleteMessageBatchRequestEntry{Id: new(strconv.Itoa(i)), ReceiptHandle: m.ReceiptHandle})
	}
	return must(r.DeleteMessageBatch(r.Context(), in)).Failed
}

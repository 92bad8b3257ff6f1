package sqsapi_test

import (
	"bytes"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws/middleware"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

func TestQueryProtocol(t *testing.T) {
	simulate(t, func(r *rig) {
		const path, entry = "/123456789012/q", "&SendMessageBatchRequestEntry."
		post := func(path, form string) string {
			return r.serve(formRequest(path, "Action="+form, "X-Request-Id", "r<1")).Body.String()
		}
		r.equal(post("/", "CreateQueue&QueueName=q&Tag.Key=a&Tag.Value=b+c&Attribute.1.Name=VisibilityTimeout&Attribute.1.Value=9"),
			`<?xml version="1.0"?><CreateQueueResponse xmlns="http://queue.amazonaws.com/doc/2012-11-05/"><CreateQueueResult><QueueUrl>`+queues+
				`q</QueueUrl></CreateQueueResult><ResponseMetadata><RequestId>r&lt;1</RequestId></ResponseMetadata></CreateQueueResponse>`)
		r.has(post(path+"/", "ListQueueTags\r\n"), "Result><Tag><Key>a</Key><Value>b c</Value></Tag></")
		r.has(post("/", "ListQueues"), "<ListQueuesResult><QueueUrl>"+queues+"q</QueueUrl></")
		r.has(post(path, "GetQueueAttributes&AttributeName=VisibilityTimeout"), "Result><Attribute><Name>VisibilityTimeout</Name><Value>9</Value></Attribute></")
		r.has(post(path, "SendMessageBatch"+entry+"10.Id=c"+entry+"10.MessageBody=last"+entry+"1.Id=a"+entry+"2.Id=b"+entry+"2.MessageBody=%3C%26%0D%0A;"+
			entry+"2.MessageAttribute.1.Name=n"+entry+"2.MessageAttribute.1.Value.DataType=Binary"+entry+"2.MessageAttribute.1.Value.BinaryValue=AP8%3D"),
			"Result><SendMessageBatchResultEntry><Id>b</Id><MessageId>", "<BatchResultErrorEntry><Id>a</Id><SenderFault>true</SenderFault><Code>EmptyValue")
		var got struct {
			Message struct{ Body, ReceiptHandle string } `xml:"ReceiveMessageResult>Message"`
		}
		w := r.serve(request("GET", path+"?Action=ReceiveMessage&AttributeName.1=All&MessageAttributeName.1=n", ""))
		r.equal(xml.Unmarshal(w.Body.Bytes(), &got), nil)
		r.equal(got.Message.Body+w.Header().Get("Content-Type"), "<&\r\n;text/xml")
		r.has(w.Body.String(), "<MessageAttribute><Name>n</Name><Value><DataType>Binary</DataType><BinaryValue>AP8=</BinaryValue></Value>", "<Name>SentTimestamp")
		r.has(post(path, "DeleteMessage&ReceiptHandle="+got.Message.ReceiptHandle), `/"><ResponseMetadata>`)
		r.equal(r.counts(new(path)), "1 0 0")
		r.has(post(path+"2", "PurgeQueue"), "<ErrorResponse", "<Error><Type>Sender</Type><Code>"+noQueue+"</Code><Message>The specified queue does not exist.</Message>")
		r.has(post(path, "SendMessage&MessageBody=100%"), "MalformedQueryString")
		r.has(post(path, "SendMessage&MessageBody=%FF"), "InvalidMessageContents")
		r.has(post(path, "ReceiveMessage&WaitTimeSeconds=soon"), "Value soon for parameter WaitTimeSeconds")
		r.has(post(path, "ListQueues"+strings.Repeat("&a", 2000)), "more than 2000")
		r.has(r.serve(formRequest("/", "")).Body.String(), "MissingAction")
	})
}

func TestJSONProtocolAndAddresses(t *testing.T) {
	simulate(t, func(r *rig) {
		_, err := r.GetQueueUrl(r.Context(), &sqs.GetQueueUrlInput{QueueName: new("q")})
		r.equal(errors.As(err, new(*types.QueueDoesNotExist)), true)
		r.equal(*r.create("q"), queues+"q")
		out := must(r.GetQueueUrl(r.Context(), &sqs.GetQueueUrlInput{QueueName: new("q"), QueueOwnerAWSAccountId: new("123456789012")}))
		id, _ := middleware.GetRequestIDMetadata(out.ResultMetadata)
		r.equal(id != "", true)
		r.equal(r.attributes(out.QueueUrl)["QueueArn"], "arn:aws:sqs:eu-west-1:123456789012:q")
		for _, url := range []string{"https://sqs.ap-south-1.example/123456789012/q", "http://[::1]:9324/queue/q/", "q"} {
			r.equal(r.try("ListQueueTags", fields{"QueueUrl": url, "OfNextYear": []int{1}}), "")
		}
		proxied := formRequest("/", "Action=ListQueues", "X-Forwarded-Proto", "https")
		proxied.Host = "mq.example:444"
		r.has(r.serve(proxied).Body.String(), ">https://mq.example:444/000000000000/q<")
		for body, want := range (texts{
			"\ufeff" + `{"MessageBody":"a"}`: "MessageId", `{"MessageBody":"\ud800"}`: "#InvalidMessageContents", `{"MessageBody":1}`: "#SerializationException",
		}) {
			r.has(r.serve(request("POST", "/000000000000/q", body, "X-Amz-Target", "AmazonSQS.SendMessage")).Body.String(), want)
		}
		for _, req := range []*http.Request{request("GET", "/", ""), formRequest("/123/q", "Action=ListQueues"), formRequest("/v1/topics/000000000000/purge", "")} {
			r.equal(r.api.Matches(req), false)
		}
	})
}

func TestGuardsLogAndMetrics(t *testing.T) {
	simulate(t, func(r *rig) {
		var log bytes.Buffer
		r = r.process(r.records, rest.Deps{
			CrossOrigin: http.NewCrossOriginProtection(), MaxResponseBytes: 100_000, BodyBytes: 100_000, Logger: slog.New(slog.NewTextHandler(&log, nil)),
			Observe: func(o rest.Observation) { fmt.Fprintln(&log, "observed", o.Route, o.Status, o.Code) },
		})
		q := r.create("q")
		r.send(q, x(20_000), x(20_000), x(20_000))
		const purge = "/000000000000/q?Action=PurgeQueue"
		for _, req := range []*http.Request{
			formRequest(purge, "", "Origin", "https://page.example"), request("GET", purge, "", "Sec-Fetch-Site", "cross-site"), request("GET", purge, "", "User-Agent", "Mozilla/5.0"),
		} {
			r.has(r.serve(req).Body.String(), "AccessDenied")
		}
		r.equal(len(r.receive(q, 10)), 2)
		r.handler.ServeHTTP(brokenPipe{httptest.NewRecorder()}, jsonRequest("ReceiveMessage", fields{"QueueUrl": q}))
		r.equal(r.receive(q, 10)[0].Attributes["ApproximateReceiveCount"], "1")

		large := formRequest(purge, "")
		large.ContentLength = 10<<20 + 1
		r.has(r.serve(large).Body.String(), badParameter)
		// While one large request is being read there is no memory for another.
		body, sender := io.Pipe()
		large.Body, large.ContentLength = body, 100_000
		done := make(chan int)
		go func() { done <- r.serve(large).Code }()
		must(sender.Write([]byte("a")))
		r.equal(r.try("SendMessage", fields{"QueueUrl": q, "MessageBody": x(70_000)}), "RequestThrottled")
		r.equal(sender.Close(), nil)
		r.equal(<-done, 200)

		r.try("SendMessage", fields{"QueueUrl": q, "MessageBody": "private", "MessageGroupId": "private too"})
		r.try("private", nil)
		r.has(log.String(), "observed sqs:SendMessageBatch 200", "observed sqs:other 400 InvalidAction", "route=sqs:SendMessage status=400", "msg=purged topic=q")
		r.equal(strings.Contains(log.String(), "private"), false)
	})
}

type brokenPipe struct{ http.ResponseWriter }

func (brokenPipe) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

func TestRights(t *testing.T) {
	simulate(t, func(r *rig) {
		mine, theirs := r.create("my-q"), r.create("theirs")
		as := func(right rest.Right) {
			r.api.Authenticate = func(*http.Request, []byte) (*rest.Token, error) {
				return &rest.Token{Name: "app", Rights: []rest.Right{right}, Prefixes: []string{"my-"}}, nil
			}
		}
		for actions, rights := range (texts{
			"SendMessage SendMessageBatch": "send produce",
			"ReceiveMessage DeleteMessage DeleteMessageBatch ChangeMessageVisibility ChangeMessageVisibilityBatch": "consume",
			"CreateQueue GetQueueUrl GetQueueAttributes ListQueueTags ListDeadLetterSourceQueues":                  "send produce consume",
			"DeleteQueue PurgeQueue SetQueueAttributes TagQueue UntagQueue AddPermission RemovePermission":         "",
		}) {
			for action := range strings.FieldsSeq(actions) {
				for _, right := range []rest.Right{"send", "produce", "consume", "metrics"} {
					as(right)
					r.equal(fmt.Sprint(action, right, r.try(action, fields{"QueueUrl": mine, "QueueName": "my-q"}) != "AccessDenied"), fmt.Sprint(action, right, strings.Contains(rights, string(right))))
				}
				as("admin")
				r.equal(action+r.try(action, fields{"QueueUrl": theirs, "QueueName": "theirs"}), action+"AccessDenied")
			}
		}
		r.equal(r.set(mine, "RedrivePolicy", redriveTo("theirs", 1)), "AccessDenied")
		r.equal(must(r.ListQueues(r.Context(), nil)).QueueUrls, []string{*mine})
		r.send(mine, "a")
		r.equal(r.receive(mine, 1)[0].Attributes["SenderId"], "app")
		as("produce")
		r.equal(r.try("CreateQueue", fields{"QueueName": "my-new"}), "AccessDenied")
		r.api.Authenticate = nil
		r.equal(r.try("ListQueues", nil), "AccessDenied")
	})
}

// FuzzRequest wants a well-formed answer, and no error of the server, for any request. Without an action it is a Query.
func FuzzRequest(f *testing.F) {
	f.Add("", "Action=SendMessage&MessageBody=a&MessageAttribute.1.Name=n&MessageAttribute.1.Value.DataType=Number&MessageAttribute.1.Value.StringValue=1.0e3")
	f.Add("", `Action=CreateQueue&QueueName=b&Tag.Key=k&Attribute.Name=Policy&Attribute.Value={"Statement":{"Principal":"*"}}`)
	f.Add("SendMessageBatch", `{"Entries":[{"Id":"a","MessageBody":"12345678\n\"","MessageGroupId":"g"}]}`)
	f.Add("DeleteMessage", `{"ReceiptHandle":"a.b.1.2"}`)
	f.Fuzz(func(t *testing.T, action, body string) {
		simulate(t, func(r *rig) {
			r.try("CreateQueue", fields{"QueueName": "q"})
			for _, req := range []*http.Request{
				formRequest("/000000000000/q", body, "X-Amz-Target", action),
				formRequest("/000000000000/q", "Action=ReceiveMessage&AttributeName=All&MessageAttributeName=All"),
			} {
				if w := r.serve(req); w.Code >= 500 || !json.Valid(w.Body.Bytes()) && xml.Unmarshal(w.Body.Bytes(), new(struct{})) != nil {
					r.Errorf("%d %s", w.Code, w.Body)
				}
			}
		})
	})
}

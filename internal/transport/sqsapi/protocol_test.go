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
	simulate(t, func(f *fixture) {
		const path, entry = "/123456789012/q", "&SendMessageBatchRequestEntry."
		post := func(path, form string) string {
			return f.serve(formRequest(path, "Action="+form, "X-Request-Id", "r<1")).Body.String()
		}
		f.wantEqual(post("/", "CreateQueue&QueueName=q&Tag.Key=a&Tag.Value=b+c&Attribute.1.Name=VisibilityTimeout&Attribute.1.Value=9"),
			`<?xml version="1.0"?><CreateQueueResponse xmlns="http://queue.amazonaws.com/doc/2012-11-05/"><CreateQueueResult><QueueUrl>`+queues+
				`q</QueueUrl></CreateQueueResult><ResponseMetadata><RequestId>r&lt;1</RequestId></ResponseMetadata></CreateQueueResponse>`)
		f.wantContains(post(path+"/", "ListQueueTags\r\n"), "Result><Tag><Key>a</Key><Value>b c</Value></Tag></")
		f.wantContains(post("/", "ListQueues"), "<ListQueuesResult><QueueUrl>"+queues+"q</QueueUrl></")
		f.wantContains(post(path, "GetQueueAttributes&AttributeName=VisibilityTimeout"), "Result><Attribute><Name>VisibilityTimeout</Name><Value>9</Value></Attribute></")
		f.wantContains(post(path, "SendMessageBatch"+entry+"10.Id=c"+entry+"10.MessageBody=last"+entry+"1.Id=a"+entry+"2.Id=b"+entry+"2.MessageBody=%3C%26%0D%0A;"+
			entry+"2.MessageAttribute.1.Name=n"+entry+"2.MessageAttribute.1.Value.DataType=Binary"+entry+"2.MessageAttribute.1.Value.BinaryValue=AP8%3D"),
			"Result><SendMessageBatchResultEntry><Id>b</Id><MessageId>", "<BatchResultErrorEntry><Id>a</Id><SenderFault>true</SenderFault><Code>EmptyValue")
		var got struct {
			Message struct{ Body, ReceiptHandle string } `xml:"ReceiveMessageResult>Message"`
		}
		w := f.serve(request("GET", path+"?Action=ReceiveMessage&AttributeName.1=All&MessageAttributeName.1=n", ""))
		f.wantEqual(xml.Unmarshal(w.Body.Bytes(), &got), nil)
		f.wantEqual(got.Message.Body+w.Header().Get("Content-Type"), "<&\r\n;text/xml")
		f.wantContains(w.Body.String(), "<MessageAttribute><Name>n</Name><Value><DataType>Binary</DataType><BinaryValue>AP8=</BinaryValue></Value>", "<Name>SentTimestamp")
		f.wantContains(post(path, "DeleteMessage&ReceiptHandle="+got.Message.ReceiptHandle), `/"><ResponseMetadata>`)
		f.wantEqual(f.counts(new(path)), "1 0 0")
		f.wantContains(post(path+"2", "PurgeQueue"), "<ErrorResponse", "<Error><Type>Sender</Type><Code>"+noQueue+"</Code><Message>The specified queue does not exist.</Message>")
		f.wantContains(post(path, "SendMessage&MessageBody=100%"), "MalformedQueryString")
		f.wantContains(post(path, "SendMessage&MessageBody=%FF"), "InvalidMessageContents")
		f.wantContains(post(path, "ReceiveMessage&WaitTimeSeconds=soon"), "Value soon for parameter WaitTimeSeconds")
		f.wantContains(post(path, "ListQueues"+strings.Repeat("&a", 2000)), "more than 2000")
		f.wantContains(f.serve(formRequest("/", "")).Body.String(), "MissingAction")
	})
}

func TestJSONProtocolAndAddresses(t *testing.T) {
	simulate(t, func(f *fixture) {
		_, err := f.GetQueueUrl(f.Context(), &sqs.GetQueueUrlInput{QueueName: new("q")})
		f.wantEqual(errors.As(err, new(*types.QueueDoesNotExist)), true)
		f.wantEqual(*f.create("q"), queues+"q")
		out := must(f.GetQueueUrl(f.Context(), &sqs.GetQueueUrlInput{QueueName: new("q"), QueueOwnerAWSAccountId: new("123456789012")}))
		id, _ := middleware.GetRequestIDMetadata(out.ResultMetadata)
		f.wantEqual(id != "", true)
		f.wantEqual(f.attributes(out.QueueUrl)["QueueArn"], "arn:aws:sqs:eu-west-1:123456789012:q")
		for _, url := range []string{"https://sqs.ap-south-1.example/123456789012/q", "http://[::1]:9324/queue/q/", "q"} {
			f.wantEqual(f.errorCode("ListQueueTags", fields{"QueueUrl": url, "OfNextYear": []int{1}}), "")
		}
		proxied := formRequest("/", "Action=ListQueues", "X-Forwarded-Proto", "https")
		proxied.Host = "mq.example:444"
		f.wantContains(f.serve(proxied).Body.String(), ">https://mq.example:444/000000000000/q<")
		for body, want := range (texts{
			"\ufeff" + `{"MessageBody":"a"}`: "MessageId", `{"MessageBody":"\ud800"}`: "#InvalidMessageContents", `{"MessageBody":1}`: "#SerializationException",
		}) {
			f.wantContains(f.serve(request("POST", "/000000000000/q", body, "X-Amz-Target", "AmazonSQS.SendMessage")).Body.String(), want)
		}
		for _, req := range []*http.Request{request("GET", "/", ""), formRequest("/123/q", "Action=ListQueues"), formRequest("/v1/topics/000000000000/purge", "")} {
			f.wantEqual(f.api.Matches(req), false)
		}
	})
}

func TestGuardsLogAndMetrics(t *testing.T) {
	simulate(t, func(f *fixture) {
		var log bytes.Buffer
		f = f.process(f.records, rest.Deps{
			CrossOrigin: http.NewCrossOriginProtection(), MaxResponseBytes: 100_000, BodyBytes: 1_000_000, Logger: slog.New(slog.NewTextHandler(&log, nil)),
			Observe: func(o rest.Observation) { fmt.Fprintln(&log, "observed", o.Route, o.Status, o.Code) },
		})
		q := f.create("q")
		f.send(q, filler(20_000), filler(20_000), filler(20_000))
		const purge = "/000000000000/q?Action=PurgeQueue"
		for _, req := range []*http.Request{
			formRequest(purge, "", "Origin", "https://page.example"), request("GET", purge, "", "Sec-Fetch-Site", "cross-site"), request("GET", purge, "", "User-Agent", "Mozilla/5.0"),
		} {
			f.wantContains(f.serve(req).Body.String(), "AccessDenied")
		}
		f.wantEqual(len(f.receive(q, 10)), 2)
		f.handler.ServeHTTP(brokenPipe{httptest.NewRecorder()}, jsonRequest("ReceiveMessage", fields{"QueueUrl": q}))
		f.wantEqual(f.receive(q, 10)[0].Attributes["ApproximateReceiveCount"], "1")

		large := formRequest(purge, "")
		large.ContentLength = 10<<20 + 1
		f.wantContains(f.serve(large).Body.String(), badParameter)
		// While one large request is being read there is no memory for another.
		body, sender := io.Pipe()
		large.Body, large.ContentLength = body, 1_000_000
		done := make(chan int)
		go func() { done <- f.serve(large).Code }()
		must(sender.Write([]byte("a")))
		f.wantEqual(f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": filler(70_000)}), "RequestThrottled")
		f.wantEqual(sender.Close(), nil)
		f.wantEqual(<-done, 200)

		f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": "private", "MessageGroupId": "private too"})
		f.errorCode("private", nil)
		f.wantContains(log.String(), "observed sqs:SendMessageBatch 200", "observed sqs:other 400 InvalidAction", "route=sqs:SendMessage status=400", "msg=purged topic=q")
		f.wantEqual(strings.Contains(log.String(), "private"), false)
	})
}

type brokenPipe struct{ http.ResponseWriter }

func (brokenPipe) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

func TestActionsRequireTheirRights(t *testing.T) {
	simulate(t, func(f *fixture) {
		mine, theirs := f.create("my-q"), f.create("theirs")
		as := func(right rest.Right) {
			f.api.Authenticate = func(*http.Request, []byte) (*rest.Token, error) {
				return &rest.Token{Name: "app", Rights: []rest.Right{right}, Prefixes: []string{"my-"}}, nil
			}
		}
		for actions, rights := range (texts{
			"SendMessage SendMessageBatch": "send produce",
			"ReceiveMessage DeleteMessage DeleteMessageBatch ChangeMessageVisibility ChangeMessageVisibilityBatch": "consume",
			"CreateQueue": "send produce consume",
			"GetQueueUrl GetQueueAttributes ListQueueTags ListDeadLetterSourceQueues":                      "send produce consume read monitor operate",
			"DeleteQueue PurgeQueue SetQueueAttributes TagQueue UntagQueue AddPermission RemovePermission": "",
		}) {
			for action := range strings.FieldsSeq(actions) {
				for _, right := range []rest.Right{"send", "produce", "consume", "read", "monitor", "operate", "metrics"} {
					as(right)
					f.wantEqual(fmt.Sprint(action, right, f.errorCode(action, fields{"QueueUrl": mine, "QueueName": "my-q"}) != "AccessDenied"), fmt.Sprint(action, right, strings.Contains(rights, string(right))))
				}
				as("admin")
				f.wantEqual(action+f.errorCode(action, fields{"QueueUrl": theirs, "QueueName": "theirs"}), action+"AccessDenied")
			}
		}
		f.wantEqual(f.setAttribute(mine, "RedrivePolicy", redriveTo("theirs", 1)), "AccessDenied")
		f.wantEqual(must(f.ListQueues(f.Context(), nil)).QueueUrls, []string{*mine})
		f.send(mine, "a")
		f.wantEqual(f.receive(mine, 1)[0].Attributes["SenderId"], "app")
		as("produce")
		f.wantEqual(f.errorCode("CreateQueue", fields{"QueueName": "my-new"}), "AccessDenied")
		f.api.Authenticate = nil
		f.wantEqual(f.errorCode("ListQueues", nil), "AccessDenied")
	})
}

// FuzzRequest checks that any request gets a well-formed response and no server error. An empty action selects the
// Query protocol.
func FuzzRequest(f *testing.F) {
	f.Add("", "Action=SendMessage&MessageBody=a&MessageAttribute.1.Name=n&MessageAttribute.1.Value.DataType=Number&MessageAttribute.1.Value.StringValue=1.0e3")
	f.Add("", `Action=CreateQueue&QueueName=b&Tag.Key=k&Attribute.Name=Policy&Attribute.Value={"Statement":{"Principal":"*"}}`)
	f.Add("SendMessageBatch", `{"Entries":[{"Id":"a","MessageBody":"12345678\n\"","MessageGroupId":"g"}]}`)
	f.Add("DeleteMessage", `{"ReceiptHandle":"a.b.1.2"}`)
	f.Fuzz(func(t *testing.T, action, body string) {
		simulate(t, func(f *fixture) {
			f.errorCode("CreateQueue", fields{"QueueName": "q"})
			for _, req := range []*http.Request{
				formRequest("/000000000000/q", body, "X-Amz-Target", action),
				formRequest("/000000000000/q", "Action=ReceiveMessage&AttributeName=All&MessageAttributeName=All"),
			} {
				if w := f.serve(req); w.Code >= 500 || !json.Valid(w.Body.Bytes()) && xml.Unmarshal(w.Body.Bytes(), new(struct{})) != nil {
					f.Errorf("%d %s", w.Code, w.Body)
				}
			}
		})
	})
}

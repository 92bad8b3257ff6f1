package sqsapi_test

import (
	"bytes"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

func TestQueueURLsOfEmulators(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		f.api.Guards.Account = "000000000000"
		for name, url := range (texts{
			"ElasticMQ":                   "localhost:9324/000000000000/q",
			"early ElasticMQ":             "localhost:9324/queue/q",
			"LocalStack standard":         "sqs.us-east-1.localhost.localstack.cloud:4566/000000000000/q",
			"LocalStack domain":           "eu-west-1.queue.localhost.localstack.cloud:4566/000000000000/q",
			"LocalStack path and dynamic": "localhost:4566/queue/us-east-1/000000000000/q/",
		}) {
			host, path, _ := strings.Cut(url, "/")
			for _, req := range []*http.Request{
				formRequest("/"+path, "Action=SendMessage&MessageBody=m"),
				request("GET", "/"+path+"?Action=SendMessage&MessageBody=m", ""),
				request("POST", "/"+path, `{"MessageBody":"m"}`, "X-Amz-Target", "AmazonSQS.SendMessage"),
				jsonRequest("SendMessage", fields{"QueueUrl": "http://" + url, "MessageBody": "m"}),
			} {
				req.Host = host
				if w := f.serve(req); w.Code != http.StatusOK {
					f.Errorf("%s: %s %s: %s", name, req.Method, req.URL, w.Body)
				}
			}
		}
		f.wantEqual(f.counts(q), "20 0 0")
		f.wantContains(f.serve(formRequest("/queue/missing", "Action=PurgeQueue")).Body.String(), noQueue)
		f.wantContains(f.serve(formRequest("/queue/us-east-1/222222222222/q", "Action=PurgeQueue")).Body.String(), noQueue)
		f.wantEqual(f.api.Matches(request("GET", "/queue/q", "")), false)
	})
}

// logging returns another process, and its log of warnings.
func (f *fixture) logging() (*fixture, *bytes.Buffer) {
	log := new(bytes.Buffer)
	return f.process(f.records, rest.Deps{Logger: slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn}))}), log
}

func TestOtherAccounts(t *testing.T) {
	const url, arn = endpoint + "/222222222222/", "arn:aws:sqs:eu-west-1:222222222222:"
	redrive := texts{"RedrivePolicy": `{"deadLetterTargetArn":"` + arn + `dead","maxReceiveCount":2}`}
	allow := texts{"RedriveAllowPolicy": `{"redrivePermission":"byQueue","sourceQueueArns":["` + arns + `q","` + arn + `r"]}`}
	for name, c := range map[string]struct {
		action  string
		in      fields
		refusal string
	}{
		"a URL":                {"DeleteQueue", fields{"QueueUrl": url + "q"}, noQueue},
		"a mistyped account":   {"DeleteQueue", fields{"QueueUrl": endpoint + "/2222222222222/q"}, noQueue},
		"an owner":             {"GetQueueUrl", fields{"QueueName": "q", "QueueOwnerAWSAccountId": "222222222222"}, noQueue},
		"a new redrive policy": {"CreateQueue", fields{"QueueName": "new", "Attributes": redrive}, badParameter},
		"a redrive policy":     {"SetQueueAttributes", fields{"QueueUrl": "q", "Attributes": redrive}, badParameter},
		"an allowed source":    {"SetQueueAttributes", fields{"QueueUrl": "dead", "Attributes": allow}, badParameter},
		"the source of a move": {"StartMessageMoveTask", fields{"SourceArn": arn + "dead"}, "ResourceNotFoundException"},
		"the target of a move": {"StartMessageMoveTask", fields{"SourceArn": arns + "dead", "DestinationArn": arn + "q"}, "ResourceNotFoundException"},
		"the source of a list": {"ListMessageMoveTasks", fields{"SourceArn": arn + "dead"}, "ResourceNotFoundException"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				strict := f.newProcess()
				strict.api.Guards.Account = "000000000000"
				strict.create("dead")
				q := strict.create("q", "RedrivePolicy", redriveTo("dead", 1))
				before := strict.attributes(q)
				f.wantEqual(strict.errorCode(c.action, c.in), c.refusal)
				f.wantContains(strict.serve(jsonRequest(c.action, c.in)).Body.String(), "only the account 000000000000")
				f.wantEqual(strict.attributes(q), before)
				f.wantEqual(f.errorCode(c.action, c.in), "") // no account is configured
			})
		})
	}
}

func TestStoredARNsOfOtherAccounts(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("dead")
		earlier := strings.Replace(redriveTo("dead", 1), "000000000000", "222222222222", 1)
		const allow = `{"redrivePermission":"byQueue","sourceQueueArns":["arn:aws:sqs:us-east-1:222222222222:r"]}`
		q := f.create("q", "RedrivePolicy", earlier, "RedriveAllowPolicy", allow)
		f.wantEqual(f.attributes(q)["RedrivePolicy"], earlier)
		f.api.Guards.Account = "000000000000"
		f.create("q", "RedrivePolicy", earlier, "RedriveAllowPolicy", allow)
		f.wantEqual(f.setAttribute(q, "RedrivePolicy", earlier)+f.setAttribute(q, "RedriveAllowPolicy", allow), "")
		f.wantEqual(f.attributes(q)["RedrivePolicy"], redriveTo("dead", 1)) // a move task would refuse the stored ARN
	})
}

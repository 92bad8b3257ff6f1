package sqsapi_test

import (
	"bytes"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

func TestEveryActionLogsItsChangeOrIsExempt(t *testing.T) {
	simulate(t, func(f *fixture) {
		var log bytes.Buffer
		f = f.process(f.records, rest.Deps{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		f.api.Authenticate = func(*http.Request, []byte) (*rest.Token, error) {
			return &rest.Token{Name: "oncall", Rights: []rest.Right{rest.RightAdmin}}, nil
		}
		const q = `"QueueUrl":"` + queues + `q"`
		untested, handle := sqsapi.LoggedActions(), ""
		for _, step := range []struct{ action, body, want string }{
			{"CreateQueue", `"QueueName":"dead"`, "msg=created topic=dead"},
			{"CreateQueue", `"QueueName":"q"`, "new.topic.retention.age=96h0m0s"},
			{"CreateQueue", `"QueueName":"q"`, ""},
			{"SendMessage", `"QueueUrl":"` + queues + `dead","MessageBody":"x"`, ""},
			{"SetQueueAttributes", q + `,"Attributes":{"VisibilityTimeout":"5"}`, "old.subscription.visibility_timeout=30s new.subscription.visibility_timeout=5s"},
			{"SetQueueAttributes", q + `,"Attributes":{"VisibilityTimeout":"5"}`, ""},
			{"SetQueueAttributes", q + `,"Attributes":{"RedrivePolicy":"{\"deadLetterTargetArn\":\"` + arns + `dead\",\"maxReceiveCount\":3}"}`, "new.subscription.dead_letter_topic=dead"},
			{"TagQueue", q + `,"Tags":{"team":"shop"}`, "new.subscription.sqs.tags.team=shop"},
			{"TagQueue", q + `,"Tags":{"team":"shop"}`, ""},
			{"UntagQueue", q + `,"TagKeys":["team"]`, "old.subscription.sqs.tags.team=shop"},
			{"AddPermission", q + `,"Label":"l","AWSAccountIds":["000000000000"],"Actions":["*"]`, "new.subscription.sqs.attributes.Policy="},
			{"RemovePermission", q + `,"Label":"l"`, "old.subscription.sqs.attributes.Policy="},
			{"StartMessageMoveTask", `"SourceArn":"` + arns + `dead"`, `msg="redrive started" topic=dead`},
			{"CancelMessageMoveTask", "HANDLE", `msg="redrive canceled" topic=dead`},
			{"PurgeQueue", q, "msg=purged topic=q subscription=sqs"},
			{"DeleteQueue", q, "msg=deleted topic=q subscription=sqs"},
		} {
			log.Reset()
			w := f.serve(request("POST", "/", "{"+strings.Replace(step.body, "HANDLE", handle, 1)+"}", "X-Amz-Target", "AmazonSQS."+step.action))
			handle = regexp.MustCompile(`"TaskHandle":"[^"]*"`).FindString(w.Body.String())
			if w.Code != http.StatusOK || step.want == "" && log.Len() > 0 {
				f.Fatalf("%s %s: got %s, and the log:\n%s", step.action, step.body, w.Body, &log)
			}
			if step.want != "" {
				f.wantContains(log.String(), step.want, "token=oncall", "address=192.0.2.1 operation=sqs:"+step.action)
				delete(untested, step.action)
			}
		}
		exempt := regexp.MustCompile(`^(Get\w+|List\w+|(SendMessage|ReceiveMessage|DeleteMessage|ChangeMessageVisibility)(Batch)?)$`)
		for action, logged := range untested {
			if logged || !exempt.MatchString(action) {
				f.Errorf("%s needs a step in this test, or an exemption here and in the table", action)
			}
		}
	})
}

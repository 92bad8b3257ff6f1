package sqsapi_test

import (
	"bytes"
	"context"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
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
			{"CreateQueue", `"QueueName":"q"`, "new.topic.retention.age=4d "},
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
			{"CancelMessageMoveTask", "HANDLE", `msg="redrive cancelled" topic=dead`},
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

func TestPurgeLogsTheNumberOfMessages(t *testing.T) {
	for name, shared := range map[string]bool{"queue owns its topic": false, "topic has another subscription": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				var log bytes.Buffer
				f = f.process(f.records, rest.Deps{Logger: slog.New(slog.NewTextHandler(&log, nil))})
				q, want := f.create("q"), " messages=4 "
				if shared {
					f.native("PUT", "q/subscriptions/other", "{}")
					want = " messages=3 " // the delayed message stays
				}
				f.send(q, "deleted", "in flight", "ready", "ready too")
				f.wantEqual(f.delete(q, f.receive(q, 2)[0]), "")
				f.wantEqual(f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": "delayed", "DelaySeconds": 600}), "")
				f.wantEqual(f.errorCode("PurgeQueue", fields{"QueueUrl": q}), "")
				f.wantContains(log.String(), "msg=purged topic=q subscription=sqs"+want)
			})
		})
	}
}

// lostTransaction applies a transaction and loses its response. From then on, it cannot confirm any write.
type lostTransaction struct {
	meta.Store
	lost atomic.Bool
}

func (s *lostTransaction) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if !s.lost.Swap(true) {
		must(s.Store.Transact(ctx, ops))
	}
	return nil, &queue.Error{Kind: queue.KindOutcomeUnknown}
}

func (s *lostTransaction) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.lost.Load() {
		return meta.Item{}, &queue.Error{Kind: queue.KindUnavailable}
	}
	return s.Store.Get(ctx, key)
}

func TestPurgeWithUnknownOutcomeIsLogged(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		f.send(q, "a", "b")
		var log bytes.Buffer
		failing := f.process(&lostTransaction{Store: f.records}, rest.Deps{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		f.wantEqual(failing.errorCode("PurgeQueue", fields{"QueueUrl": q}) != "", true)
		f.wantEqual(f.newProcess().counts(q), "0 0 0")
		f.wantContains(log.String(), `level=WARN msg="the outcome of a change is unknown" topic=q subscription=sqs messages=2 `,
			"operation=sqs:PurgeQueue change=purged")
	})
}

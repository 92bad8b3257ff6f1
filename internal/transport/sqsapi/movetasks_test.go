package sqsapi_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

func (f *fixture) moveTasks(source string, limit *int32) []types.ListMessageMoveTasksResultEntry {
	return must(f.ListMessageMoveTasks(f.Context(), &sqs.ListMessageMoveTasksInput{SourceArn: new(arns + source), MaxResults: limit})).Results
}

func TestMoveTasksStartCancelAndFail(t *testing.T) {
	simulate(t, func(f *fixture) {
		ctx := f.Context()
		go f.system.Redrive.Serve(ctx)
		dead, other := f.create("dead.fifo"), f.create("other.fifo")
		q := f.create("q.fifo", "RedrivePolicy", redriveTo("dead.fifo", 1))
		sent := f.send(q, "a/1", "a/2", "a/3", "a/4")
		f.receive(q, 10)
		time.Sleep(time.Minute)
		f.wantEqual(bodies(f.receive(q, 10)), "")

		began := time.Now().UnixMilli()
		in := &sqs.StartMessageMoveTaskInput{SourceArn: new(arns + "dead.fifo"), DestinationArn: new(arns + "other.fifo"), MaxNumberOfMessagesPerSecond: new(int32(1))}
		cancel := &sqs.CancelMessageMoveTaskInput{TaskHandle: must(f.StartMessageMoveTask(ctx, in)).TaskHandle}
		f.wantEqual(codeOf(f.StartMessageMoveTask(ctx, in)), "InvalidParameterValue")
		time.Sleep(1500 * time.Millisecond)
		f.wantEqual(f.moveTasks("dead.fifo", nil), []types.ListMessageMoveTasksResultEntry{{
			TaskHandle: cancel.TaskHandle, Status: new("RUNNING"), SourceArn: in.SourceArn, DestinationArn: in.DestinationArn, StartedTimestamp: began,
			MaxNumberOfMessagesPerSecond: new(int32(1)), ApproximateNumberOfMessagesMoved: 2, ApproximateNumberOfMessagesToMove: new(int64(4)),
		}})
		f.wantEqual(must(f.CancelMessageMoveTask(ctx, cancel)).ApproximateNumberOfMessagesMoved, int64(2))
		f.wantRejected("CancelMessageMoveTask", fields{"TaskHandle": cancel.TaskHandle}, invalidParameter("Only active tasks can be cancelled."))

		f.wantContains(f.serve(formRequest("/", "Action=StartMessageMoveTask&SourceArn="+*in.SourceArn)).Body.String(), "<StartMessageMoveTaskResult><TaskHandle>")
		time.Sleep(time.Minute)
		f.wantEqual(len(f.moveTasks("dead.fifo", nil)), 1)
		f.wantContains(f.serve(formRequest("/", "Action=ListMessageMoveTasks&MaxResults=10&SourceArn="+*in.SourceArn)).Body.String(),
			"<ListMessageMoveTasksResult><ListMessageMoveTasksResultEntry><Status>COMPLETED<", "<ListMessageMoveTasksResultEntry><Status>CANCELLED<")
		f.wantEqual(f.counts(dead), "0 0 0")
		f.wantEqual(bodies(f.receive(other, 10)), "a/1 a/2")

		// Moved messages are new messages, and are not mistaken for duplicates of themselves.
		back := f.receive(q, 10)
		f.wantEqual(bodies(back), "a/3 a/4")
		a := back[0].Attributes
		f.wantEqual([]any{a["ApproximateReceiveCount"], a["DeadLetterQueueSourceArn"], a["SentTimestamp"] > fmt.Sprint(began), len(back[0].MessageAttributes)}, []any{"1", "", true, 0})
		f.wantEqual(*back[0].MessageId != *sent[2].MessageId && a["SequenceNumber"] > *sent[3].SequenceNumber, true)

		f.send(dead, "b/1", "b/2")
		must(f.StartMessageMoveTask(ctx, &sqs.StartMessageMoveTaskInput{SourceArn: in.SourceArn}))
		time.Sleep(time.Second)
		must(f.StartMessageMoveTask(ctx, in))
		must(f.DeleteQueue(ctx, &sqs.DeleteQueueInput{QueueUrl: other}))
		time.Sleep(time.Minute)
		failed := f.moveTasks("dead.fifo", new(int32(2)))
		f.wantEqual(*failed[0].Status+" "+*failed[0].FailureReason, "FAILED AWS.SimpleQueueService.NonExistentQueue")
		f.wantEqual(*failed[1].Status+" "+*failed[1].FailureReason, "FAILED CouldNotDetermineMessageSource")
	})
}

// The texts are from published SQS responses, such as LocalStack's test_sqs_move_task.snapshot.json.
func TestMoveTaskErrors(t *testing.T) {
	const start, cancel, list = "StartMessageMoveTask", "CancelMessageMoveTask", "ListMessageMoveTasks"
	const dead, form = arns + "x-dead", ": arn:<partition>:<service>:<region>:<account-id>:<resource-id>"
	notFound := func(message string) rejection {
		return rejection{404, "com.amazonaws.sqs#ResourceNotFoundException", "ResourceNotFoundException", message}
	}
	missing := func(name string) rejection {
		return rejection{400, coral + "MissingRequiredParameterException", noParameter, "The request must contain the parameter " + name + "."}
	}
	noSource := notFound("The resource that you specified for the SourceArn parameter doesn't exist.")
	badSource := invalidParameter("You must use this format to specify the SourceArn" + form)
	badRate := invalidParameter("Value for parameter MaxNumberOfMessagesPerSecond is invalid. Reason: You must enter a number that's between 1 and 500.")
	badCount := invalidParameter("Value for parameter MaxResults is invalid. Reason: You must enter a number that's between 1 and 10.")
	to := func(arn string) fields { return fields{"SourceArn": dead, "DestinationArn": arn} }
	handle := func(arn string) fields {
		return fields{"TaskHandle": base64.StdEncoding.EncodeToString([]byte(`{"taskId":"0000000000000000","sourceArn":"` + arn + `"}`))}
	}
	f := newFixture(t)
	f.create("x-dead")
	f.create("x.fifo")
	f.create("x", "RedrivePolicy", redriveTo("x-dead", 1))
	token := &rest.Token{Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"x"}}
	f.api.Authenticate = func(*http.Request, []byte) (*rest.Token, error) { return token, nil }
	for _, c := range []struct {
		action string
		in     fields
		want   rejection
	}{
		{start, fields{}, missing("SourceArn")},
		{start, fields{"SourceArn": "x-dead"}, badSource},
		{start, fields{"SourceArn": arns + "x"}, invalidParameter("Source queue must be configured as a Dead Letter Queue.")},
		{start, fields{"SourceArn": arns + "xx"}, noSource},
		{start, to("x"), invalidParameter("You must use this format to specify the DestinationArn" + form)},
		{start, to(arns + "xx"), notFound("The resource that you specified for the DestinationArn parameter doesn't exist.")},
		{start, to(arns + "x.fifo"), invalidParameter("The source queue and destination queue must be of the same queue type.")},
		{start, to(dead), invalidParameter("Source queue arn and destination queue arn cannot be the same.")},
		{start, fields{"SourceArn": dead, "MaxNumberOfMessagesPerSecond": 0}, badRate},
		{start, fields{"SourceArn": dead, "MaxNumberOfMessagesPerSecond": 501}, badRate},
		{cancel, fields{}, missing("TaskHandle")},
		{cancel, fields{"TaskHandle": "none"}, invalidParameter("Value for parameter TaskHandle is invalid.")},
		{cancel, handle(dead), notFound("Task does not exist.")},
		{cancel, handle(arns + "xx"), noSource},
		{list, fields{"SourceArn": "x"}, badSource},
		{list, fields{"SourceArn": arns + "xx"}, noSource},
		{list, fields{"SourceArn": dead, "MaxResults": 0}, badCount},
		{list, fields{"SourceArn": dead, "MaxResults": 11}, badCount},
	} {
		f.wantRejected(c.action, c.in, c.want)
	}
	f.wantEqual(f.errorCode(start, fields{"SourceArn": dead, "MaxNumberOfMessagesPerSecond": 500})+f.errorCode(list, fields{"SourceArn": arns + "x"}), "")
	f.wantRejected(start, fields{"SourceArn": dead}, invalidParameter("There is already a task running. Only one active task is allowed for a source queue arn at a given time."))

	const foreign = arns + "y"
	f.wantEqual([]string{f.errorCode(start, fields{"SourceArn": foreign}), f.errorCode(start, to(foreign)), f.errorCode(cancel, handle(foreign))}, []string{"AccessDenied", "AccessDenied", "AccessDenied"})
	token.Rights = []rest.Right{rest.RightProduce, rest.RightConsume}
	f.wantEqual([]string{f.errorCode(start, fields{"SourceArn": dead}), f.errorCode(cancel, handle(dead)), f.errorCode(list, fields{"SourceArn": dead})}, []string{"AccessDenied", "AccessDenied", ""})
}

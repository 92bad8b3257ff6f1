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

func (r *rig) moveTasks(source string, most *int32) []types.ListMessageMoveTasksResultEntry {
	return must(r.ListMessageMoveTasks(r.Context(), &sqs.ListMessageMoveTasksInput{SourceArn: new(arns + source), MaxResults: most})).Results
}

func TestMoveTasks(t *testing.T) {
	simulate(t, func(r *rig) {
		ctx := r.Context()
		go r.system.Redrive.Serve(ctx)
		dead, other := r.create("dead.fifo"), r.create("other.fifo")
		q := r.create("q.fifo", "RedrivePolicy", redriveTo("dead.fifo", 1))
		sent := r.send(q, "a/1", "a/2", "a/3", "a/4")
		r.receive(q, 10)
		time.Sleep(time.Minute)
		r.equal(bodies(r.receive(q, 10)), "")

		began := time.Now().UnixMilli()
		in := &sqs.StartMessageMoveTaskInput{SourceArn: new(arns + "dead.fifo"), DestinationArn: new(arns + "other.fifo"), MaxNumberOfMessagesPerSecond: new(int32(1))}
		cancel := &sqs.CancelMessageMoveTaskInput{TaskHandle: must(r.StartMessageMoveTask(ctx, in)).TaskHandle}
		r.equal(codeOf(r.StartMessageMoveTask(ctx, in)), "InvalidParameterValue")
		time.Sleep(1500 * time.Millisecond)
		r.equal(r.moveTasks("dead.fifo", nil), []types.ListMessageMoveTasksResultEntry{{
			TaskHandle: cancel.TaskHandle, Status: new("RUNNING"), SourceArn: in.SourceArn, DestinationArn: in.DestinationArn, StartedTimestamp: began,
			MaxNumberOfMessagesPerSecond: new(int32(1)), ApproximateNumberOfMessagesMoved: 2, ApproximateNumberOfMessagesToMove: new(int64(4)),
		}})
		r.equal(must(r.CancelMessageMoveTask(ctx, cancel)).ApproximateNumberOfMessagesMoved, int64(2))
		r.refuses("CancelMessageMoveTask", fields{"TaskHandle": cancel.TaskHandle}, invalidParameter("Only active tasks can be cancelled."))

		r.has(r.serve(formRequest("/", "Action=StartMessageMoveTask&SourceArn="+*in.SourceArn)).Body.String(), "<StartMessageMoveTaskResult><TaskHandle>")
		time.Sleep(time.Minute)
		r.equal(len(r.moveTasks("dead.fifo", nil)), 1)
		r.has(r.serve(formRequest("/", "Action=ListMessageMoveTasks&MaxResults=10&SourceArn="+*in.SourceArn)).Body.String(),
			"<ListMessageMoveTasksResult><ListMessageMoveTasksResultEntry><Status>COMPLETED<", "<ListMessageMoveTasksResultEntry><Status>CANCELLED<")
		r.equal(r.counts(dead), "0 0 0")
		r.equal(bodies(r.receive(other, 10)), "a/1 a/2")

		// They are new messages, and are not taken for duplicates of themselves.
		back := r.receive(q, 10)
		r.equal(bodies(back), "a/3 a/4")
		a := back[0].Attributes
		r.equal([]any{a["ApproximateReceiveCount"], a["DeadLetterQueueSourceArn"], a["SentTimestamp"] > fmt.Sprint(began), len(back[0].MessageAttributes)}, []any{"1", "", true, 0})
		r.equal(*back[0].MessageId != *sent[2].MessageId && a["SequenceNumber"] > *sent[3].SequenceNumber, true)

		r.send(dead, "b/1", "b/2")
		must(r.StartMessageMoveTask(ctx, &sqs.StartMessageMoveTaskInput{SourceArn: in.SourceArn}))
		time.Sleep(time.Second)
		must(r.StartMessageMoveTask(ctx, in))
		must(r.DeleteQueue(ctx, &sqs.DeleteQueueInput{QueueUrl: other}))
		time.Sleep(time.Minute)
		failed := r.moveTasks("dead.fifo", new(int32(2)))
		r.equal(*failed[0].Status+" "+*failed[0].FailureReason, "FAILED AWS.SimpleQueueService.NonExistentQueue")
		r.equal(*failed[1].Status+" "+*failed[1].FailureReason, "FAILED CouldNotDetermineMessageSource")
	})
}

// The texts are from published answers of SQS, such as LocalStack's test_sqs_move_task.snapshot.json.
func TestMoveTaskErrors(t *testing.T) {
	const start, cancel, list = "StartMessageMoveTask", "CancelMessageMoveTask", "ListMessageMoveTasks"
	const dead, form = arns + "x-dead", ": arn:<partition>:<service>:<region>:<account-id>:<resource-id>"
	notFound := func(message string) refusal {
		return refusal{404, "com.amazonaws.sqs#ResourceNotFoundException", "ResourceNotFoundException", message}
	}
	missing := func(name string) refusal {
		return refusal{400, coral + "MissingRequiredParameterException", noParameter, "The request must contain the parameter " + name + "."}
	}
	noSource := notFound("The resource that you specified for the SourceArn parameter doesn't exist.")
	badSource := invalidParameter("You must use this format to specify the SourceArn" + form)
	badRate := invalidParameter("Value for parameter MaxNumberOfMessagesPerSecond is invalid. Reason: You must enter a number that's between 1 and 500.")
	badCount := invalidParameter("Value for parameter MaxResults is invalid. Reason: You must enter a number that's between 1 and 10.")
	to := func(arn string) fields { return fields{"SourceArn": dead, "DestinationArn": arn} }
	handle := func(arn string) fields {
		return fields{"TaskHandle": base64.StdEncoding.EncodeToString([]byte(`{"taskId":"0000000000000000","sourceArn":"` + arn + `"}`))}
	}
	r := newRig(t)
	r.create("x-dead")
	r.create("x.fifo")
	r.create("x", "RedrivePolicy", redriveTo("x-dead", 1))
	token := &rest.Token{Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"x"}}
	r.api.Authenticate = func(*http.Request, []byte) (*rest.Token, error) { return token, nil }
	for _, c := range []struct {
		action string
		in     fields
		want   refusal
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
		r.refuses(c.action, c.in, c.want)
	}
	r.equal(r.try(start, fields{"SourceArn": dead, "MaxNumberOfMessagesPerSecond": 500})+r.try(list, fields{"SourceArn": arns + "x"}), "")
	r.refuses(start, fields{"SourceArn": dead}, invalidParameter("There is already a task running. Only one active task is allowed for a source queue arn at a given time."))

	const foreign = arns + "y"
	r.equal([]string{r.try(start, fields{"SourceArn": foreign}), r.try(start, to(foreign)), r.try(cancel, handle(foreign))}, []string{"AccessDenied", "AccessDenied", "AccessDenied"})
	token.Rights = []rest.Right{rest.RightProduce, rest.RightConsume}
	r.equal([]string{r.try(start, fields{"SourceArn": dead}), r.try(cancel, handle(dead)), r.try(list, fields{"SourceArn": dead})}, []string{"AccessDenied", "AccessDenied", ""})
}

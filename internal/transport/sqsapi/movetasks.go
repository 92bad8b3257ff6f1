package sqsapi

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"strconv"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A message move task is a redrive from the queue's subscription.

const maxMoveRate, maxMoveTasks = 500, 10

// taskHandle has the same format as in SQS: JSON in base64.
type taskHandle struct {
	ID     string `json:"taskId"`
	Source string `json:"sourceArn"`
}

func (h taskHandle) text() string { return base64.StdEncoding.EncodeToString([]byte(jsonText(h))) }

// openARN opens the queue that a parameter names.
func (c *request) openARN(parameter, arn string, rights ...rest.Right) (q sqsQueue, err error) {
	name := awsarn.QueueName(arn)
	switch {
	case arn == "":
		return q, missing(parameter)
	case name == "" || awsapi.Printable(arn) != arn:
		return q, errParameter.with("You must use this format to specify the %s: arn:<partition>:<service>:<region>:<account-id>:<resource-id>", parameter)
	}
	if err := c.token.Authorize(name, rights...); err != nil {
		return q, err
	}
	const notFound = "The resource that you specified for the %s parameter doesn't exist."
	if g := c.guards(); g.RefusesQueue(arn) {
		return q, errNoResource.with(notFound+" %s.", parameter, g.AccountAdvice())
	}
	if q, err = c.open(c.ctx, name, fresh); isNoQueue(err) {
		return q, errNoResource.with(notFound, parameter)
	}
	return q, err
}

// checkUpTo is checkRange from 1 to limit, with the error text that SQS uses for move tasks.
func checkUpTo(parameter string, n *int, limit int) error {
	if n != nil && (*n < 1 || *n > limit) {
		return errParameter.with("Value for parameter %s is invalid. Reason: You must enter a number that's between 1 and %d.", parameter, limit)
	}
	return nil
}

func (c *request) startMessageMoveTask() (err error) {
	if err := checkUpTo("MaxNumberOfMessagesPerSecond", c.in.MoveRate, maxMoveRate); err != nil {
		return err
	}
	if c.q, err = c.openARN("SourceArn", c.in.SourceARN, c.action.rights...); err != nil {
		return err
	}
	cfg := record.RedriveConfig{Subscription: Subscription, Rate: valueOr(c.in.MoveRate, 0)}
	c.ctx = c.x.ActAsOperator(c.token)
	if c.in.DestinationARN != "" {
		// Such a task takes the messages away from their consumers, so it needs the rights to receive and send, as in IAM.
		if err := cmp.Or(topics.CheckScope(c.ctx, "a redrive", c.q.m), c.token.Authorize(c.q.name, rest.RightConsume)); err != nil {
			return err
		}
		c.ctx = c.x.ActAs(c.token, rest.RightConsume)
		to, err := c.openARN("DestinationArn", c.in.DestinationARN, rest.RightSend, rest.RightProduce)
		cfg.To = to.name
		switch {
		case err != nil:
			return err
		case to.m.ID() == c.q.m.ID():
			return errParameter.with("Source queue arn and destination queue arn cannot be the same.")
		case to.fifo() != c.q.fifo():
			return errParameter.with("The source queue and destination queue must be of the same queue type.")
		}
	}
	if sources, err := c.listPage("", c.deadLetterSourcesAmong); len(sources) == 0 {
		return cmp.Or(err, error(errParameter.with("Source queue must be configured as a Dead Letter Queue.")))
	}
	r, created, err := c.Redrive.Start(c.ctx, c.q.name, cfg)
	if err != nil && queue.CodeOf(err) != queue.CodeRedriveRunning {
		return err
	}
	if !created {
		return errParameter.with("There is already a task running. Only one active task is allowed for a source queue arn at a given time.")
	}
	c.out.text("TaskHandle", taskHandle{r.ID, c.in.SourceARN}.text())
	return nil
}

func (c *request) cancelMessageMoveTask() error {
	if c.in.TaskHandle == "" {
		return missing("TaskHandle")
	}
	var h taskHandle
	if text, err := base64.StdEncoding.DecodeString(c.in.TaskHandle); err != nil || json.Unmarshal(text, &h) != nil || awsarn.QueueName(h.Source) == "" {
		return errParameter.with("Value for parameter TaskHandle is invalid.")
	}
	q, err := c.openARN("SourceArn", h.Source, c.action.rights...)
	if err != nil {
		return err
	}
	c.q = q
	if err := topics.CheckScope(c.ctx, "this change", q.m); err != nil {
		return err
	}
	r, err := c.Redrive.Get(c.ctx, q.name, h.ID)
	switch {
	case err != nil && queue.CodeOf(err) != queue.CodeRedriveNotFound:
		return err
	case err != nil, r.Subscription != Subscription:
		return errNoResource.with("Task does not exist.")
	case r.State != record.RedriveRunning:
		return errParameter.with("Only active tasks can be cancelled.")
	}
	if r, err = c.Redrive.Cancel(c.ctx, q.name, h.ID); err == nil {
		c.out.literal("ApproximateNumberOfMessagesMoved", strconv.FormatUint(r.Moved, 10))
	}
	return err
}

func (c *request) listMessageMoveTasks() (err error) {
	if err := checkUpTo("MaxResults", c.in.MaxResults, maxMoveTasks); err != nil {
		return err
	}
	if c.q, err = c.openARN("SourceArn", c.in.SourceARN, c.action.rights...); err != nil {
		return err
	}
	c.out.list("Results", func() {
		wanted := valueOr(c.in.MaxResults, 1)
		for cursor, more := "", true; more && wanted > 0; more = cursor != "" {
			var page []*record.Redrive
			page, cursor, err = c.Redrive.List(c.ctx, c.q.name, cursor, maxMoveTasks)
			for _, r := range page {
				if r.Subscription == Subscription && !r.Discard && wanted > 0 {
					c.out.item("ListMessageMoveTasksResultEntry", func() { c.renderTask(c.token.Scope().RedactRedrive(r)) })
					wanted--
				}
			}
		}
	})
	return err
}

func (c *request) renderTask(r *record.Redrive) {
	source, status := c.in.SourceARN, "COMPLETED"
	switch {
	case r.State == record.RedriveRunning:
		status = "RUNNING"
		c.out.text("TaskHandle", taskHandle{r.ID, source}.text())
	case r.State == record.RedriveCancelled:
		status = "CANCELLED"
	case r.Cause != "": // even if only some messages had no destination
		status = "FAILED"
		c.out.text("FailureReason", failureReason(r))
	}
	c.out.text("Status", status)
	c.out.text("SourceArn", source)
	if r.To != "" {
		c.out.text("DestinationArn", source[:len(source)-len(c.q.name)]+r.To)
	}
	if r.Rate > 0 {
		c.out.literal("MaxNumberOfMessagesPerSecond", strconv.Itoa(r.Rate))
	}
	c.out.literal("ApproximateNumberOfMessagesMoved", strconv.FormatUint(r.Moved, 10))
	c.out.literal("ApproximateNumberOfMessagesToMove", strconv.FormatUint(r.Total, 10))
	c.out.literal("StartedTimestamp", strconv.FormatInt(int64(r.Created), 10))
}

func failureReason(r *record.Redrive) string {
	switch r.Cause {
	case queue.CodeTopicNotFound, queue.CodeSubscriptionNotFound:
		return errNoQueue.code
	case queue.CodeInvalidArgument:
		return "CouldNotDetermineMessageSource"
	default:
		return awsapi.Printable(r.Reason)
	}
}

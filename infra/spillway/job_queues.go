package spillway

import (
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const jobQueuesSection = "job-queues"

// JobQueue is a job queue in a Declarations.
type JobQueue struct {
	in   *Declarations
	path []string
}

// JobQueue declares a job queue, whose jobs have a status, progress and a result, and can be cancelled. props may be nil.
func (d *Declarations) JobQueue(name string, props *JobQueueProps) *JobQueue {
	return &JobQueue{d, d.set(props, jobQueuesSection, name)}
}

// ExistingJobQueue refers to a job queue that another stack or a client has created, in order to add a trigger or schedules. The
// deployment fails if it does not exist.
func (d *Declarations) ExistingJobQueue(name string) *JobQueue {
	return &JobQueue{d, d.set(&existing{true}, jobQueuesSection, name)}
}

// Trigger invokes fn with the queue's jobs, as Subscription.Trigger does. props may be nil, and its field GrantSettle is implied.
func (q *JobQueue) Trigger(fn awslambda.IFunction, props *TriggerProps) {
	(&Subscription{q.in, q.path}).Trigger(fn, props)
}

// Schedule declares a job that is submitted repeatedly.
func (q *JobQueue) Schedule(name string, props *ScheduleProps) {
	(&Topic{q.in, q.path}).Schedule(name, props)
}

// GrantSubmit lets grantee open these job queues, submit jobs, look up, cancel and retry anyone's job, and read results by their IDs.
// It takes exact names.
func (d *Deployment) GrantSubmit(grantee awsiam.IGrantable, jobQueues ...string) {
	d.grantOnJobQueues("GrantSubmit", grantee, grant.Submit(), jobQueues)
}

// GrantWork lets grantee open these job queues, claim their jobs, report progress and settle them. It takes exact names.
func (d *Deployment) GrantWork(grantee awsiam.IGrantable, jobQueues ...string) {
	d.grantOnJobQueues("GrantWork", grantee, grant.Work(), jobQueues)
}

func (d *Deployment) grantOnJobQueues(method string, grantee awsiam.IGrantable, g grant.Grant, names []string) {
	for _, name := range names {
		if err := validateName(queue.ValidateTopicName, "job queue", name); err != nil {
			d.grantError(method + ": " + err.Error())
			return
		}
	}
	d.grant(grantee, g, names)
}

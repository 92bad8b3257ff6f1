package spillway

import (
	"encoding/json"

	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsscheduler"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/event"
)

// scheduleInput is the event of a scheduled invocation. The leader's event has the same source and names the
// dispatcher.
const scheduleInput = `{"source":"aws.scheduler","detail-type":"Scheduled Event","time":"<aws.scheduler.scheduled-time>"}`

func (s *Spillway) addSchedules() {
	role := awsiam.NewRole(s.Construct, jsii.String("ScheduleRole"), &awsiam.RoleProps{
		Description: jsii.String("Lets the scheduler call the leader and the compactor of Spillway"),
		AssumedBy: awsiam.NewServicePrincipal(jsii.String("scheduler.amazonaws.com"), &awsiam.ServicePrincipalOpts{
			// Only schedules of this account.
			Conditions: &map[string]any{"StringEquals": map[string]any{"aws:SourceAccount": s.stack.Account()}},
		}),
		// The CDK's Grant methods would also cover all versions and aliases of the functions.
		InlinePolicies: &map[string]awsiam.PolicyDocument{
			"call": policy(
				allow([]string{"lambda:InvokeFunction"}, s.Functions[Leader].FunctionArn()),
				allow([]string{"lambda:InvokeFunction"}, s.Functions[Compactor].FunctionArn()),
			),
		},
	})
	s.tick = s.addSchedule(Leader, "rate(1 minute)", s.tickInput(), role)
	s.addSchedule(Compactor, "rate(5 minutes)", scheduleInput, role)
}

func (s *Spillway) addSchedule(f Function, rate, input string, role awsiam.Role) awsscheduler.CfnSchedule {
	return awsscheduler.NewCfnSchedule(s.Construct, jsii.String(f.id()+"Schedule"), &awsscheduler.CfnScheduleProps{
		Description:        jsii.String("Spillway: " + string(f)),
		ScheduleExpression: jsii.String(rate),
		FlexibleTimeWindow: &awsscheduler.CfnSchedule_FlexibleTimeWindowProperty{Mode: jsii.String("OFF")},
		Target: &awsscheduler.CfnSchedule_TargetProperty{
			Arn: s.Functions[f].FunctionArn(), RoleArn: role.RoleArn(), Input: &input,
			// The next run replaces a failed one.
			RetryPolicy: &awsscheduler.CfnSchedule_RetryPolicyProperty{
				MaximumRetryAttempts: jsii.Number(0), MaximumEventAgeInSeconds: jsii.Number(60),
			},
		},
	})
}

// tickInput returns the leader's scheduled event. Nothing depends on a schedule, so it can name consume without a cycle.
func (s *Spillway) tickInput() string {
	return mustEncodeJSON(event.Leader{Source: event.Tick, Dispatcher: *s.Functions[Consume].FunctionName(), Triggers: []json.RawMessage{}})
}

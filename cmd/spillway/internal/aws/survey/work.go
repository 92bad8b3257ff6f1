package survey

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudwatch"
	cloudwatchtypes "github.com/aws/aws-sdk-go-v2/service/cloudwatch/types"
	"github.com/aws/aws-sdk-go-v2/service/cloudwatchlogs"
	"github.com/aws/aws-sdk-go-v2/service/lambda"
	"github.com/aws/aws-sdk-go-v2/service/scheduler"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

// Types of stack resources.
const (
	functionType = deployed.FunctionType
	mappingType  = "AWS::Lambda::EventSourceMapping"
	alarmType    = "AWS::CloudWatch::Alarm"
)

// id returns a function's construct ID in the stack.
func id(fn doctor.Function) string { return strings.ToUpper(string(fn[:1])) + string(fn[1:]) }

func (s *surveyor) functions(ctx context.Context) {
	f := s.facts
	f.Functions = map[doctor.Function]doctor.Fact[doctor.Lambda]{}
	for _, fn := range doctor.All() {
		name, t := s.resource(functionType, id(fn))
		if t != nil {
			f.Functions[fn] = doctor.Fact[doctor.Lambda]{Failure: t}
			continue
		}
		f.Functions[fn] = s.function(ctx, name)
	}
	if name := f.Functions[doctor.Consume].Value.FanOut; name != "" {
		f.Functions[doctor.FanOut] = s.function(ctx, name)
	}
	account, err := s.lambda.GetAccountSettings(ctx, &lambda.GetAccountSettingsInput{})
	f.Concurrency = factOf(account, err, func(out *lambda.GetAccountSettingsOutput) int {
		if out.AccountLimit == nil {
			return 0
		}
		return int(aws.ToInt32(out.AccountLimit.UnreservedConcurrentExecutions))
	})
	f.Reserved = s.reservedConcurrency(ctx)
	s.leaderRan(ctx)
}

func (s *surveyor) function(ctx context.Context, name string) doctor.Fact[doctor.Lambda] {
	out, err := s.lambda.GetFunctionConfiguration(ctx, &lambda.GetFunctionConfigurationInput{FunctionName: &name})
	fact := factOf(out, err, lambdaOf)
	fact.Value.Name = name
	return fact
}

func (s *surveyor) reservedConcurrency(ctx context.Context) doctor.Fact[map[doctor.Function]int] {
	reserved := map[doctor.Function]int{}
	for _, fn := range doctor.All() {
		function := s.facts.Functions[fn]
		if function.Failure != nil {
			return doctor.Fact[map[doctor.Function]int]{Failure: notLookedUp("see function." + string(fn))}
		}
		out, err := s.lambda.GetFunctionConcurrency(ctx, &lambda.GetFunctionConcurrencyInput{FunctionName: &function.Value.Name})
		if err != nil {
			return doctor.Fact[map[doctor.Function]int]{Failure: lookupErrorOf(err)}
		}
		if n := out.ReservedConcurrentExecutions; n != nil {
			reserved[fn] = int(*n)
		}
	}
	return doctor.Fact[map[doctor.Function]int]{Value: reserved}
}

func lambdaOf(out *lambda.GetFunctionConfigurationOutput) doctor.Lambda {
	l := doctor.Lambda{
		ARN: aws.ToString(out.FunctionArn), Role: aws.ToString(out.Role), State: string(out.State), StateReason: aws.ToString(out.StateReason),
		LastUpdate: string(out.LastUpdateStatus), Runtime: string(out.Runtime), Timeout: time.Duration(aws.ToInt32(out.Timeout)) * time.Second,
		LogGroup: "/aws/lambda/" + aws.ToString(out.FunctionName),
	}
	for _, a := range out.Architectures {
		l.Arch = string(a)
	}
	if c := out.LoggingConfig; c != nil && c.LogGroup != nil {
		l.LogGroup = *c.LogGroup
	}
	if e := out.Environment; e != nil {
		l.Table, l.Bucket = e.Variables["SPILLWAY_TABLE"], e.Variables["SPILLWAY_BUCKET"]
		l.FanOut = e.Variables["SPILLWAY_FAN_OUT"]
		l.ServesURL, l.BulkMetrics = e.Variables["SPILLWAY_FUNCTION_URL"] == "true", e.Variables["SPILLWAY_METRICS"] == "bulk"
		// A missing value means 0. With an invalid one, the function does not start, which its probe reports.
		l.PollPause, _ = time.ParseDuration(e.Variables["SPILLWAY_POLL_PAUSE"])
		l.PollPauseAfter, _ = time.ParseDuration(e.Variables["SPILLWAY_POLL_PAUSE_AFTER"])
	}
	return l
}

// maxLogPages bounds the number of log pages that leaderRan reads.
const maxLogPages = 20

// leaderRan finds the time of the leader's last scheduled run from the metrics lines in its log. With bulk metrics an
// idle leader logs nothing, so it uses Lambda's own metrics instead.
func (s *surveyor) leaderRan(ctx context.Context) {
	fact := &s.facts.LeaderRan
	leader := s.facts.Functions[doctor.Leader]
	if t := leader.Failure; t != nil {
		fact.Failure = notLookedUp("see function.leader")
		return
	}
	if leader.Value.BulkMetrics {
		at, err := s.lastSuccess(ctx, leader.Value.Name)
		*fact = factOf(at, err, func(at time.Time) time.Time { return at })
		return
	}
	pages := cloudwatchlogs.NewFilterLogEventsPaginator(s.logs, &cloudwatchlogs.FilterLogEventsInput{
		LogGroupName: &leader.Value.LogGroup, FilterPattern: aws.String(`{ $.Runs = 1 }`),
		StartTime: aws.Int64(s.facts.Now.Add(-doctor.LogWindow).UnixMilli()),
	})
	for n := 0; pages.HasMorePages(); n++ {
		if n == maxLogPages {
			if fact.Value.IsZero() {
				fact.Failure = &doctor.LookupError{Text: "the leader's log is too long to search"}
			}
			return
		}
		page, err := pages.NextPage(ctx)
		if err != nil {
			fact.Failure = lookupErrorOf(err)
			return
		}
		for _, e := range page.Events {
			var run struct{ Runs int }
			if at := time.UnixMilli(aws.ToInt64(e.Timestamp)); json.Unmarshal([]byte(aws.ToString(e.Message)), &run) == nil && run.Runs > 0 && at.After(fact.Value) {
				fact.Value = at
			}
		}
	}
}

// lastSuccess returns the start of the last minute in which an invocation of a function succeeded, or zero if none did
// within doctor.LogWindow.
func (s *surveyor) lastSuccess(ctx context.Context, function string) (last time.Time, _ error) {
	successes := map[int64]float64{} // by Unix time
	for metric, sign := range map[string]float64{"Invocations": 1, "Errors": -1} {
		out, err := s.cloudwatch.GetMetricStatistics(ctx, &cloudwatch.GetMetricStatisticsInput{
			Namespace: aws.String("AWS/Lambda"), MetricName: &metric,
			Dimensions: []cloudwatchtypes.Dimension{{Name: aws.String("FunctionName"), Value: &function}},
			StartTime:  aws.Time(s.facts.Now.Add(-doctor.LogWindow)), EndTime: aws.Time(s.facts.Now.Add(time.Minute)),
			Period: aws.Int32(60), Statistics: []cloudwatchtypes.Statistic{cloudwatchtypes.StatisticSum},
		})
		if err != nil {
			return last, err
		}
		for _, point := range out.Datapoints {
			successes[aws.ToTime(point.Timestamp).Unix()] += sign * aws.ToFloat64(point.Sum)
		}
	}
	for minute, n := range successes {
		if at := time.Unix(minute, 0); n > 0 && at.After(last) {
			last = at
		}
	}
	return last, nil
}

func (s *surveyor) schedules(ctx context.Context) {
	f := s.facts
	f.Schedules = map[doctor.Function]doctor.Fact[doctor.Schedule]{}
	for _, fn := range doctor.Scheduled() {
		name, t := s.resource("AWS::Scheduler::Schedule", id(fn)+"Schedule")
		if t != nil {
			f.Schedules[fn] = doctor.Fact[doctor.Schedule]{Failure: t}
			continue
		}
		// CloudFormation may prefix the physical ID with the schedule group.
		name = name[strings.LastIndexAny(name, "|/")+1:]
		out, err := s.scheduler.GetSchedule(ctx, &scheduler.GetScheduleInput{Name: &name})
		fact := factOf(out, err, func(out *scheduler.GetScheduleOutput) doctor.Schedule {
			sc := doctor.Schedule{State: string(out.State), Rate: aws.ToString(out.ScheduleExpression)}
			if out.Target != nil {
				sc.Target, sc.Input = aws.ToString(out.Target.Arn), aws.ToString(out.Target.Input)
			}
			return sc
		})
		fact.Value.Name = name
		f.Schedules[fn] = fact
	}
}

func (s *surveyor) alarms(ctx context.Context) {
	fact := &s.facts.Alarms
	ids := map[string]string{} // construct IDs, keyed by alarm name
	var names []string
	for _, want := range s.facts.ExpectedAlarms() {
		name, t := s.resource(alarmType, want)
		switch {
		case t == nil:
			ids[name] = want
			names = append(names, name)
		case t.Kind != doctor.Absent:
			fact.Failure = t
			return
		}
	}
	fact.Value = map[string]doctor.Alarm{}
	if len(s.matching(mappingType, sourceMapping)) > 0 {
		names = append(names, s.matching(alarmType, sourceAlarm)...)
	}
	alarms, err := s.describeAlarms(ctx, names)
	if err != nil {
		fact.Failure = lookupErrorOf(err)
	}
	for _, a := range alarms {
		if id, ok := ids[a.Name]; ok {
			fact.Value[id] = a
		} else {
			s.facts.SourceAlarms = append(s.facts.SourceAlarms, a)
		}
	}
}

// maxAlarmNames is CloudWatch's limit on the names in one request.
const maxAlarmNames = 100

func (s *surveyor) describeAlarms(ctx context.Context, names []string) (alarms []doctor.Alarm, _ error) {
	for chunk := range slices.Chunk(names, maxAlarmNames) {
		pages := cloudwatch.NewDescribeAlarmsPaginator(s.cloudwatch, &cloudwatch.DescribeAlarmsInput{AlarmNames: chunk})
		for pages.HasMorePages() {
			page, err := pages.NextPage(ctx)
			if err != nil {
				return nil, err
			}
			for _, a := range page.MetricAlarms {
				alarms = append(alarms, doctor.Alarm{
					Name: aws.ToString(a.AlarmName), State: string(a.StateValue), ActionsOn: aws.ToBool(a.ActionsEnabled), NoActions: len(a.AlarmActions) == 0,
				})
			}
		}
	}
	return alarms, nil
}

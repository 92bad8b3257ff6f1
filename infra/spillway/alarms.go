package spillway

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awscloudwatch"
	"github.com/aws/aws-cdk-go/awscdk/v2/awscloudwatchactions"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/emf"
)

// alarm fires when a metric is beyond a threshold for a number of consecutive periods.
type alarm struct {
	id, description string
	metric          awscloudwatch.IMetric
	below           bool
	threshold       float64
	periods         int
	// missingIsBreach treats missing data as a breach.
	missingIsBreach bool
}

// withoutLeader ends the descriptions of the alarm LeaderNotRun.
const withoutLeader = "topics do not scale, and delayed messages of idle topics are late. See its log and its schedule."

func (s *Spillway) addAlarms() {
	selected := s.allAlarms
	if s.props.Alarms == AlarmsEssential {
		selected = s.essentialAlarms
	}
	for _, a := range slices.Concat(selected(), s.subscriptionAlarms()) {
		s.addAlarm(&a)
	}
}

// essentialAlarms returns three alarms. The functions report through the metric Problems what the others would detect.
func (s *Spillway) essentialAlarms() []alarm {
	apiErrors := s.gatewayErrors("See the functions' logs.")
	if *s.props.FunctionURLs {
		apiErrors = s.functionURLErrors(apiErrors.id, Consume)
	}
	return []alarm{
		// A leader that crashes cannot report problems, so this alarm covers crashes too. Lambda sends Errors for every
		// invocation, as 0 or 1, and the metric is therefore missing only if the leader does not run.
		{
			id: "LeaderNotRun", metric: s.functionMetric(Leader, "Errors", "Sum", time.Minute), threshold: 0, periods: 5, missingIsBreach: true,
			description: "The leader has failed or not run for 5 minutes: " + withoutLeader,
		},
		{
			id: "Problems", threshold: 0, periods: 1,
			metric: s.problemsMetric(),
			description: "A function has reported a problem, such as a failed run or request, a message that has waited too long, " +
				"or dead letters. In the functions' logs, the field Problem says what is wrong.",
		},
		apiErrors,
	}
}

func (s *Spillway) allAlarms() []alarm {
	alarms := []alarm{
		{
			id: "OldestMessageTooOld", metric: s.customMetric(Leader, emf.SubscriptionErrors, "Maximum", time.Minute), threshold: 0, periods: 5,
			description: "Messages of a subscription are late, keep failing, or are being lost. For the cause, run: spillway status",
		},
		{
			id: "LeaderNotRun", metric: s.runsMetric(Leader, time.Minute), below: true, threshold: 1, periods: 5, missingIsBreach: true,
			description: "The leader has not run for 5 minutes: " + withoutLeader,
		},
		{
			id: "CompactorNotRun", metric: s.runsMetric(Compactor, 15*time.Minute), below: true, threshold: 1, periods: 2, missingIsBreach: true,
			description: "The compactor has not run for half an hour: what was deleted and merged is kept, and costs money. See its log and its schedule.",
		},
		{
			id: "DeadLetters", metric: s.customMetric(Consume, emf.DeadLetters, "Sum", 5*time.Minute), threshold: 0, periods: 1,
			description: "Messages were moved to a dead-letter topic: consumers failed to process them. Their headers say why.",
		},
		// Two alarms instead of a sum, because emulators do not support metric math in alarms.
		{
			id: "TableReadsThrottled", metric: s.tableMetric("ReadThrottleEvents"), threshold: 0, periods: 3,
			description: "DynamoDB is throttling reads. If this continues, look for a topic that is polled too often, and check the table's limits.",
		},
		{
			id: "TableWritesThrottled", metric: s.tableMetric("WriteThrottleEvents"), threshold: 0, periods: 3,
			description: "DynamoDB is throttling writes. A hot segment splits automatically; if this continues, check the table's limits.",
		},
		s.gatewayErrors("See the access log, then the function's log."),
	}
	if *s.props.FunctionURLs {
		alarms = append(alarms, s.functionURLErrors("FunctionUrlErrors", Consume), s.functionURLErrors("SqsFunctionUrlErrors", SQS))
	}
	for _, f := range monitoredFunctions() {
		period := 5 * time.Minute
		if f == Compactor {
			// The period covers three runs.
			period = 15 * time.Minute
		}
		alarms = append(alarms,
			alarm{
				id: f.id() + "Errors", metric: s.functionMetric(f, "Errors", "Sum", period), threshold: 1, periods: 1,
				description: fmt.Sprintf("The function %s crashed, timed out, or returned an error more than once. See its log.", f),
			},
			alarm{
				id: f.id() + "Throttled", metric: s.functionMetric(f, "Throttles", "Sum", period), threshold: 0, periods: 2,
				description: fmt.Sprintf("Lambda is throttling %s: the function or the account has reached its concurrency limit.", f),
			},
		)
	}
	return alarms
}

func (s *Spillway) gatewayErrors(advice string) alarm {
	return alarm{
		id: "ApiErrors", metric: s.apiMetric("5xx", "Sum", 5*time.Minute), threshold: 4, periods: 2,
		description: "Requests are failing with 5xx. " + advice,
	}
}

func (s *Spillway) functionURLErrors(id string, f Function) alarm {
	return alarm{
		id: id, metric: s.functionMetric(f, "Url5xxCount", "Sum", 5*time.Minute), threshold: 4, periods: 2,
		description: fmt.Sprintf("Requests to the URL of the function %s are failing with 5xx. See its log.", f),
	}
}

func (s *Spillway) subscriptionAlarms() []alarm {
	var alarms []alarm
	for _, name := range slices.Sorted(maps.Keys(s.props.SubscriptionAges)) {
		alarms = append(alarms, alarm{
			id: "TooOld-" + strings.ReplaceAll(name, "/", "-"), threshold: s.props.SubscriptionAges[name].Seconds(), periods: 5,
			metric: metric(emf.Namespace, emf.OldestMessageAge, "Maximum", time.Minute, map[string]*string{
				emf.Table: s.Table.TableName(), emf.Subscription: &name,
			}),
			description: "A message of " + name + " has waited too long to be consumed.",
		})
	}
	return alarms
}

func (s *Spillway) addAlarm(a *alarm) {
	props := &awscloudwatch.AlarmProps{
		AlarmDescription:   jsii.String("Spillway: " + a.description),
		Metric:             a.metric,
		ComparisonOperator: awscloudwatch.ComparisonOperator_GREATER_THAN_THRESHOLD,
		Threshold:          jsii.Number(a.threshold),
		EvaluationPeriods:  jsii.Number(a.periods),
		TreatMissingData:   awscloudwatch.TreatMissingData_NOT_BREACHING,
	}
	if a.below {
		props.ComparisonOperator = awscloudwatch.ComparisonOperator_LESS_THAN_THRESHOLD
	}
	if a.missingIsBreach {
		props.TreatMissingData = awscloudwatch.TreatMissingData_BREACHING
	}
	created := awscloudwatch.NewAlarm(s.Construct, jsii.String(a.id), props)
	if topic := s.props.AlarmTopic; topic != nil {
		action := awscloudwatchactions.NewSnsAction(topic)
		created.AddAlarmAction(action)
		created.AddOkAction(action)
	}
	s.Alarms[a.id] = created
}

// runsMetric counts the scheduled runs of f. With bulk metrics an idle run writes nothing, so one of Lambda's
// free metrics takes its place.
func (s *Spillway) runsMetric(f Function, period time.Duration) awscloudwatch.Metric {
	switch {
	case s.props.Metrics != MetricsBulk:
		return s.customMetric(f, emf.Runs, "Sum", period)
	case f == Leader:
		// Invocations would include the API requests that the leader serves, which would hide a schedule that has stopped.
		// Wake-ups count here too, so a woken leader checks for overdue work itself.
		return s.functionMetric(f, "AsyncEventsReceived", "Sum", period)
	}
	return s.functionMetric(f, "Invocations", "Sum", period)
}

func (s *Spillway) problemsMetric() awscloudwatch.Metric {
	return metric(emf.Namespace, emf.Problems, "Sum", 5*time.Minute, map[string]*string{emf.Table: s.Table.TableName()})
}

// customMetric returns a custom metric that f emits.
func (s *Spillway) customMetric(f Function, name, statistic string, period time.Duration) awscloudwatch.Metric {
	return metric(emf.Namespace, name, statistic, period, map[string]*string{
		emf.Table: s.Table.TableName(), emf.Function: jsii.String(string(f)),
	})
}

func (s *Spillway) functionMetric(f Function, name, statistic string, period time.Duration) awscloudwatch.Metric {
	return metric("AWS/Lambda", name, statistic, period, map[string]*string{"FunctionName": s.Functions[f].FunctionName()})
}

func (s *Spillway) apiMetric(name, statistic string, period time.Duration) awscloudwatch.Metric {
	return metric("AWS/ApiGateway", name, statistic, period, map[string]*string{"ApiId": s.API.ApiId()})
}

func (s *Spillway) tableMetric(name string) awscloudwatch.Metric {
	return metric("AWS/DynamoDB", name, "Sum", time.Minute, map[string]*string{"TableName": s.Table.TableName()})
}

func metric(namespace, name, statistic string, period time.Duration, dimensions map[string]*string) awscloudwatch.Metric {
	return awscloudwatch.NewMetric(&awscloudwatch.MetricProps{
		Namespace: jsii.String(namespace), MetricName: jsii.String(name), Statistic: jsii.String(statistic),
		Period: awscdk.Duration_Seconds(jsii.Number(period.Seconds())), DimensionsMap: &dimensions,
	})
}

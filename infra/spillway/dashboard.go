package spillway

import (
	"maps"
	"slices"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2/awscloudwatch"
	"github.com/aws/aws-cdk-go/awscdk/v2/interfaces/interfacesawscloudwatch"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/emf"
)

// addDashboard shows, from top to bottom, alarms, the metrics of the API, and those of functions and stores.
func (s *Spillway) addDashboard() {
	const minute, hour = time.Minute, time.Hour
	each := func(name, statistic string) []awscloudwatch.IMetric {
		var out []awscloudwatch.IMetric
		for _, f := range monitoredFunctions() {
			out = append(out, label(s.functionMetric(f, name, statistic, minute), string(f)))
		}
		return out
	}
	size := map[string]*string{"BucketName": s.Bucket.BucketName(), "StorageType": jsii.String("StandardStorage")}
	s.Dashboard = awscloudwatch.NewDashboard(s.Construct, jsii.String("Dashboard"), &awscloudwatch.DashboardProps{
		Widgets: &[]*[]awscloudwatch.IWidget{
			{s.alarmStatus("Alarms", 24, 3, slices.Sorted(maps.Keys(s.Alarms))...)},
			{
				graph("Oldest message not consumed (s)", s.customMetric(Leader, emf.OldestMessageAge, "Maximum", minute)),
				graph("API calls", s.apiMetric("Count", "Sum", minute), s.apiMetric("4xx", "Sum", minute), s.apiMetric("5xx", "Sum", minute)),
				graph("API latency (ms)", label(s.apiMetric("Latency", "p50", minute), "p50"), label(s.apiMetric("Latency", "p99", minute), "p99")),
			},
			{
				graph("Function calls", each("Invocations", "Sum")...),
				graph("Function errors", each("Errors", "Sum")...),
				graph("Function throttles", each("Throttles", "Sum")...),
			},
			{
				graph("Function time, p99 (ms)", each("Duration", "p99")...),
				graph("Functions at once", each("ConcurrentExecutions", "Maximum")...),
				graph("Leader runs", s.runsMetric(Leader, minute)),
			},
			{
				graph("Trigger calls", s.customMetric(Consume, emf.TriggerCalls, "Sum", minute)),
				graph("Trigger messages", s.customMetric(Consume, emf.TriggerHandled, "Sum", minute), s.customMetric(Consume, emf.TriggerFailed, "Sum", minute)),
				graph("Scheduled messages", s.customMetric(Leader, emf.Scheduled, "Sum", minute)),
			},
			{
				graph("Table units", s.tableMetric("ConsumedWriteCapacityUnits"), s.tableMetric("ConsumedReadCapacityUnits")),
				graph("Table throttles", s.tableMetric("WriteThrottleEvents"), s.tableMetric("ReadThrottleEvents")),
				graph("Bytes stored, daily", metric("AWS/S3", "BucketSizeBytes", "Average", 24*hour, size)),
			},
		},
	})
	if *s.props.FunctionURLs {
		s.Dashboard.AddWidgets(s.functionURLGraphs()...)
	}
}

// functionURLGraphs shows the requests that bypass API Gateway.
func (s *Spillway) functionURLGraphs() []awscloudwatch.IWidget {
	var calls, failures, latency []awscloudwatch.IMetric
	for _, f := range []Function{Consume, SQS} {
		series := func(name, statistic, suffix string) awscloudwatch.IMetric {
			return label(s.functionMetric(f, name, statistic, time.Minute), string(f)+suffix)
		}
		calls = append(calls, series("UrlRequestCount", "Sum", ""))
		failures = append(failures, series("Url4xxCount", "Sum", " 4xx"), series("Url5xxCount", "Sum", " 5xx"))
		latency = append(latency, series("UrlRequestLatency", "Average", ""))
	}
	return []awscloudwatch.IWidget{
		graph("Function URL calls", calls...), graph("Function URL errors", failures...), graph("Function URL latency, average (ms)", latency...),
	}
}

// alarmStatus shows the states of alarms. It skips the IDs of alarms that the deployment does not have.
func (s *Spillway) alarmStatus(title string, width, height float64, ids ...string) awscloudwatch.IWidget {
	var alarms []interfacesawscloudwatch.IAlarmRef
	for _, id := range ids {
		if a, ok := s.Alarms[id]; ok {
			alarms = append(alarms, a)
		}
	}
	return awscloudwatch.NewAlarmStatusWidget(&awscloudwatch.AlarmStatusWidgetProps{Title: &title, Alarms: &alarms, Width: &width, Height: &height})
}

func label(m awscloudwatch.Metric, text string) awscloudwatch.IMetric {
	return m.With(&awscloudwatch.MetricOptions{Label: jsii.String(text)})
}

func graph(title string, left ...awscloudwatch.IMetric) awscloudwatch.IWidget {
	return awscloudwatch.NewGraphWidget(&awscloudwatch.GraphWidgetProps{
		Title: jsii.String(title), Left: &left, Width: jsii.Number(8), Height: jsii.Number(6),
	})
}

package cost

import (
	"context"
	"fmt"
)

// Idle is the monthly cost of a deployment while nothing is produced or consumed, in US dollars.
type Idle struct {
	Parts []IdlePart `json:"parts"`
	Total float64    `json:"usd_per_month"`
	// FreeTier is the share of Total that AWS's always-free tier covers, if the account uses none of it elsewhere.
	FreeTier float64 `json:"free_tier_usd_per_month"`
	// Gate is the share of Total that the deletion gate causes.
	Gate float64 `json:"deletion_gate_usd_per_month"`
	// Waiter is the cost of one consumer that long-polls continuously, and Poller of one that polls every ten seconds
	// without waiting. SQSWaiter is the cost of the same long poll on SQS.
	Waiter    float64 `json:"long_poll_usd_per_month"`
	Poller    float64 `json:"poll_each_10s_usd_per_month"`
	SQSWaiter float64 `json:"sqs_long_poll_usd_per_month"`
	// DeadLetters is what the leader costs beyond Total while a subscription holds old dead letters: a check of their topic
	// every three minutes and, with bulk metrics, the metric of their age.
	DeadLetters float64 `json:"dead_letters_usd_per_month"`

	waitPrices Waits
}

// IdlePart is one line of an idle bill.
type IdlePart struct {
	Name  string  `json:"name"`
	USD   float64 `json:"usd_per_month"`
	Count float64 `json:"count"`
	Unit  string  `json:"unit"`
	// Free is the share of USD that the free tier covers.
	Free float64 `json:"free_tier_usd"`
}

// The schedule rates and the numbers of alarms that infra deploys.
const (
	leaderRuns      = hoursPerMonth * 60
	compactorRuns   = hoursPerMonth * 12
	allAlarms       = 17
	essentialAlarms = 3
	// functionURLAlarms are added to allAlarms by function URLs.
	functionURLAlarms = 2
	// longPoll is queue.MaxWait in seconds. longPollReads is how often a long poll reads one segment in that time
	// (internal/core/consume pauses for 0.1 to 0.5 s).
	longPoll      = 20.0
	longPollReads = 43
	pollEvery     = 10.0
)

// IdleOf measures the scheduled runs of an idle deployment and prices them together with its fixed costs. It prices the
// table's requests on demand, whatever the stack's capacity.
func IdleOf(ctx context.Context, s Stack) (Idle, error) {
	runs, err := idleRuns(ctx, s)
	if err != nil {
		return Idle{}, fmt.Errorf("idle deployment: %w", err)
	}
	a := s.assumptions()
	var out Idle
	// add records count units at usd each; the free tier covers up to free units.
	add := func(name, unit string, count, free, usd float64) {
		part := IdlePart{Name: name, Unit: unit, Count: count, USD: count * usd, Free: min(count, free) * usd}
		out.Parts = append(out.Parts, part)
		out.Total += part.USD
		out.FreeTier += part.Free
	}
	calls := float64(leaderRuns + compactorRuns)
	lead, compaction := runs.leader.Meter.Total(), runs.compactor.Meter.Total()
	// monthly scales the measured usage of the leader and the compactor to a month.
	monthly := func(l, c float64) float64 { return leaderRuns*l/leaderLifetime + compactorRuns*c/compactorMeasured }
	counted := func(l, c int64) float64 { return monthly(float64(l), float64(c)) }
	alarms, dashboards := float64(allAlarms), 1.0
	if s.EssentialAlarms {
		alarms = essentialAlarms
	} else if s.FunctionURLs {
		alarms += functionURLAlarms
	}
	if s.NoDashboard {
		dashboards = 0
	}
	add("schedules", "invocations", calls, 14e6, schedule)
	add("Lambda calls", "calls", calls, 1e6, lambdaCall)
	seconds := monthly(a.seconds(runs.leader)*a.LeaderGB, a.seconds(runs.compactor)*a.CompactorGB)
	add("Lambda time (assumed)", "GB-s", seconds, 400_000, lambdaGBs)
	reads := counted(lead.ReadUnits, compaction.ReadUnits)
	add(fmt.Sprintf("DynamoDB reads (%d topics)", idleTopics), "units", reads, 0, requests().ReadUnits/million)
	add("DynamoDB writes", "units", counted(lead.WriteUnits, compaction.WriteUnits), 0, requests().WriteUnits/million)
	tokens := runs.gate.Meter.Row("put object").Puts // S3 bills lists as puts
	add("S3 lists", "requests", counted(lead.Puts, compaction.Puts-tokens), 0, requests().Puts/million)
	add("S3 puts", "requests", counted(0, tokens), 0, requests().Puts/million)
	add("S3 gets", "requests", counted(lead.Gets, compaction.Gets), 0, requests().Gets/million)
	add("logs", "MB", counted(runs.leaderLog.bytes, runs.compactorLog.bytes)/1e6, 5*gb/1e6, logPrice*1e6/gb)
	add("metrics of runs", "metrics", float64(len(runs.leaderLog.metrics)+len(runs.compactorLog.metrics)), 10, metric)
	add("alarms", "alarms", alarms, 10, alarm)
	add("dashboard", "dashboard", dashboards, 3, dashboard)

	out.Gate = monthly(0, gateCost(runs.gate, a.CompactorGB))
	out.DeadLetters = monthly(s.leaderCost(runs.deadLetterLeader)-s.leaderCost(runs.leader), 0) +
		counted(runs.deadLetterLog.bytes-runs.leaderLog.bytes, 0)/gb*logPrice +
		float64(len(runs.deadLetterLog.metrics)-len(runs.leaderLog.metrics))*metric

	const month = hoursPerMonth * 3600.0
	perCall := func(interval float64) float64 { return s.gatewayPrice() + lambdaCall + s.callLog(1/interval) }
	reading := func(usage *FunctionUsage) float64 {
		return usage.Meter.Total().Cost(requests()).ReadUnits / idleMeasured
	}
	out.Waiter = month / longPoll * (perCall(longPoll) + longPoll*a.APIGB*lambdaGBs + longPollReads*reading(runs.wait))
	second := a.APIGB * lambdaGBs
	out.waitPrices = Waits{
		EmptyClaims: perCall(pollEvery) + a.seconds(runs.poll)/idleMeasured*second + reading(runs.poll),
		Seconds:     second,
		Checks:      reading(runs.wait),
		Conflicts:   requests().WriteUnits / million,
		AckWrites:   requests().WriteUnits / million,
	}
	out.Poller = month / pollEvery * out.waitPrices.EmptyClaims
	out.SQSWaiter = month / longPoll * sqsRequest
	return out, nil
}

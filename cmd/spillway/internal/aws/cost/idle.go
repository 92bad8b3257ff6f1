package cost

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
)

// Idle is the monthly cost of a deployment while nothing is produced or consumed, in US dollars.
type Idle struct {
	Parts []IdlePart `json:"parts"`
	Total float64    `json:"usd_per_month"`
	// FreeTier is the share of Total that AWS's always-free tier covers, if the account uses none of it elsewhere.
	FreeTier float64 `json:"free_tier_usd_per_month"`
	// Waiter is the cost of one consumer that long-polls continuously, and Poller of one that polls every ten seconds
	// without waiting. SQSWaiter is the cost of the same long poll on SQS.
	Waiter    float64 `json:"long_poll_usd_per_month"`
	Poller    float64 `json:"poll_each_10s_usd_per_month"`
	SQSWaiter float64 `json:"sqs_long_poll_usd_per_month"`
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

// The schedule rates and the number of alarms that infra deploys.
const (
	leaderRuns    = hoursPerMonth * 60
	compactorRuns = hoursPerMonth * 12
	idleAlarms    = 17
	// idleTopics is the number of topics in the measured deployment. Each has a subscription and a trigger.
	idleTopics = 10
	// longPoll is queue.MaxWait in seconds. longPollReads is how often a long poll reads one segment in that time
	// (internal/engine/consume pauses for 0.1 to 0.5 s).
	longPoll      = 20.0
	longPollReads = 43
	pollEvery     = 10.0
)

// IdleOf measures the scheduled runs of an idle deployment and prices them together with its fixed costs.
func IdleOf(ctx context.Context) (Idle, error) {
	runs, err := idleRuns(ctx)
	if err != nil {
		return Idle{}, fmt.Errorf("idle deployment: %w", err)
	}
	a := Assumed()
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
	monthly := func(l, c float64) float64 { return (leaderRuns*l + compactorRuns*c) / idleMeasured }
	changes, leads, compactions := runLine("leader", emf.Changed, false), runLine("leader", emf.Promoted, true), runLine("compactor", emf.Deleted, false)
	logs := leaderRuns*float64(len(changes)+len(leads)) + compactorRuns*float64(len(compactions))
	metrics := bytes.Count(leads, []byte(`"Unit"`)) + bytes.Count(compactions, []byte(`"Unit"`)) + 1 // +1 for Changed; the leader's other metrics are in both of its lines
	add("schedules", "invocations", calls, 14e6, schedule)
	add("Lambda calls", "calls", calls, 1e6, lambdaCall)
	add("Lambda time (assumed)", "GB-s", monthly(a.seconds(runs.leader)*a.LeaderGB, a.seconds(runs.compactor)*a.CompactorGB), 400_000, lambdaGBs)
	add(fmt.Sprintf("DynamoDB reads (%d topics)", idleTopics), "units", monthly(float64(lead.ReadUnits), float64(compaction.ReadUnits)), 0, requests().ReadUnits/million)
	add("DynamoDB writes", "units", monthly(float64(lead.WriteUnits), float64(compaction.WriteUnits)), 0, requests().WriteUnits/million)
	add("S3 lists", "requests", monthly(float64(lead.Puts), float64(compaction.Puts)), 0, requests().Puts/million)
	add("logs", "MB", logs/1e6, 5*gb/1e6, logPrice*1e6/gb)
	add("metrics of runs", "metrics", float64(metrics), 10, metric)
	add("alarms", "alarms", idleAlarms, 10, alarm)
	add("dashboard", "dashboard", 1, 3, dashboard)

	const month = hoursPerMonth * 3600.0
	perCall := apiRequest + lambdaCall + a.callLog()
	reading := func(usage *FunctionUsage) float64 {
		return usage.Meter.Total().Cost(requests()).ReadUnits / idleMeasured
	}
	out.Waiter = month / longPoll * (perCall + longPoll*a.APIGB*lambdaGBs + longPollReads*reading(runs.wait))
	out.Poller = month / pollEvery * (perCall + a.seconds(runs.poll)/idleMeasured*a.APIGB*lambdaGBs + reading(runs.poll))
	out.SQSWaiter = month / longPoll * sqsRequest
	return out, nil
}

// runLine returns the metrics line that a scheduled run logs.
func runLine(function, what string, age bool) []byte {
	return emf.Run{At: time.Unix(1_800_000_000, 0), Table: "Spillway-Table0000000-000000000000", Function: function, What: what, HasAge: age}.Line()
}

// A measurement covers idleMeasured runs or polls, which follow idleWarmup unmeasured ones.
const (
	idleMeasured = 60
	idleWarmup   = 30
)

// idleUsage is the usage of leader runs, compactor runs, empty claims and the reads of a long poll.
type idleUsage struct{ leader, compactor, poll, wait *FunctionUsage }

// idleRuns measures a deployment whose topics have no traffic.
func idleRuns(ctx context.Context) (u idleUsage, err error) {
	v := newSimulation(Workload{Batch: 1, Size: 1, Segments: 1, Rate: 1})
	for i := range idleTopics {
		name := fmt.Sprintf("topic-%d", i)
		if _, _, err := v.unmetered.Topics.Create(ctx, name, topics.Config{}); err != nil {
			return u, err
		}
		sub, _, err := v.unmetered.Topics.CreateSubscription(ctx, name, "s", topics.SubscriptionConfig{}, topics.Start{})
		if err == nil {
			err = v.addTrigger(ctx, sub)
		}
		if err != nil {
			return u, err
		}
	}
	u.leader, err = v.measure(v.function(), time.Minute, func(f *function) error {
		_, serr := f.Scale.Run(ctx)
		_, lerr := f.MessageAge.Measure(ctx)
		_, _, err := f.Delay.PromoteAll(ctx)
		return errors.Join(serr, lerr, err, f.Triggers.Tick(ctx))
	})
	if err != nil {
		return u, err
	}
	u.compactor, err = v.measure(v.compact, 5*time.Minute, func(f *function) error {
		_, rerr := f.Compact.Run(ctx)
		_, err := f.Compact.Sweep(ctx)
		return errors.Join(rerr, err)
	})
	if err != nil {
		return u, err
	}
	claim := func(f *function) error {
		f.usage.Calls++
		_, err := f.Consume.Claim(ctx, consume.ClaimRequest{Topic: "topic-0", Subscription: "s"})
		return err
	}
	if u.poll, err = v.measure(v.consume, pollEvery*time.Second, claim); err != nil {
		return u, err
	}
	u.wait, err = v.measure(v.consume, longPoll*time.Second/longPollReads, claim)
	return u, err
}

// measure runs a function at intervals and returns the total usage of the idleMeasured runs after the warm-up.
func (v *simulation) measure(f *function, interval time.Duration, run func(*function) error) (*FunctionUsage, error) {
	var before FunctionUsage
	for i := range idleWarmup + idleMeasured {
		if i == idleWarmup {
			before = f.used()
		}
		v.now = v.now.Add(interval)
		if err := run(f); err != nil {
			return nil, err
		}
	}
	u := f.used()
	u.Meter = u.Meter.Sub(before.Meter)
	u.Calls -= before.Calls
	return &u, nil
}

package doctor

import (
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/manual"
)

func checkFunctions(f *Facts) []Finding {
	var out []Finding
	arch, mixed, unread := "", false, false
	for _, fn := range All() {
		out = append(out, checkFunction(f, fn))
		if l := f.Functions[fn]; l.Failure == nil {
			mixed = mixed || arch != "" && arch != l.Value.Arch
			arch = l.Value.Arch
		} else if l.Failure.Kind != Absent {
			unread = true
		}
	}
	if _, ok := f.Functions[FanOut]; ok {
		out = append(out, checkFunction(f, FanOut))
	}
	c := check{"functions.architecture", ""}
	switch {
	case mixed:
		out = append(out, c.bad(Warn, fixRedeploy(f), "the functions have different architectures: they were not deployed together"))
	case arch != "" && unread:
		out = append(out, c.bad(Unknown, "see the functions above", "not all functions could be read; the others are %s", arch))
	case arch != "":
		out = append(out, c.ok("%s", arch))
	}
	return append(out, checkConcurrency(f), checkReserved(f))
}

// minConcurrency is the limit below which consumers soon exhaust the account's concurrency, since each waiting consumer
// occupies a function. New accounts have 10, others 1,000.
const minConcurrency = 100

// invocationsPerSecond is how many synchronous invocations Lambda allows for each unit of the account's concurrency.
const invocationsPerSecond = 10

func checkConcurrency(f *Facts) Finding {
	c, n := check{"functions.concurrency", ""}, f.Concurrency.Value
	return c.expect(f.Concurrency.Failure, "lambda:GetAccountSettings", n >= minConcurrency,
		c.bad(Warn, `raise "Concurrent executions" of AWS Lambda in Service Quotas`,
			"only %d functions can run at once, and only %d requests a second are served. Each waiting consumer takes a function, and a trigger "+
				"up to 11 by default; requests beyond that fail with 500 or 503, or with 429 at a function URL", n, n*invocationsPerSecond),
		fmt.Sprintf("%d functions can run at once", n))
}

func checkReserved(f *Facts) Finding {
	c := check{"functions.reserved", ""}
	if t := f.Reserved.Failure; t != nil {
		return c.unchecked(t, "lambda:GetFunctionConcurrency", "")
	}
	var limits []string
	for _, fn := range All() {
		n, limited := f.Reserved.Value[fn]
		switch {
		case limited && n == 0:
			return c.bad(Fail, "aws lambda delete-function-concurrency --function-name "+f.Functions[fn].Value.Name,
				"%s cannot run: its reserved concurrency is 0", fn)
		case limited:
			limits = append(limits, fmt.Sprintf("%s %d", fn, n))
		}
	}
	if len(limits) == 0 {
		return c.ok("no function has a concurrency limit of its own")
	}
	return c.ok("Lambda throttles requests beyond this many at once: %s", strings.Join(limits, ", "))
}

// gatewayTimeout is how long an HTTP API waits for a function.
const gatewayTimeout = 30 * time.Second

// checkFunction returns the first problem found with a function, or OK.
func checkFunction(f *Facts, fn Function) Finding {
	fact := f.Functions[fn]
	l := fact.Value
	c := check{"function." + string(fn), l.Name}
	if fact.Failure != nil {
		return c.unchecked(fact.Failure, "lambda:GetFunctionConfiguration", fixRedeploy(f))
	}
	want := ExpectedOf(fn)
	switch {
	case l.State == "Pending" || l.LastUpdate == "InProgress":
		return c.bad(Warn, "wait until it has finished, then run this again", "is being updated")
	case l.State != "Active" && l.State != "":
		return c.bad(Fail, "look it up in the console, then "+fixRedeploy(f), "is %s: %s", l.State, l.StateReason)
	case l.LastUpdate == "Failed":
		return c.bad(Fail, fixRedeploy(f), "its last update failed")
	case l.Table != f.TableName && f.TableName != "":
		return c.bad(Fail, fixRedeploy(f), "uses the table %q, not %q", l.Table, f.TableName)
	case l.Bucket != f.BucketName && f.BucketName != "":
		return c.bad(Fail, fixRedeploy(f), "uses the bucket %q, not %q", l.Bucket, f.BucketName)
	case !strings.HasPrefix(l.Runtime, "provided."):
		return c.bad(Fail, fixRedeploy(f), "its runtime is %q, not provided.al2023", l.Runtime)
	case l.Timeout < want.Timeout:
		return c.bad(Warn, fixRedeploy(f), "its timeout is %v, not %v", l.Timeout, want.Timeout)
	case want.Timeout < gatewayTimeout && l.Timeout > gatewayTimeout:
		return c.bad(Warn, fixRedeploy(f), "its timeout is %v, but the API stops waiting after %v", l.Timeout, gatewayTimeout)
	}
	return c.ok("active, %s, timeout %v", l.Arch, l.Timeout)
}

func checkSchedules(f *Facts) []Finding {
	var out []Finding
	for _, fn := range Scheduled() {
		fact := f.Schedules[fn]
		s := fact.Value
		c := check{"schedule." + string(fn), s.Name}
		function, known := f.Functions[fn], f.Functions[fn].Failure == nil
		want := ExpectedOf(fn).Rate
		switch {
		case fact.Failure != nil:
			out = append(out, c.unchecked(fact.Failure, "scheduler:GetSchedule", fixRedeploy(f)))
		case s.State != "ENABLED":
			const fix = "enable it in the EventBridge Scheduler console; deploying again does not undo a manual change"
			out = append(out, c.bad(Fail, fix, "is %s: the %s does not run", strings.ToLower(s.State), fn))
		case known && s.Target != function.Value.ARN:
			out = append(out, c.bad(Fail, fixRedeploy(f), "starts %s, not the %s", s.Target, fn))
		case fn == Leader && !strings.Contains(s.Input, `"aws.scheduler"`):
			out = append(out, c.bad(Fail, fixRedeploy(f), "its input does not identify the scheduler as the source"))
		case s.Rate != want:
			out = append(out, c.bad(Warn, fixRedeploy(f), "its rate is %s, not %s", s.Rate, want))
		case !known:
			out = append(out, c.bad(Unknown, "see function."+string(fn), "enabled, %s, but its target was not checked", s.Rate))
		default:
			out = append(out, c.ok("enabled, %s", s.Rate))
		}
	}
	return out
}

// leaderLate allows for several missed runs of the one-minute schedule.
const leaderLate = 5 * time.Minute

func checkLeaderRan(f *Facts) []Finding {
	c := check{"leader.ran", ""}
	t := f.LeaderRan.Failure
	fresh := f.Stack.Failure == nil && f.Now.Sub(f.Stack.Value.Changed) < leaderLate
	fix := "see schedule.leader, function.leader and the function's log"
	permission, ran := "logs:FilterLogEvents on the leader's log", "last ran at"
	if f.Functions[Leader].Value.BulkMetrics {
		// Lambda's metrics cannot tell scheduled runs from requests.
		permission, ran = "cloudwatch:GetMetricStatistics", "last ran, on schedule or for a request, at"
	}
	switch {
	case t != nil && t.Kind == Absent:
		return []Finding{c.bad(Fail, fix, "there is no log: it never ran")}
	case t != nil:
		return []Finding{c.unchecked(t, permission, "")}
	case f.LeaderRan.Value.IsZero() && fresh:
		return []Finding{c.bad(Warn, "run this again in 2 minutes", "has not run yet since the deployment")}
	case f.LeaderRan.Value.IsZero():
		return []Finding{c.bad(Fail, fix, "has not run for %v", LogWindow)}
	}
	if age := f.Now.Sub(f.LeaderRan.Value); age > leaderLate {
		return []Finding{c.bad(Fail, fix, "last ran %v ago", age.Round(time.Second))}
	}
	return []Finding{c.ok("%s %s", ran, f.LeaderRan.Value.UTC().Format(time.RFC3339))}
}

func checkAlarms(f *Facts) []Finding {
	c := check{"alarms", ""}
	if t := f.Alarms.Failure; t != nil {
		return []Finding{c.unchecked(t, "cloudwatch:DescribeAlarms", "")}
	}
	var missing, silent, unrouted, on []string
	expected := f.ExpectedAlarms()
	for _, id := range expected {
		a, ok := f.Alarms.Value[id]
		switch {
		case !ok:
			missing = append(missing, id)
		case a.State == "ALARM":
			on = append(on, id)
		}
		if ok && !a.ActionsOn {
			silent = append(silent, id)
		}
		if a.NoActions {
			unrouted = append(unrouted, id)
		}
	}
	var out []Finding
	if len(missing) > 0 {
		out = append(out, c.bad(Warn, fixRedeploy(f), "missing: %s", strings.Join(missing, ", ")))
	} else {
		out = append(out, c.ok("all %d exist", len(expected)))
	}
	c.name = "alarms.on"
	if len(on) > 0 {
		out = append(out, c.bad(Warn, "see "+manual.Link("docs/reference/aws.md#alarms")+" for what each means", "in alarm: %s", strings.Join(on, ", ")))
	} else {
		out = append(out, c.ok("none in alarm"))
	}
	c.name = "alarms.topic"
	if len(unrouted) > 0 {
		out = append(out, c.bad(Warn, "subscribe a person to an SNS topic, and send the alarms there: "+f.Stack.Value.Manager.Change("alarmTopic", "TOPIC"),
			"these alarms notify nobody: %s", strings.Join(unrouted, ", ")))
	} else if len(missing) < len(expected) {
		out = append(out, c.ok("each alarm has an action"))
	}
	if len(silent) > 0 {
		c.name = "alarms.actions"
		out = append(out, c.bad(Warn, "aws cloudwatch enable-alarm-actions --alarm-names NAME…", "actions are disabled: %s", strings.Join(silent, ", ")))
	}
	return out
}

func checkRights(f *Facts) []Finding {
	var out []Finding
	for _, fn := range All() {
		fact := f.Refused[fn]
		c := check{"rights." + string(fn), f.Functions[fn].Value.Role}
		switch {
		case fact.Failure != nil:
			out = append(out, c.unchecked(fact.Failure, "iam:SimulatePrincipalPolicy", ""))
		case len(fact.Value) > 0:
			first := fact.Value[0]
			more := ""
			if n := len(fact.Value) - 1; n > 0 {
				more = fmt.Sprintf(", and %d more", n)
			}
			fix := fixRedeploy(f) + "; if that changes nothing, restore the role's policy in IAM (CloudFormation's drift detection shows " +
				"manual changes), or look for a policy that denies it, such as one of the organization"
			out = append(out, c.bad(Fail, fix, "lacks %s on %s%s", first.Action, first.Resource, more))
		default:
			out = append(out, c.ok("has all permissions"))
		}
	}
	return out
}

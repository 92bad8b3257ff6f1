package doctor

import (
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Triggers describes what the triggers of a deployment ask of Lambda.
type Triggers struct {
	// Calling are the triggers of functions and webhooks.
	Calling []Trigger
	// FanOuts is the number of topics with forwards or SNS subscribers, which share a dispatcher.
	FanOuts int
}

// Trigger is a trigger of a function or webhook. Its config has no URL or secret.
type Trigger struct {
	// Name is TOPIC/SUBSCRIPTION.
	Name string
	trigger.Config
	// Local is nil unless the target is a function in the deployment's account and region.
	Local *TargetFunction
}

// TargetFunction describes the function of a trigger.
type TargetFunction struct {
	// Reserved is its reserved concurrency, which is no part of Facts.Concurrency, or nil if it has none.
	Reserved Fact[*int]
	Timeout  Fact[time.Duration]
}

func checkTriggers(f *Facts) []Finding {
	c := check{"triggers.concurrency", ""}
	switch {
	case f.Triggers.Failure != nil:
		return []Finding{c.unchecked(f.Triggers.Failure, "dynamodb:Query and dynamodb:GetItem on the table", "")}
	case len(f.Triggers.Value.Calling)+f.Triggers.Value.FanOuts == 0:
		return nil
	}
	calling := f.Triggers.Value.Calling
	return slices.Concat([]Finding{checkTriggerConcurrency(f)}, checkReservedConcurrency(calling), checkTriggerTimeouts(calling))
}

// triggerDemand is the number of functions that run at once when every trigger has a backlog.
type triggerDemand struct {
	// targets leaves out the functions with a reserved concurrency.
	targets, dispatchers int
	// largest is the trigger that adds most to targets.
	largest Trigger
	// uncertain is set if a target's reserved concurrency could not be read.
	uncertain bool
}

func demandOf(f *Facts) triggerDemand {
	d := triggerDemand{dispatchers: f.Triggers.Value.FanOuts}
	for _, t := range f.Triggers.Value.Calling {
		d.dispatchers += dispatchersOf(&t.Config, max(f.Functions[Consume].Value.Timeout, t.Timeout+time.Minute))
		if t.Local == nil || t.Local.Reserved.Value != nil {
			continue
		}
		d.targets += t.Concurrency
		d.uncertain = d.uncertain || t.Local.Reserved.Failure != nil
		if t.Concurrency > d.largest.Concurrency {
			d.largest = t
		}
	}
	return d
}

// dispatchersOf returns how many dispatchers of a trigger can run at once. When another call would not fit into a dispatcher's
// lifetime, it starts a successor and waits for its own calls.
func dispatchersOf(c *trigger.Config, lifetime time.Duration) int {
	if c.Mode == queue.TriggerAsync {
		return 1
	}
	return min(c.Concurrency, 1+int(c.Timeout/(lifetime-c.Timeout)))
}

// leavesRoom reports whether a tenth of a concurrency limit stays free.
func leavesRoom(used, limit int) bool { return 10*used <= 9*limit }

func checkTriggerConcurrency(f *Facts) Finding {
	c := check{"triggers.concurrency", ""}
	if t := f.Concurrency.Failure; t != nil {
		return c.unchecked(t, "lambda:GetAccountSettings", "")
	}
	demand, quota := demandOf(f), f.Concurrency.Value
	senders, shared := []Function{Produce}, demand.targets
	if f.URLs != nil {
		senders = append(senders, Consume)
	}
	if limit, reserved := f.Reserved.Value[Consume]; !reserved {
		shared += demand.dispatchers
	} else if f.URLs != nil && !leavesRoom(demand.dispatchers, limit) {
		return c.bad(Warn, "raise the reserved concurrency of consume",
			"the triggers can occupy %d dispatchers, but consume is limited to %d functions, and also serves the sends at its URL", demand.dispatchers, limit)
	}
	usage := fmt.Sprintf("the triggers and their dispatchers can occupy %d of the account's %d unreserved functions", shared, quota)
	exposed := slices.ContainsFunc(senders, func(fn Function) bool { return f.Reserved.Value[fn] == 0 })
	switch {
	case leavesRoom(shared, quota):
		return c.ok("%s", usage)
	case !exposed:
		return c.ok("%s, but sends have a reserved concurrency", usage)
	}
	fix := `raise "Concurrent executions" of AWS Lambda in Service Quotas, or lower the triggers' concurrency`
	if demand.uncertain {
		fix += "; allow yourself lambda:GetFunctionConcurrency if their functions have a reserved concurrency"
	}
	c.subject = demand.largest.Name
	return c.bad(Warn, fix, "%s, so sends can fail while they have a backlog", usage)
}

// checkReservedConcurrency finds the triggers that ask more of their function than Lambda admits.
func checkReservedConcurrency(triggers []Trigger) (findings []Finding) {
	var compared bool
	for _, t := range triggers {
		if t.Local == nil || t.Local.Reserved.Value == nil {
			continue
		}
		compared = true
		if problem, fix := trigger.CompareConcurrency(t.Config, *t.Local.Reserved.Value); problem != "" {
			findings = append(findings, check{"triggers.reserved", t.Name}.bad(Warn, fix, "%s", problem))
		}
	}
	if compared && len(findings) == 0 {
		return []Finding{check{"triggers.reserved", ""}.ok("no trigger exceeds its function's reserved concurrency")}
	}
	return findings
}

// checkTriggerTimeouts finds the functions that have been given more time since their trigger was set. It leaves out jobs, which can be extended.
func checkTriggerTimeouts(triggers []Trigger) (findings []Finding) {
	c := check{"triggers.timeout", ""}
	var unread *LookupError
	var read bool
	for _, t := range triggers {
		switch {
		case t.Local == nil, t.Mode == queue.TriggerAsync:
		case t.Local.Timeout.Failure == nil:
			read = true
			if function := t.Local.Timeout.Value; t.Timeout < function {
				findings = append(findings, check{c.name, t.Name}.bad(Warn, fixTriggerTimeout(function),
					"gives up on a call after %v and then repeats it, but its function may run for %v", t.Timeout, function))
			}
		case t.Local.Timeout.Failure.Kind != Absent: // the trigger's health reports a missing function
			unread = t.Local.Timeout.Failure
		}
	}
	if unread != nil {
		return append(findings, c.unchecked(unread, "lambda:GetFunctionConfiguration on the triggers' functions", ""))
	}
	if read && len(findings) == 0 {
		return []Finding{c.ok("no trigger gives up before its function")}
	}
	return findings
}

func fixTriggerTimeout(function time.Duration) string {
	if function > trigger.MaxTimeout {
		return fmt.Sprintf("use the mode async, or lower the function's timeout to %v", trigger.MaxTimeout)
	}
	return fmt.Sprintf("set the trigger's call-timeout to %v", trigger.TimeoutFor(function))
}

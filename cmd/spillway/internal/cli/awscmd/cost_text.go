package awscmd

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/aws/warming"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/lib/manual"
)

func billText(b *cost.Bill) string {
	out := render.NewTable("US$ PER MILLION", "PRODUCE", "CONSUME", "COMPACT", "ALL")
	for _, p := range b.Parts {
		out.Add(p.Name, usd(p.Produce), usd(p.Consume), usd(p.Compact), usd(p.Total))
	}
	out.Add("all", "", "", "", usd(b.PerMillion))
	total := b.TotalPerMillion()
	if !b.Workload.Async {
		out.Add("waiting workers", "", usd(b.Waiting.PerMillion), "", usd(b.Waiting.PerMillion))
		out.Add("all, with waiting", "", "", "", usd(b.PerMillionWithWaiting()))
	}
	out.Add("fixed costs", "", "", "", usd(total-b.PerMillionWithWaiting()))
	out.Add("total", "", "", "", usd(total))
	rivals := render.NewTable("COMPARED WITH", "US$ PER MILLION", "US$ PER GB", "FIXED, PER MONTH")
	rivals.Add("Spillway", usd(total), usd(b.PerGB*total/b.PerMillion), fmt.Sprintf("%.2f (idle %.2f)", b.FixedMonthly(), b.Idle.Total))
	rivals.Add("an S3 put and a table write per request", usd(b.Floor), "", "")
	addRivals(rivals, b.Rivals)
	if w := b.Workload; w.Async {
		return fmt.Sprintf("%s\n%s\n%s\n"+
			"The prices of Spillway and of the other services include their fixed costs, but not your own function or webhook.\n"+
			"Each message is an asynchronous job of %s with --extensions %d, and each subscription runs %.0f jobs at once.\n"+
			"The prices of the other services include no extensions.\n",
			out, rivals, billConditions(w, b.CallMessages), amount.Text(w.HandlerTime), w.Extensions, max(1, w.Rate*w.HandlerTime.Seconds()))
	}
	triggered := render.NewTable("CONSUMED BY A TRIGGER, WOKEN FOR EACH REQUEST", "US$ PER MILLION")
	triggered.Add("store requests and invocations", usd(b.Triggered.Requests))
	for _, t := range b.Triggered.Time {
		triggered.Add(fmt.Sprintf("dispatcher's %.0f ms, with a handler of %.0f ms", t.Millis, t.HandlerMillis), usd(t.PerMillion))
	}
	return fmt.Sprintf("%s\n%s\n%s\n%s\n"+
		"The prices of Spillway and of the other services include their fixed costs.\n"+
		"At this rate, the workers' waiting costs %.2f per month with --workers %d. An idle worker costs %.2f per month, on SQS %.2f.\n"+
		"Background work for this load costs %.2f per month in the compactor, and %.2f in the leader.\n"+
		"A trigger waits for free; its rows are for one subscription and one segment, without delays or a limit per key.\n%s",
		out, triggered, rivals, billConditions(b.Workload, b.CallMessages),
		b.Waiting.Monthly, b.Workload.Workers, b.Waiting.IdleWorker, b.Idle.SQSWaiter, b.Compactor, b.ActiveLeader, slowTriggerText(b))
}

// slowTriggerText points from a synchronous trigger with slow handlers to the asynchronous mode.
func slowTriggerText(b *cost.Bill) string {
	if b.Triggered.SlowHandlers == 0 {
		return "Its dispatcher is billed while your handler runs. For handlers that take seconds or more, see --trigger-mode async.\n"
	}
	return fmt.Sprintf("Its dispatcher is billed while your handler runs: up to %.2f per million calls of %s, and less if calls overlap.\n"+
		"An asynchronous trigger does not wait for the handler. To price one, add --trigger-mode async.\n",
		b.Triggered.SlowHandlers, amount.Text(b.Workload.HandlerTime))
}

// accuracyText says what may make the real bill much higher than b.
func accuracyText(b *cost.Bill) string {
	switch {
	case b.Underestimate != "":
		return "\nThe estimate for the functions may be more than 25% too low:\n" + b.Underestimate + ".\n"
	case b.Workload.HandlerTime == 0 && b.Workload.Groups > 0:
		return "Handlers are assumed to take no time. Slow ones can cost much more or less: set --handler-time.\nFor workers with one handler, also set --claim 1.\n"
	}
	return ""
}

func serverBillText(b *cost.ServerBill) string {
	title, sharing := "ONE SERVER PROCESS", ""
	if n := b.Workload.Processes; n > 1 {
		title = fmt.Sprintf("%d SERVER PROCESSES", n)
		sharing = fmt.Sprintf("The price includes %d such tasks, and assumes that topic ownership is on.\n", n)
	}
	out := render.NewTable(title, "US$ PER MILLION")
	addSection := func(name string, s cost.Section) {
		out.Add(name, usd(s.PerMillion))
		for _, line := range s.Lines {
			out.Add("  "+line.Name, "  "+usd(line.PerMillion))
		}
	}
	addSection("store requests", b.Requests)
	addSection("storage", b.Storage)
	out.Add("process (assumed)", usd(b.Process.PerMillion))
	out.Add("all", usd(b.PerMillion))
	rivals := render.NewTable("COMPARED WITH", "US$ PER MILLION", "US$ PER GB", "FIXED, PER MONTH")
	rivals.Add("Spillway", usd(b.PerMillion), usd(b.PerGB), fmt.Sprintf("%.2f", b.Process.Monthly))
	addRivals(rivals, b.Rivals)
	interval := "Without a commit interval"
	if b.Workload.CommitInterval > 0 {
		interval = "With a commit interval of " + b.Workload.CommitInterval.String()
	}
	return fmt.Sprintf("%s\n%s\n%s\n"+
		"All prices per million include the fixed costs.\n"+
		"%s, a commit carries %.1f messages on average.\n"+
		"The process is assumed to be a Fargate task on arm64 with %g vCPU and %g GB, at %g ms of CPU time per request.\n%s"+
		"A standby, a load balancer, logs and traffic between zones are not included.\n",
		out, rivals, billConditions(b.Workload, b.CallMessages), interval, b.CommitMessages,
		b.Process.VCPUs, b.Process.GB, b.Process.RequestCPUMillis, sharing)
}

func warmingText(w *cost.Warming) string {
	if w == nil {
		return ""
	}
	return fmt.Sprintf("\nThis load averages %.0f write units a second. A new table accepts at most %d, and throttles bursts until it has grown.\n"+
		"Unless the load builds up gradually, warm the table: spillway deploy --set warmWriteUnits=%d\nThis %s.\n",
		w.WriteUnits, warming.NewTableUnits, w.WarmWriteUnits, warming.DescribePrice(warming.NewTableUnits, w.WarmWriteUnits))
}

func usd(v float64) string { return fmt.Sprintf("%.4f", v) }

func addRivals(out *render.Table, rivals []cost.Rival) {
	for _, r := range rivals {
		if r.Beyond {
			out.Add(r.Name, "over its limits", "", "")
			continue
		}
		out.Add(r.Name, usd(r.PerMillion), usd(r.PerGB), fmt.Sprintf("%.2f", r.Monthly))
	}
}

// billConditions returns the sentence that says which prices and which load a bill is for.
func billConditions(w cost.Workload, callMessages int) string {
	var kept string
	switch {
	case w.Consumed > 0:
		kept = "kept for " + amount.Text(w.Consumed) + " once consumed"
	case w.Keep > 0:
		kept = "kept for " + amount.Text(w.Keep)
	default:
		kept = "without storage costs"
	}
	limit := ""
	if callMessages < w.Batch {
		limit = fmt.Sprintf("; at most %d messages per request", callMessages)
	}
	if w.Topics > 1 {
		limit += fmt.Sprintf(".\nThat is the load of each of %d topics", w.Topics)
	}
	if w.JobQueue {
		limit += ".\nEach message is a job of " + amount.Text(w.HandlerTime) + " in a job queue, with a result of its own size"
	}
	if w.Progress > 0 {
		limit += " and progress every " + amount.Text(w.Progress)
	}
	if w.ResultWait > 0 {
		limit += ".\nEach result has a caller of its own, which waits for " + amount.Text(w.ResultWait)
	}
	if w.JobQueue {
		limit += ".\nThe prices of the other services include no results, statuses or progress"
	}
	if w.Forwards > 0 {
		limit += fmt.Sprintf(".\nPrices are per message sent, with --forwards %d and requests that arrive at random times", w.Forwards)
	}
	return fmt.Sprintf("%s, prices of %s, without free tiers; %s messages per second, %s%s.",
		cost.Region, cost.Date, strconv.FormatFloat(math.Round(w.Rate*1e8)/1e8, 'f', -1, 64), kept, limit)
}

// adviceText formats the advice. deployCommand deploys the stack whose functions the advice prices.
func adviceText(a *cost.Advice, deployCommand string) string {
	out := render.NewTable("A MONTH OF THIS LOAD", "US$, WITH FIXED COSTS")
	add := func(prefix string, options []cost.Option) {
		for _, o := range options {
			out.Add(prefix+o.Name, cmp.Or(o.Unavailable, fmt.Sprintf("%.2f", o.Monthly)))
		}
	}
	add("Spillway, lean: ", a.Spillway)
	add("", a.Others)
	return fmt.Sprintf("\n%s\n%s%s%s explains these figures.\n", out, recommendation(a, deployCommand), comparison(a), manual.Link("docs/guides/cost.md"))
}

// recommendation says which way to run Spillway is the cheapest, and what its price assumes.
func recommendation(a *cost.Advice, deployCommand string) string {
	const cheapest = "The cheapest way to run Spillway for this load is "
	var lines []string
	addIf := func(applies bool, line string) {
		if applies {
			lines = append(lines, line)
		}
	}
	switch best := a.CheapestSpillway; {
	case best.Unavailable != "":
		return ""
	case best.Name == cost.OneProcess:
		lines = []string{
			fmt.Sprintf("%sone process: spillway serve --aws --commit-interval %gms.", cheapest, a.CommitIntervalMillis),
			"That price is for one Fargate task, without a standby or a load balancer, and for requests without producer IDs.",
		}
		addIf(a.Stack.ReadCapacity > 0, "It includes the provisioned capacity of --table-capacity, which a process may not need.")
		addIf(a.RecoveryDays > 0, "It includes point-in-time restore.")
	default:
		lines = []string{cheapest + "the functions: " + deployCommand + "."}
		addIf(!a.Async, "That price includes the waiting of the workers; --workers sets their number.")
		addIf(best.Name == cost.FunctionsWithLongPolls, "It needs the setting pollPause=0s.")
		addIf(a.Stack.FunctionURLs, "It applies to clients that call the function URL, not API Gateway.")
	}
	addIf(a.RecoveryDays == 0, "It leaves out point-in-time restore; add --recovery-days to price that.")
	addIf(slices.ContainsFunc(a.Spillway, func(o cost.Option) bool { return o.Unavailable != "" }),
		"A way to run Spillway that has no price above may cost less.")
	return strings.Join(lines, "\n") + "\n"
}

// comparison says which other services cost less than the cheapest way to run Spillway.
func comparison(a *cost.Advice) string {
	if a.CheapestSpillway.Unavailable != "" {
		return ""
	}
	var cheaper []string
	for _, o := range a.Others {
		if o.Unavailable == "" && o.Monthly < a.CheapestSpillway.Monthly {
			cheaper = append(cheaper, o.Name)
		}
	}
	if len(cheaper) == 0 {
		return "None of the other services costs less.\n"
	}
	return "These services cost less: " + strings.Join(cheaper, ", ") + ".\n"
}

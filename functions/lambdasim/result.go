package lambdasim

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// Result is what a run has measured. Its times count from the beginning of the flood.
type Result struct {
	Load Load
	// Usage covers the flood and the drain.
	Usage
	// IdleBill is the bill for idleBillTime before any message was sent: the fixed costs.
	IdleBill map[string]float64
	Jobs     JobResult
	// Samples has an entry for each second.
	Samples []Sample
	// Offered counts all messages, including the backlog and those before the flood. The sends of Failed ones returned an
	// error, of which SendError is the first, and those of Unfinished ones had not returned at the end.
	Offered, Failed, Unfinished int
	SendError                   error
	// Undelivered counts the missing deliveries of acknowledged messages, and Duplicates the repeated ones.
	Undelivered, Duplicates int
	// BacklogJobs counts the measured deliveries that the backlog requires, over all subscriptions. BacklogDone has the
	// times at which their handlers returned, in ascending order.
	BacklogJobs int
	BacklogDone []time.Duration
	// BacklogKeys has the number of the backlog's measured messages for each key of each topic, in ascending order.
	BacklogKeys []int
	// Results counts the messages in the result topic at the end, and ResultSegments its open segments.
	Results, ResultSegments int
	// Bystander has the latency of each send to the other topic.
	Bystander       Latencies
	BystanderFailed int
	// Throttled is storetimes.Table.Throttled.
	Throttled map[string]int
}

// Sample describes a period of a run.
type Sample struct {
	// Sends has the latency of each message that was offered in the period, and Deliveries that of each one that became due.
	Sends, Deliveries Latencies
	// Acknowledged, Failed and Delivered count the messages to which that happened in the period.
	Acknowledged, Failed, Delivered int
	// Segments, Functions, Leaders and running Jobs are the highest numbers at the end of a second.
	Segments, Functions, Leaders, Jobs int
	// Unforwarded is the highest number of SNS messages that a queue had yet to get at the end of a second.
	Unforwarded int
	Table       storetimes.Counts
}

// Latencies is a set of durations.
type Latencies []time.Duration

// Percentile returns the duration that p percent do not exceed, or 0 for an empty set. It sorts the set.
func (l Latencies) Percentile(p int) time.Duration {
	if len(l) == 0 {
		return 0
	}
	slices.Sort(l)
	return l[min(len(l)*p/100, len(l)-1)].Round(time.Millisecond)
}

// format returns a percentile as text, or "-" for an empty set.
func (l Latencies) format(p int) string {
	if len(l) == 0 {
		return "-"
	}
	return l.Percentile(p).String()
}

// Elapsed returns the length of the run.
func (r *Result) Elapsed() time.Duration { return time.Duration(len(r.Samples)) * time.Second }

// FinishedRate returns the jobs a second over the whole run. With Load.AwaitAcks or Load.Results, it shows acks that fall behind.
func (r *Result) FinishedRate() float64 { return float64(r.Offered) / r.Elapsed().Seconds() }

// Between combines the samples from one whole second up to another.
func (r *Result) Between(from, to time.Duration) (sum Sample) {
	to = min(to, r.Elapsed())
	for _, s := range r.Samples[min(from, to)/time.Second : to/time.Second] {
		sum.Sends, sum.Deliveries = append(sum.Sends, s.Sends...), append(sum.Deliveries, s.Deliveries...)
		sum.Acknowledged += s.Acknowledged
		sum.Failed += s.Failed
		sum.Delivered += s.Delivered
		sum.Segments, sum.Functions, sum.Leaders = max(sum.Segments, s.Segments), max(sum.Functions, s.Functions), max(sum.Leaders, s.Leaders)
		sum.Jobs = max(sum.Jobs, s.Jobs)
		sum.Unforwarded = max(sum.Unforwarded, s.Unforwarded)
		sum.Table = sum.Table.Add(s.Table)
	}
	return sum
}

// From combines the samples from a whole second to the end of the run.
func (r *Result) From(from time.Duration) Sample { return r.Between(from, r.Elapsed()) }

// BacklogRate returns the backlog's mean jobs a second until 90% of them were done, or else until the end of the run.
func (r *Result) BacklogRate() float64 {
	done, elapsed := r.backlogProgress()
	return float64(done) / max(elapsed, time.Millisecond).Seconds()
}

func (r *Result) backlogProgress() (done int, elapsed time.Duration) {
	target := (r.BacklogJobs*9 + 9) / 10
	if target > 0 && len(r.BacklogDone) >= target {
		return target, r.BacklogDone[target-1]
	}
	return min(target, len(r.BacklogDone)), r.Elapsed() - r.Load.Idle // consumers stop before the idle time
}

// String returns the timeline and the summary. The steps are five seconds, or a multiple that keeps a long run within 100 rows.
func (r *Result) String() string {
	const step = 5 * time.Second
	return r.Timeline((r.Elapsed()/(100*step)+1)*step) + r.Summary()
}

// Timeline returns a table with a row for each step, which is a whole number of seconds. It omits the rows without
// messages, unless the number of segments has changed.
func (r *Result) Timeline(step time.Duration) string {
	var b strings.Builder
	const row = "%7v %9v %8v %8v %11v %8v %8v %12v %8v %9v %7v %7v %7v %11v"
	endRow := func(jobs any) {
		if r.Load.isAsync() {
			fmt.Fprintf(&b, " %6v", jobs)
		}
		b.WriteByte('\n')
	}
	fmt.Fprintf(&b, row, "until", "offered/s", "acked/s", "failed/s", "delivered/s", "send p50", "send p99", "delivery p99",
		"segments", "functions", "leaders", "WCU/s", "RCU/s", "throttled/s")
	endRow("jobs")
	segments := 0
	for from := time.Duration(0); from < r.Elapsed(); from += step {
		to := min(from+step, r.Elapsed())
		s, seconds := r.Between(from, to), int((to-from)/time.Second)
		if len(s.Sends)+s.Acknowledged+s.Failed+s.Delivered == 0 && s.Segments == segments {
			continue
		}
		segments = s.Segments
		rate := func(n int) int { return (n + seconds - 1) / seconds } // rounds up, so that a single failure shows
		fmt.Fprintf(&b, row, to, rate(len(s.Sends)), rate(s.Acknowledged), rate(s.Failed), rate(s.Delivered),
			s.Sends.format(50), s.Sends.format(99), s.Deliveries.format(99),
			s.Segments, s.Functions, s.Leaders, rate(int(s.Table.Units)), rate(int(s.Table.ReadUnits)), rate(s.Table.Throttles))
		endRow(s.Jobs)
	}
	return b.String()
}

// Summary returns the totals and the bill.
func (r *Result) Summary() string {
	var b strings.Builder
	all := r.From(0)
	if r.Load.AwaitAcks {
		fmt.Fprintf(&b, "acks: %.0f jobs a second; the last was stored after %v\n", r.FinishedRate(), r.Elapsed())
	}
	if r.Load.Results {
		fmt.Fprintf(&b, "results: %d in %d segments\n", r.Results, r.ResultSegments)
	}
	fmt.Fprintf(&b, "messages: %d offered, %d failed, %d still being sent, %d undelivered, %d duplicates; p99 of sends %v, of deliveries %v\n",
		r.Offered, r.Failed, r.Unfinished, r.Undelivered, r.Duplicates, all.Sends.format(99), all.Deliveries.format(99))
	if r.SendError != nil {
		fmt.Fprintf(&b, "first failed send: %v\n", r.SendError)
	}
	if r.BacklogJobs > 0 {
		done, elapsed := r.backlogProgress()
		fmt.Fprintf(&b, "backlog: %.0f jobs a second; %d of %d done after %v\n", r.BacklogRate(), done, r.BacklogJobs, elapsed.Round(100*time.Millisecond))
	}
	if limit := r.Load.JobsPerKey(); limit > 0 && r.Load.consumed() && !r.Load.isAsync() {
		fmt.Fprintf(&b, "jobs of one key: at most %d running, of %d allowed; a free place is filled after p50 %v, p99 %v\n",
			r.Jobs.PeakPerKey, limit, r.Jobs.Refill.format(50), r.Jobs.Refill.format(99))
	}
	if j := r.Jobs; r.Load.isAsync() {
		fmt.Fprintf(&b, "jobs: %d started, %d outlived their claim; at most %d running, %.0f on average, and at most %d of one key\n",
			j.Started, j.Expired, j.Peak, j.Mean, j.PeakPerKey)
		fmt.Fprintf(&b, "from a settle to the start of a waiting job: p50 %v, p99 %v\n", j.Refill.format(50), j.Refill.format(99))
	}
	if e := r.Events; e != (EventUsage{Accepted: e.Accepted}) {
		fmt.Fprintf(&b, "Lambda's queue: %d events, %d duplicated, %d dropped, %d late, %d too old; %d throttled attempts, %d retries after errors\n",
			e.Accepted, e.Duplicated, e.Dropped, e.Late, e.Expired, e.Throttled, e.Retried)
	}
	if len(r.Bystander) > 0 {
		fmt.Fprintf(&b, "other topic: %d of %d sends failed; p99 %v\n", r.BystanderFailed, len(r.Bystander), r.Bystander.Percentile(99))
	}
	if r.Load.API == snsAPI {
		fmt.Fprintf(&b, "fan-out: at most %d messages behind, and %d in the second half of the flood\n",
			all.Unforwarded, r.Between(r.Load.Duration/2, r.Load.Duration).Unforwarded)
	}
	peaks := make(map[string]int)
	for _, name := range slices.Sorted(maps.Keys(r.Functions)) {
		f := r.Functions[name]
		peaks[name] = f.Peak
		if len(f.Errors) > 0 {
			fmt.Fprintf(&b, "%d invocations of %s failed, the first with: %v\n", len(f.Errors), name, f.Errors[0])
		}
	}
	fmt.Fprintf(&b, "concurrent functions: at most %d (%s)\n", r.PeakFunctions, largest(peaks, "%d"))
	fmt.Fprintf(&b, "error responses: %s\n", largest(r.ErrorResponses, "%d"))
	fmt.Fprintf(&b, "table: %d requests, %d conflicts, %d of %d transactions canceled; throttled: %s\n",
		r.Table.Requests, r.Table.Conflicts, r.Table.Canceled, r.Table.Transactions, largest(r.Throttled, "%d"))
	if r.Parameters.Calls > 0 {
		fmt.Fprintf(&b, "Parameter Store: %d calls, %d throttled\n", r.Parameters.Calls, r.Parameters.Throttled)
	}
	if r.messages() > 0 {
		price, items := r.pricePerMillion(nil)
		fmt.Fprintf(&b, "a million messages cost $%.3g (%s)\n", price, largest(items, "$%.3g"))
		if r.Load.Trigger != nil {
			price, items = r.pricePerMillion(r.IdleBill)
			fmt.Fprintf(&b, "without fixed costs: $%.2f (%s)\n", price, largest(items, "$%.2f"))
		}
	}
	return b.String()
}

// MarginalPrice returns the dollars for a million messages, without what the idle stack would have cost in the same time.
// It includes the sends, except those of the backlog.
func (r *Result) MarginalPrice() float64 {
	price, _ := r.pricePerMillion(r.IdleBill)
	return price
}

// pricePerMillion scales the bill, less an idle one, to a million messages.
func (r *Result) pricePerMillion(idle map[string]float64) (total float64, items map[string]float64) {
	scale, idlePeriods := 1e6/float64(r.messages()), float64(r.Elapsed()-r.Load.Idle)/float64(idleBillTime)
	items = make(map[string]float64)
	for item, dollars := range r.Bill {
		items[item] = (dollars - idle[item]*idlePeriods) * scale
		total += items[item]
	}
	return total, items
}

// messages returns the number of messages that the bill is for.
func (r *Result) messages() int {
	all := r.From(0)
	return max(all.Acknowledged, all.Delivered/r.Load.Queues)
}

// largest lists the five largest positive values.
func largest[T int | float64](values map[string]T, format string) string {
	names := slices.SortedFunc(maps.Keys(values), func(a, b string) int { return cmp.Or(cmp.Compare(values[b], values[a]), cmp.Compare(a, b)) })
	var parts []string
	for _, name := range names[:min(len(names), 5)] {
		if values[name] > 0 {
			parts = append(parts, name+": "+fmt.Sprintf(format, values[name]))
		}
	}
	return cmp.Or(strings.Join(parts, ", "), "none")
}

package cost

import (
	"context"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Assumptions are the inputs that an in-memory run cannot measure, chiefly latencies on AWS. Times are in milliseconds
// and are summed as if nothing overlapped. Where available, they are measured medians for DynamoDB and S3 from Lambda
// in the same region.
type Assumptions struct {
	// CallMillis is the processing time of an API call; MillisPerMB is added for each megabyte in or out.
	CallMillis  float64 `json:"call_ms"`
	MillisPerMB float64 `json:"ms_per_mb"`
	// ReadMillis through GetMillis are the latencies of one store request.
	ReadMillis     float64 `json:"read_ms"`
	WriteMillis    float64 `json:"write_ms"`
	TransactMillis float64 `json:"transact_ms"`
	PutMillis      float64 `json:"put_ms"`
	GetMillis      float64 `json:"get_ms"`
	// InvokeMillis is the overhead that Lambda adds to each invocation of a trigger's handler.
	InvokeMillis float64 `json:"invoke_ms"`
	// ClaimCycleMillis is the time from when a claim finds messages until the worker's next claim checks for more.
	ClaimCycleMillis float64 `json:"claim_cycle_ms"`
	// APIGB, LeaderGB and CompactorGB are the functions' memory, as deployed.
	APIGB       float64 `json:"api_gb"`
	LeaderGB    float64 `json:"leader_gb"`
	CompactorGB float64 `json:"compactor_gb"`
	// AccessLogBytes is the size of one line in API Gateway's access log.
	AccessLogBytes float64 `json:"access_log_bytes"`
}

// Assumed returns the assumptions that every bill uses.
func Assumed() Assumptions {
	return Assumptions{
		CallMillis: 3, MillisPerMB: 15, ReadMillis: 5, WriteMillis: 7.6, TransactMillis: 25, PutMillis: 75, GetMillis: 30, InvokeMillis: 15,
		ClaimCycleMillis: 60, APIGB: 0.5, LeaderGB: 0.25, CompactorGB: 1, AccessLogBytes: 600,
	}
}

// seconds estimates a function's run time from its usage.
func (a Assumptions) seconds(u *FunctionUsage) float64 {
	ms := float64(u.Calls)*a.CallMillis + float64(u.CallBytes)/1e6*a.MillisPerMB
	for _, r := range u.Meter.Rows {
		n := float64(r.Calls)
		switch {
		case r.Op == "put payload":
			ms += float64(r.Ops) * a.WriteMillis // a separate request, but metered as part of the append's call
		case r.Op == "transact":
			ms += n * a.TransactMillis
		case strings.HasSuffix(r.Op, " object"), strings.HasSuffix(r.Op, " objects"):
			if r.Gets > 0 {
				ms += n*a.GetMillis + float64(r.Bytes)/1e6*a.MillisPerMB
			} else {
				ms += n*a.PutMillis + float64(r.Bytes)/1e6*a.MillisPerMB
			}
		case strings.HasPrefix(r.Op, "get"), strings.HasPrefix(r.Op, "query"):
			ms += n * a.ReadMillis
		default:
			ms += n * a.WriteMillis
		}
	}
	ms += float64(u.Extra.Reads)*a.ReadMillis + float64(u.Extra.Writes)*a.WriteMillis
	return ms / 1000
}

// Part is one line of a bill, in US dollars per million messages, broken down by function.
type Part struct {
	Name    string  `json:"name"`
	Produce float64 `json:"produce"`
	Consume float64 `json:"consume"`
	Compact float64 `json:"compact"`
	Total   float64 `json:"total"`
}

// Bill is the estimated cost of a workload.
type Bill struct {
	Workload Workload `json:"workload"`
	// KeepDays is how long a message is kept: by age, or after it was consumed.
	KeepDays float64 `json:"keep_days"`
	// CallMessages is the number of messages per call. It is less than the batch size if a batch exceeds the request
	// limits.
	CallMessages int    `json:"call_messages"`
	Region       string `json:"region"`
	PricesOf     string `json:"prices_of"`
	// Parts add up to PerMillion, in dollars per million messages. PerGB is per 10^9 bytes of bodies.
	Parts      []Part  `json:"parts"`
	PerMillion float64 `json:"usd_per_million_messages"`
	PerGB      float64 `json:"usd_per_gb"`
	// Waiting is not included in PerMillion, because it grows with time and workers rather than with messages.
	Waiting Waiting `json:"waiting"`
	// Floor is the minimum cost of a durable queue on an object store: one S3 put and one write unit per call. Spillway
	// can cost less, because it stores small batches in the table.
	Floor float64 `json:"floor_usd_per_million_messages"`
	// Rivals prices the same load on other services, at the workload's rate.
	Rivals []Rival `json:"rivals"`
	Idle   Idle    `json:"idle"`
	// InUse is the monthly cost added to Idle at any rate above 0.
	InUse float64 `json:"in_use_usd_per_month"`
	// ActiveLeader is the share of InUse with which the leader follows the activity of the topics.
	ActiveLeader float64 `json:"active_leader_usd_per_month"`
	// Compactor is the monthly cost of the compactor for all topics. It is included in Parts.
	Compactor float64 `json:"compactor_usd_per_month"`
	// Triggered is the cost of consuming with a synchronous trigger instead of a consumer. It is not included in PerMillion.
	Triggered Triggered `json:"triggered"`
	// WriteUnitsPerCommit counts only the update of the head.
	WriteUnitsPerCommit float64     `json:"head_write_units_per_commit"`
	Assumptions         Assumptions `json:"assumptions"`
	Usage               *Usage      `json:"usage"`
	// Overload, unless empty, says why the stack cannot carry the load.
	Overload string `json:"overload,omitempty"`
	// Underestimate, unless empty, says why the estimate may be more than 25% too low.
	Underestimate string `json:"underestimate,omitempty"`
	// Warming is set if a new table may throttle the load.
	Warming *Warming `json:"warming,omitempty"`
	// Advice is left to the caller: see Estimator.Advise.
	Advice *Advice `json:"advice,omitempty"`
}

// PerMillionWithWaiting returns the price of a million messages including the workers' waiting, but without fixed costs.
func (b *Bill) PerMillionWithWaiting() float64 { return b.PerMillion + b.Waiting.PerMillion }

// FixedMonthly returns the monthly cost of a deployment with any traffic, apart from its messages and workers.
func (b *Bill) FixedMonthly() float64 { return b.Idle.Total + b.InUse }

// TotalPerMillion returns the whole bill for each million messages, including waiting and fixed costs. Compare this price with
// Rivals, which include their fixed costs too.
func (b *Bill) TotalPerMillion() float64 {
	return b.PerMillionWithWaiting() + b.FixedMonthly()/b.Workload.totalMillions()
}

// Of runs a workload on the functions and returns its bill. It returns ErrCapacity if a provisioned table is too small.
func (e *Estimator) Of(ctx context.Context, w Workload) (*Bill, error) {
	b, err := e.functionsBill(ctx, w)
	if err != nil {
		return nil, err
	}
	b.Triggered, err = e.triggers.get(w, func() (Triggered, error) { return triggered(ctx, w) })
	return b, err
}

// functionsBill returns a Bill without Triggered.
func (e *Estimator) functionsBill(ctx context.Context, w Workload) (*Bill, error) {
	idle, err := e.idleOf(ctx, w.Stack)
	if err != nil {
		return nil, err
	}
	var u *Usage
	var waiting Waiting
	switch {
	case w.Forwards > 0:
		u, waiting, err = e.fanOutUsage(ctx, w, idle.waitPrices)
	case w.Async:
		u, err = e.usageWithJobs(ctx, w)
	case w.JobQueue:
		u, waiting, err = e.usageOfJobQueue(ctx, w, idle.waitPrices)
	case w.LimitPerKey > 0:
		u, waiting, err = e.usageWithLimit(ctx, w, idle.waitPrices)
	default:
		u, waiting, err = e.consumedUsage(ctx, w, idle.waitPrices, evenGaps())
	}
	if err != nil {
		return nil, err
	}
	leader, err := e.leaderMonthly(ctx, w)
	if err != nil {
		return nil, err
	}
	b := &Bill{
		Workload: w, KeepDays: w.lifetime().Hours() / 24, CallMessages: w.callMessages(), Region: Region, PricesOf: Date,
		Parts: functionParts(w, u), Rivals: Rivals(w), Idle: idle, InUse: inUse(w) + leader, Assumptions: w.Stack.assumptions(), Usage: u,
		Waiting: waiting, Overload: overload(w), Underestimate: underestimate(w), ActiveLeader: leader, Warming: warmingFor(w, u),
	}
	if w.Stack.provisioned() {
		capacity, err := capacityPerMillion(w, u)
		if err != nil {
			return nil, err
		}
		b.Parts = append(b.Parts, Part{Name: "provisioned capacity", Total: capacity})
	}
	for _, p := range b.Parts {
		b.PerMillion += p.Total
		b.Compactor += p.Compact * w.totalMillions()
	}
	b.PerGB = b.PerMillion / (million * float64(w.Size)) * decimalGB
	b.Floor = (requests().Puts + requests().WriteUnits) / float64(w.callMessages())
	if app := u.Produce.Meter.Row("append"); app.Ops > 0 {
		b.WriteUnitsPerCommit = float64(app.WriteUnits) / float64(app.Ops)
	}
	return b, nil
}

// functionParts prices the usage of a run on the functions.
func functionParts(w Workload, u *Usage) []Part {
	runs := u.topicRuns(w)
	parts := runs[0].parts()
	for r := range runs[1:] {
		for i, p := range runs[r+1].parts() {
			parts[i].Consume += p.Consume
			parts[i].Compact += p.Compact
			parts[i].Total += p.Total
		}
	}
	switch {
	case u.forwarded != nil:
		return append(parts, u.forwarded.part(w))
	case w.Async:
		return append(parts, u.jobs.part(w))
	case w.ResultWait > 0:
		return append(parts, resultWaitPart(w, u))
	}
	return parts
}

func (r *topicRun) parts() (parts []Part) {
	w, u := r.workload, r.usage
	a, stack := w.Stack.assumptions(), w.Stack
	var replays float64
	part := func(name string, of func(f *FunctionUsage, memory float64) float64) {
		compaction := u.compactorCost(w, func(f *FunctionUsage) float64 { return of(f, a.CompactorGB) })
		p := Part{
			Name: name, Produce: r.produced * u.perMillion(of(&u.Produce, a.APIGB)), Consume: r.consumed * u.perMillion(of(&u.Consume, a.APIGB)),
			Compact: r.stored * u.perMillion(compaction),
		}
		p.Total = p.Produce + p.Consume + p.Compact
		parts = append(parts, p)
		replays += r.consumed * u.perMillion(of(&u.Replay, a.APIGB)) * u.replayShare(w)
	}
	part("API Gateway requests", func(f *FunctionUsage, _ float64) float64 { return float64(f.APIUnits) * stack.gatewayPrice() })
	part("Lambda calls", func(f *FunctionUsage, _ float64) float64 { return float64(f.Calls) * lambdaCall })
	part("Lambda time (assumed)", func(f *FunctionUsage, memory float64) float64 { return a.seconds(f) * memory * lambdaGBs })
	part("DynamoDB writes", func(f *FunctionUsage, _ float64) float64 { return f.stores(stack).WriteUnits })
	part("DynamoDB reads", func(f *FunctionUsage, _ float64) float64 { return f.stores(stack).ReadUnits })
	part("S3 puts", func(f *FunctionUsage, _ float64) float64 { return f.stores(stack).Puts })
	part("S3 gets", func(f *FunctionUsage, _ float64) float64 { return f.stores(stack).Gets })
	part("logs", func(f *FunctionUsage, _ float64) float64 {
		return float64(f.Calls) * stack.callLog(w.Rate*float64(f.Calls)/float64(u.Messages))
	})
	sweeps := r.stored * u.perMillion(a.sweeps(w, u))
	parts = append(parts,
		Part{Name: "sweeps for orphans", Compact: sweeps, Total: sweeps},
		Part{Name: "kept bytes", Total: r.stored * u.perMillion(keptBytes(w, u))},
		Part{Name: "deleted versions", Total: r.stored * u.perMillion(deletedVersions(w, u))})
	if w.Replays > 0 {
		parts = append(parts, Part{Name: "replays", Consume: replays, Total: replays})
	}
	return parts
}

// perMillion scales the cost of the run to a million messages.
func (u *Usage) perMillion(dollars float64) float64 { return dollars / float64(u.Messages) * million }

// keptBytes returns the cost of storing the run's objects and records until they were deleted or expired.
func keptBytes(w Workload, u *Usage) float64 {
	tablePrice := tableGB
	if w.RecoveryDays > 0 {
		tablePrice += backupGB
	}
	return (u.ObjectByteHours*objectGB + u.TableByteHours*tablePrice) / gb / hoursPerMonth
}

// deletedVersions returns the cost of keeping the run's objects as versions after their deletion.
func deletedVersions(w Workload, u *Usage) float64 {
	return float64(u.WrittenObjectBytes) / gb * float64(w.RecoveryDays) / daysPerMonth * objectGB
}

// sweepCount returns how often sweeps check a message's bytes: once when they are new, and in every weekly full sweep.
func sweepCount(w Workload) float64 { return 1 + float64(w.lifetime())/float64(fullSweepEvery) }

// sweeps returns the cost of checking the run's bytes for orphans, and of listing its objects in all sweeps.
func (a Assumptions) sweeps(w Workload, u *Usage) float64 {
	check := u.Sweep.stores(w.Stack).Total + a.seconds(&u.Sweep)*a.CompactorGB*lambdaGBs
	list := requests().Puts/million + a.PutMillis/1000*a.CompactorGB*lambdaGBs
	return check*sweepCount(w) + list*u.SweepListings/queue.MaxPageSize
}

// total returns all store requests of a function and its clients.
func (u *FunctionUsage) total() meter.Row {
	t := u.Meter.Total()
	t.ReadUnits += u.Extra.ReadUnits
	t.WriteUnits += u.Extra.WriteUnits
	t.Puts += u.Extra.Puts + u.ClientPuts
	t.Gets += u.ClientGets
	return t
}

// stores returns the cost of a function's store requests.
func (u *FunctionUsage) stores(s Stack) meter.Cost { return u.total().Cost(s.storePrices()) }

package cost

import (
	"context"
	"math"
	"time"
)

// The assumed size of a server: Fargate tasks on arm64, in steps of the smallest one.
const (
	// requestCPUMillis is the CPU time that is provisioned for one request. It includes headroom for bursts.
	requestCPUMillis = 0.25
	vCPUStep         = 0.25
	gbPerVCPU        = 2
)

// Line is one line of a ServerBill.
type Line struct {
	Name       string  `json:"name"`
	PerMillion float64 `json:"usd_per_million_messages"`
}

// Section is a list of lines with their sum.
type Section struct {
	Lines      []Line  `json:"lines"`
	PerMillion float64 `json:"usd_per_million_messages"`
}

func (s *Section) add(name string, perMillion float64) {
	s.Lines = append(s.Lines, Line{name, perMillion})
	s.PerMillion += perMillion
}

// Process is the assumed size and price of the machines that run the servers. The size is that of one machine, and the
// prices are for all.
type Process struct {
	RequestCPUMillis float64 `json:"cpu_ms_per_request"`
	VCPUs            float64 `json:"vcpus"`
	GB               float64 `json:"memory_gb"`
	Monthly          float64 `json:"usd_per_month"`
	PerMillion       float64 `json:"usd_per_million_messages"`
}

// ServerBill is the estimated cost of a workload on "serve --aws" processes. Fields that Bill also has mean the same.
type ServerBill struct {
	Workload             Workload `json:"workload"`
	KeepDays             float64  `json:"keep_days"`
	CommitIntervalMillis float64  `json:"commit_interval_ms"`
	CallMessages         int      `json:"call_messages"`
	// CommitMessages is the average number of messages per update of a segment's head.
	CommitMessages float64 `json:"commit_messages"`
	Region         string  `json:"region"`
	PricesOf       string  `json:"prices_of"`
	// Owned says that several processes share the commits of the topic through its owner.
	Owned bool `json:"segments_owned,omitempty"`
	// Requests, Storage and Process add up to PerMillion. They include all fixed costs.
	Requests    Section     `json:"store_requests"`
	Storage     Section     `json:"storage"`
	Process     Process     `json:"process"`
	PerMillion  float64     `json:"usd_per_million_messages"`
	PerGB       float64     `json:"usd_per_gb"`
	Rivals      []Rival     `json:"rivals"`
	Assumptions Assumptions `json:"assumptions"`
	Usage       *Usage      `json:"usage"`
	Warming     *Warming    `json:"warming,omitempty"`
	Advice      *Advice     `json:"advice,omitempty"`
}

// OfServer runs a workload that has Server set, and returns its bill. It returns ErrCapacity if a provisioned table is
// too small.
func (e *Estimator) OfServer(ctx context.Context, w Workload) (*ServerBill, error) {
	u, err := e.usage(ctx, w)
	if err != nil {
		return nil, err
	}
	backgroundTasks, longPolls, err := backgroundPerSecond(ctx, w)
	if err != nil {
		return nil, err
	}
	heartbeats, owned, err := heartbeatsPerSecond(ctx, w, w.Rate*float64(u.Server.Calls)/float64(u.Messages))
	if err != nil {
		return nil, err
	}
	list, err := presenceMonthly(ctx, w)
	if err != nil {
		return nil, err
	}
	b := &ServerBill{
		Workload: w, KeepDays: w.lifetime().Hours() / 24, CommitIntervalMillis: millis(w.CommitInterval),
		CallMessages: w.callMessages(), CommitMessages: float64(u.Messages) / float64(u.Server.Meter.Ops("append")),
		Region: Region, PricesOf: Date, Process: processFor(w, u), Rivals: Rivals(w), Assumptions: Assumed(), Usage: u, Owned: owned,
		Warming: warmingFor(w, u),
	}
	serving := u.Server.stores(w.Stack)
	b.Requests.add("produce and consume: DynamoDB writes", u.perMillion(serving.WriteUnits))
	b.Requests.add("produce and consume: DynamoDB reads", u.perMillion(serving.ReadUnits))
	b.Requests.add("produce and consume: S3 puts", u.perMillion(serving.Puts))
	b.Requests.add("produce and consume: S3 gets", u.perMillion(serving.Gets))
	compactor := u.compactorCost(w, func(f *FunctionUsage) float64 { return f.stores(w.Stack).Total })
	b.Requests.add("compaction and retention", u.perMillion(compactor))
	b.Requests.add("sweeps for orphans", u.perMillion(Assumptions{}.sweeps(w, u))) // without Lambda's time
	b.Requests.add("background tasks", backgroundTasks/w.Rate*million)
	b.Requests.add("heartbeats", heartbeats/w.Rate*million)
	b.Requests.add("idle long polls", float64(w.processes())*longPolls/w.Rate*million)
	b.Requests.add("lists of consumers", float64(w.processes()*w.Groups)*list/w.monthlyMillions())
	if w.Replays > 0 {
		b.Requests.add("replays", u.perMillion(u.Replay.stores(w.Stack).Total)*u.replayShare(w))
	}
	if w.Stack.provisioned() {
		capacity, err := capacityPerMillion(w, u)
		if err != nil {
			return nil, err
		}
		b.Requests.add("provisioned capacity", capacity)
	}
	b.Storage.add("kept bytes", u.perMillion(keptBytes(w, u)))
	b.Storage.add("deleted versions", u.perMillion(deletedVersions(w, u)))
	b.PerMillion = b.Requests.PerMillion + b.Storage.PerMillion + b.Process.PerMillion
	b.PerGB = b.PerMillion / (million * float64(w.Size)) * decimalGB
	return b, nil
}

func millis(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func processFor(w Workload, u *Usage) Process {
	cpuMillis := func(f *FunctionUsage) float64 {
		return float64(f.Calls)*requestCPUMillis + float64(f.CallBytes)/1e6*Assumed().MillisPerMB
	}
	millisPerMessage := (cpuMillis(&u.Server) + cpuMillis(&u.Replay)*u.replayShare(w)) / float64(u.Messages)
	processes := float64(w.processes())
	p := Process{RequestCPUMillis: requestCPUMillis, VCPUs: math.Ceil(w.Rate/processes*millisPerMessage/1000/vCPUStep) * vCPUStep}
	p.GB = p.VCPUs * gbPerVCPU
	hourly := processes * (p.VCPUs*fargateVCPUHour + p.GB*fargateGBHour)
	p.Monthly, p.PerMillion = hourly*hoursPerMonth, hourly/(w.Rate*3600)*million
	return p
}

package result

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
)

// Row aggregates all runs of one peer and workload.
type Row struct {
	Workload string  `json:"workload"`
	Peer     string  `json:"peer"`
	Scale    float64 `json:"scale"`
	Version  string  `json:"version,omitempty"`
	// Runs is the number of successful runs. Status is the status of the first unsuccessful one.
	Runs   int    `json:"runs"`
	Status string `json:"status,omitempty"`

	// Duration and WarmUp are in seconds. Unsteady counts the successful runs whose warm-up ended before the peer was steady.
	Duration Spread `json:"duration,omitzero"`
	WarmUp   Spread `json:"warm_up,omitzero"`
	Unsteady int    `json:"unsteady,omitempty"`

	Sent  Spread `json:"sent,omitzero"`
	Twice Spread `json:"twice,omitzero"`
	Out   Spread `json:"out,omitzero"`
	Share Spread `json:"share,omitzero"`
	// Unnotified is a share of Sent.
	Unnotified Spread `json:"unnotified,omitzero"`
	// The latency percentiles are in seconds.
	CallP50 Spread `json:"call_p50,omitzero"`
	CallP99 Spread `json:"call_p99,omitzero"`
	EndP50  Spread `json:"end_p50,omitzero"`
	EndP99  Spread `json:"end_p99,omitzero"`
	EndP999 Spread `json:"end_p999,omitzero"`
	// ServerCPU and ClientCPU are in seconds per million messages.
	ServerCPU     Spread `json:"server_cpu,omitzero"`
	ClientCPU     Spread `json:"client_cpu,omitzero"`
	Peak          Spread `json:"peak,omitzero"`
	PeakAnonymous Spread `json:"peak_anonymous,omitzero"`

	// The ratios divide Spillway's result by this peer's result from the same round.
	RatioOut       Spread `json:"ratio_out,omitzero"`
	RatioEndP50    Spread `json:"ratio_end_p50,omitzero"`
	RatioEnd       Spread `json:"ratio_end_p99,omitzero"`
	RatioServerCPU Spread `json:"ratio_server_cpu,omitzero"`
}

// Spread is a median with the minimum and maximum.
type Spread struct{ Median, Least, Most float64 }

// MarshalJSON encodes the median, minimum and maximum as a list, which keeps the file small.
func (s Spread) MarshalJSON() ([]byte, error) {
	return json.Marshal([]float64{s.Median, s.Least, s.Most})
}

// UnmarshalJSON decodes the output of MarshalJSON.
func (s *Spread) UnmarshalJSON(text []byte) error {
	var list []float64
	if err := json.Unmarshal(text, &list); err != nil {
		return err
	}
	if len(list) != 3 {
		return fmt.Errorf("a spread of %d numbers, want 3", len(list))
	}
	*s = Spread{Median: list[0], Least: list[1], Most: list[2]}
	return nil
}

// SpreadOf returns the Spread of values, rounded to four significant digits.
func SpreadOf(values []float64) Spread {
	if len(values) == 0 {
		return Spread{}
	}
	slices.Sort(values)
	middle := values[len(values)/2]
	if len(values)%2 == 0 {
		middle = (values[len(values)/2-1] + middle) / 2
	}
	return Spread{Median: digits(middle), Least: digits(values[0]), Most: digits(values[len(values)-1])}
}

// digits rounds to four significant digits.
func digits(v float64) float64 {
	if v == 0 {
		return 0
	}
	unit := math.Pow(10, math.Floor(math.Log10(math.Abs(v)))-3)
	if unit >= 1 {
		return math.Round(v/unit) * unit
	}
	// Multiplying by an integer yields short decimals where dividing would not.
	whole := math.Round(1 / unit)
	return math.Round(v*whole) / whole
}

// Medians aggregates the runs of one scale into one row per workload and peer, in order of first appearance. Ratios
// compare with the peer named base.
func Medians(runs []Run, base string, scale float64) []Row {
	type pair struct {
		workload string
		round    int
	}
	bases := map[pair]*Run{}
	grouped := map[Key][]*Run{}
	var order []Key
	for i := range runs {
		r := &runs[i]
		if r.Scale != scale {
			continue
		}
		if r.Peer == base && r.Status == OK {
			bases[pair{r.Workload, r.Round}] = r
		}
		key := Key{Workload: r.Workload, Peer: r.Peer}
		if grouped[key] == nil {
			order = append(order, key)
		}
		grouped[key] = append(grouped[key], r)
	}
	rows := make([]Row, 0, len(order))
	for _, key := range order {
		rows = append(rows, row(grouped[key], func(r *Run) *Run { return bases[pair{r.Workload, r.Round}] }))
	}
	return rows
}

// row aggregates the runs of one peer and workload.
func row(runs []*Run, base func(*Run) *Run) Row {
	row := Row{Workload: runs[0].Workload, Peer: runs[0].Peer, Scale: runs[0].Scale}
	var good []*Run
	for _, r := range runs {
		switch {
		case r.Status == OK:
			good = append(good, r)
			row.Version = r.Version
			if !r.Steady {
				row.Unsteady++
			}
		case row.Status == "":
			row.Status = r.Status
		}
	}
	row.Runs = len(good)
	of := func(figure func(*Run) float64) Spread {
		values := make([]float64, 0, len(good))
		for _, r := range good {
			values = append(values, figure(r))
		}
		return SpreadOf(values)
	}
	ratio := func(figure func(*Run) float64) Spread {
		var values []float64
		for _, r := range good {
			if b := base(r); b != nil && figure(r) > 0 {
				values = append(values, figure(b)/figure(r))
			}
		}
		return SpreadOf(values)
	}
	perMillion := func(v float64, r *Run) float64 { return v / max(float64(r.Sent), 1) * 1e6 }
	row.Sent = of(func(r *Run) float64 { return float64(r.Sent) })
	row.Twice = of(func(r *Run) float64 { return float64(r.Twice) })
	row.Unnotified = of(func(r *Run) float64 { return float64(r.Unnotified) / max(float64(r.Sent), 1) })
	row.Out = of((*Run).out)
	row.Share = of(func(r *Run) float64 { return r.Share })
	row.Duration = of(func(r *Run) float64 { return r.Duration })
	row.WarmUp = of(func(r *Run) float64 { return r.WarmUp })
	row.CallP50, row.CallP99 = of(func(r *Run) float64 { return r.Call.P50 }), of(func(r *Run) float64 { return r.Call.P99 })
	row.EndP50, row.EndP99 = of((*Run).endP50), of((*Run).endP99)
	row.EndP999 = of(func(r *Run) float64 { return r.End.P999 })
	serverCPU := func(r *Run) float64 { return perMillion(r.ServerCPU, r) }
	row.ServerCPU = of(serverCPU)
	row.ClientCPU = of(func(r *Run) float64 { return perMillion(r.ClientCPU, r) })
	row.Peak, row.PeakAnonymous = of(func(r *Run) float64 { return r.Peak }), of(func(r *Run) float64 { return r.PeakAnonymous })
	row.RatioOut, row.RatioServerCPU = ratio((*Run).out), ratio(serverCPU)
	row.RatioEndP50, row.RatioEnd = ratio((*Run).endP50), ratio((*Run).endP99)
	return row
}

func (r *Run) out() float64    { return r.Out }
func (r *Run) endP50() float64 { return r.End.P50 }
func (r *Run) endP99() float64 { return r.End.P99 }

package lambdasim

import (
	"maps"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// List prices in US dollars, as in "spillway cost".
const (
	invocationPrice  = 0.20 / 1e6
	gbSecondPrice    = 0.0000133334
	gatewayUnitPrice = 1.00 / 1e6
	logBytePrice     = 0.53 / (1 << 30) // ingested, and kept for a month
)

// Usage is what an account has used since ResetUsage.
type Usage struct {
	Functions map[string]FunctionUsage
	// PeakFunctions is the highest number of concurrent invocations.
	PeakFunctions int
	Table         storetimes.Counts
	Parameters    ParameterUsage
	Events        EventUsage
	// Alarms counts the runs of the leader that have reported a subscription with an error to CloudWatch.
	Alarms int
	// ErrorResponses counts responses by their source and status, as in "produce 429" or "quota 503".
	ErrorResponses map[string]int
	// Bill has the dollars for each item. It leaves out storage, metrics, alarms and the dashboard.
	Bill map[string]float64
}

// Dollars returns the total of the bill.
func (u Usage) Dollars() (total float64) {
	for _, dollars := range u.Bill {
		total += dollars
	}
	return total
}

// FunctionUsage is the usage of one function.
type FunctionUsage struct {
	// Peak is the highest number of concurrent invocations.
	Invocations, Peak int
	Duration          time.Duration
	// ReadUnits and WriteUnits include the driver's own requests and its retries, unlike Calls.
	ReadUnits, WriteUnits float64
	Calls                 meter.Snapshot
	// Errors has the errors of failed invocations.
	Errors []error
}

// usage holds the counters that belong to no function.
type usage struct {
	since                        time.Time
	tableBefore                  storetimes.Counts
	peak, gatewayUnits, logBytes int
	alarms                       int
	presigned                    meter.Row
	parameters                   ParameterUsage
	events                       EventUsage
	errorResponses               map[string]int
}

// ResetUsage begins a measurement.
func (a *Account) ResetUsage() {
	table := a.Table.Counts()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.usage = usage{since: time.Now(), tableBefore: table, peak: a.running, errorResponses: make(map[string]int)}
	for _, f := range a.functions {
		f.usage, f.metered = FunctionUsage{Peak: f.running}, f.meter.Snapshot()
	}
}

// Usage returns the usage since ResetUsage.
func (a *Account) Usage() Usage {
	table, prices := a.Table.Counts(), meter.USEast1()
	a.mu.Lock()
	defer a.mu.Unlock()
	u := Usage{
		Functions: make(map[string]FunctionUsage), PeakFunctions: a.usage.peak, Table: table.Sub(a.usage.tableBefore),
		ErrorResponses: maps.Clone(a.usage.errorResponses), Parameters: a.usage.parameters, Events: a.usage.events, Alarms: a.usage.alarms,
		Bill: map[string]float64{
			"gateway": float64(a.usage.gatewayUnits) * gatewayUnitPrice, "logs": float64(a.usage.logBytes) * logBytePrice,
			"presigned S3": a.usage.presigned.Cost(prices).Total,
		},
	}
	for name, f := range a.functions {
		used := f.usage
		used.Duration += time.Duration(f.running) * time.Since(a.usage.since)
		used.Calls = f.meter.Snapshot().Sub(f.metered)
		u.Functions[name] = used
		metered := used.Calls.Cost(prices)
		u.Bill[name+" Lambda"] = float64(used.Invocations)*invocationPrice + used.Duration.Seconds()*float64(f.memoryMiB)/1024*gbSecondPrice
		u.Bill[name+" reads"] = used.ReadUnits * prices.ReadUnits / 1e6
		u.Bill[name+" writes"] = used.WriteUnits * prices.WriteUnits / 1e6
		u.Bill[name+" S3"] = metered.Gets + metered.Puts
	}
	return u
}

package cost

import (
	"errors"
	"fmt"
	"math"

	"github.com/spillway-mq/spillway/internal/store/meter"
)

// ErrCapacity means that a table's provisioned capacity is less than the workload's average need.
var ErrCapacity = errors.New("the table's capacity is too low")

func (s Stack) provisioned() bool { return s.ReadCapacity > 0 || s.WriteCapacity > 0 }

// storePrices returns the prices of store requests. A provisioned table charges nothing for them.
func (s Stack) storePrices() meter.Prices {
	prices := requests()
	if s.provisioned() {
		prices.ReadUnits, prices.WriteUnits = 0, 0
	}
	return prices
}

// capacityPerMillion returns the cost of the provisioned capacity for a million messages at the workload's rate, or
// ErrCapacity.
func capacityPerMillion(w Workload, u *Usage) (float64, error) {
	perSecond := func(units func(*FunctionUsage) float64) float64 {
		compaction, retention := u.compactorCost(w, units)
		serving := units(&u.Produce) + units(&u.Server) + units(&u.Forward)*u.forwardShare(w)
		reading := float64(w.consumedTopics()) * (units(&u.Consume) + units(&u.Replay)*u.replayShare(w))
		storing := float64(w.storedTopics()) * (compaction + retention + units(&u.Sweep)*sweepCount(w))
		return (serving + reading + storing) / float64(u.Messages) * w.Rate
	}
	reads := perSecond(func(f *FunctionUsage) float64 { return float64(f.total().ReadUnits) })
	writes := perSecond(func(f *FunctionUsage) float64 { return float64(f.total().WriteUnits) })
	readCapacity, writeCapacity := float64(w.Stack.ReadCapacity), float64(w.Stack.WriteCapacity)
	if reads > readCapacity || writes > writeCapacity {
		return 0, fmt.Errorf("%w: the workload needs %.0f/%.0f read/write units on average, and more in bursts",
			ErrCapacity, math.Ceil(reads), math.Ceil(writes))
	}
	return (readCapacity*readUnitHour + writeCapacity*writeUnitHour) * hoursPerMonth / w.monthlyMillions(), nil
}

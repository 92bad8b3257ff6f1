package floodsearch_test

import (
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

const (
	// recoveryWindow is the end of the quiet time, in which the median latencies must be back within these limits.
	recoveryWindow    = 10 * time.Second
	recoveredSend     = time.Second
	recoveredDelivery = 5 * time.Second
	// hotKeyPause is how long one unlucky pause between polls holds up a hot key, and with it the end of a backlog.
	hotKeyPause = time.Second
	// maxUnitsPerJob is what a send, a claim and an ack of one message may cost in write units, without its body.
	maxUnitsPerJob = 10
	// canceledUnits is the cost of the smallest transaction: two records, at two write units each.
	canceledUnits = 4
)

// throughput returns the jobs a second of a backlog until 90% are done, or else the deliveries a second during the flood.
func throughput(r *lambdasim.Result) float64 {
	l := r.Load
	if l.Backlog > 0 {
		return r.BacklogRate()
	}
	return float64(r.Between(l.Delay, l.Delay+l.Duration).Delivered) / l.Duration.Seconds()
}

// checkDelivery requires that no acknowledged message, and no result, is missing.
// lambdasim.Run itself checks order, due times and bodies.
func checkDelivery(r *lambdasim.Result) error {
	if r.Undelivered > 0 {
		return fmt.Errorf("%d deliveries of acknowledged messages are missing after %v", r.Undelivered, r.Elapsed())
	}
	if delivered := r.From(0).Delivered; r.Load.Results && r.Results < delivered {
		return fmt.Errorf("%d jobs have only %d results after %v", delivered, r.Results, r.Elapsed())
	}
	return nil
}

// checkGuarantees requires that no key exceeds its limit, and that no job runs twice unless a store was impaired. A handler that
// fails does not count as a run.
func checkGuarantees(r *lambdasim.Result) error {
	l := r.Load
	impaired := l.Outage > 0 && l.Down != "handlers" || l.TableUnits <= smallTableUnits
	switch limit := l.JobsPerKey(); {
	case r.Duplicates > 0 && !impaired:
		return fmt.Errorf("%d jobs ran twice without a fault", r.Duplicates)
	case r.Duplicates > 0: // a handler that has lost its claim keeps running, but no longer counts towards the limit
		return nil
	case limit > 0 && r.Jobs.PeakPerKey > limit:
		return fmt.Errorf("%d jobs of one key ran at once, although it allows %d", r.Jobs.PeakPerKey, limit)
	}
	return nil
}

// checkThroughput requires half of what the handlers and keys allow.
func checkThroughput(r *lambdasim.Result) error {
	l := r.Load
	got, allowed := throughput(r), allowedRate(l)
	allowed *= 1 - l.Outage.Seconds()/l.Duration.Seconds()
	if got < allowed/2 && !metAWSLimit(r) {
		return fmt.Errorf("%.1f jobs a second, although the load, its handlers and its keys allow %.1f", got, allowed)
	}
	return nil
}

// metAWSLimit reports whether useful writes filled the whole table. A throttled partition key does not count, because
// Spillway chooses its keys. Nor do the quotas of Lambda and API Gateway, which loads of this size reach only by waste.
func metAWSLimit(r *lambdasim.Result) bool {
	l := r.Load
	capacity := min(l.TableUnits, float64(l.Partitions)*storetimes.PartitionUnits)
	s := r.Between(0, l.Duration)
	full := s.Table.Throttles > 0 && s.Table.Units >= 0.8*capacity*l.Duration.Seconds()
	useful := max(s.Acknowledged, s.Delivered)*maxUnitsPerJob + s.Acknowledged*(l.Size/1024+1)
	return full && s.Table.Units <= float64(useful) && float64(s.Table.Canceled*canceledUnits) <= s.Table.Units/5
}

// checkScaling requires that doubling lowers the throughput by at most a fifth, even at a limit of AWS.
func checkScaling(base, doubled *lambdasim.Result) error {
	before, after := throughput(base), throughput(doubled)
	share := 0.8
	if l := base.Load; l.Backlog > 0 && l.JobsPerKey() > 0 {
		// A few dozen jobs of a hot key can decide the time of a backlog, and a larger backlog may draw a larger share of them.
		share *= min(1, drawnRate(doubled)/drawnRate(base))
		if l.HotKey > 0 {
			seconds := 0.9 * float64(base.BacklogJobs) / before
			share *= seconds / (seconds + hotKeyPause.Seconds())
		}
	}
	if after < share*before {
		return fmt.Errorf("doubling lowered the throughput from %.1f to %.1f jobs a second, below %.1f", before, after, share*before)
	}
	return nil
}

// checkRecovery requires that all sends return, and that traffic is normal at the end of the quiet time, if there is one.
// It uses medians, because a handler's failure delays its message.
func checkRecovery(r *lambdasim.Result) error {
	if r.Unfinished > 0 {
		return fmt.Errorf("%d sends have not returned after %v", r.Unfinished, r.Elapsed())
	}
	if r.Load.After < recoveryWindow {
		return nil
	}
	end := r.Load.Duration + r.Load.After
	s := r.Between(end-recoveryWindow, end)
	if send, delivery := s.Sends.Percentile(50), s.Deliveries.Percentile(50); s.Failed > 0 || send > recoveredSend || delivery > recoveredDelivery {
		return fmt.Errorf("%v after the flood, %d sends failed, the median send took %v and the median delivery %v",
			r.Load.After-recoveryWindow, s.Failed, send, delivery)
	}
	return nil
}

// references are the runs with which others are compared.
type references struct {
	// base is the load before it is doubled. plain is the same without its limit, order or fairness, or nil if it has none.
	base, plain *lambdasim.Result
}

// runChecks returns the result of each check that depends on chance, by its name. r is the base, or one of its doubled variants.
func runChecks(ref references, r *lambdasim.Result) map[string]error {
	return map[string]error{
		"delivery": checkDelivery(r), "throughput": checkThroughput(r), "scaling": checkScaling(ref.base, r), "recovery": checkRecovery(r),
		"price": checkPrice(ref.plain, r),
	}
}

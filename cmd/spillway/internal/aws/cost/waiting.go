package cost

import (
	"context"
	"time"
)

// Waiting is what workers cost on the functions while they wait for messages, whether idle or between two batches.
type Waiting struct {
	// Monthly and PerMillion are the same cost, for all workers of all subscriptions at the workload's rate.
	Monthly    float64 `json:"usd_per_month"`
	PerMillion float64 `json:"usd_per_million_messages"`
	// IdleWorker is the monthly cost of one worker that receives no messages.
	IdleWorker       float64 `json:"idle_worker_usd_per_month"`
	PollPauseSeconds float64 `json:"poll_pause_seconds"`
	Prices           Waits   `json:"usd_each"`
	// ConsumerList is the part of each worker's monthly cost that updates the list of consumers. It assumes that one
	// function instance serves each worker.
	ConsumerList float64 `json:"consumer_list_usd_per_month"`
}

// Waits has a number for each thing that waiting workers use: either its amount, or the price of one.
type Waits struct {
	// EmptyClaims are requests that return no messages. Each includes one check of the table.
	EmptyClaims float64 `json:"empty_claims"`
	// Seconds is the time that long polls sleep, and Checks are their further checks of the table.
	Seconds float64 `json:"seconds"`
	Checks  float64 `json:"checks"`
	// AckWrites are piggybacked acks that need a write of their own, because their claim finds no messages at first.
	AckWrites float64 `json:"ack_writes"`
	// Conflicts are writes that fail because another worker has just claimed the same messages.
	Conflicts float64 `json:"conflicts"`
}

// readsPerSegment is the read units with which a claim checks one segment: its head and its cursor.
const readsPerSegment = 2

// evenGaps returns the gaps of batches that arrive at even intervals.
func evenGaps() []float64 { return []float64{1} }

// waitingOf prices the waiting of the workload's workers, given the prices for a topic of one segment. It also returns
// the average number of produce calls that one claim finds, or 0 if there are no workers.
//
// gaps has the times between successive batches, as multiples of their mean. Irregular gaps make claims larger: a long poll
// sleeps longer during a long gap, and then finds the batches of several short ones.
func waitingOf(ctx context.Context, w Workload, prices Waits, gaps []float64) (_ Waiting, batchesPerClaim float64, _ error) {
	list, err := presenceMonthly(ctx, w)
	if err != nil {
		return Waiting{}, 0, err
	}
	otherSegments := float64(w.Segments-1) * readsPerSegment * requests().ReadUnits / million
	prices.EmptyClaims += otherSegments
	prices.Checks += otherSegments
	idle := simulateIdleWorker(w).monthly(prices)
	out := Waiting{IdleWorker: idle + list, ConsumerList: list, PollPauseSeconds: w.Stack.PollPause.Seconds(), Prices: prices}
	if w.Workers == 0 || w.Groups == 0 {
		return out, 0, nil
	}
	// Workers are idle for the part of a gap that exceeds the settling time, so that part needs no simulation.
	together := max(1, w.batchesPerStep)
	batchMessages := max(together*float64(w.callMessages()), float64(w.claimMessages()))
	meanGap := batchMessages / w.Rate
	batches, simulated := make(arrivals, len(gaps)), 0.0
	for i, gap := range gaps {
		simulated += min(gap*meanGap, w.settlingTime().Seconds())
		batches[i] = time.Duration(simulated * float64(time.Second))
	}
	active, activeShare := simulatePolling(w, batches, batchMessages), simulated/(meanGap*float64(len(gaps)))
	out.Monthly = float64(w.Groups*w.consumedTopics()) * (activeShare*active.monthly(prices) + float64(w.Workers)*((1-activeShare)*idle+list))
	out.Monthly += float64(w.Groups*w.consumedTopics()) * w.claimsAfterHandlers() * (prices.EmptyClaims + prices.AckWrites) * hoursPerMonth * 3600
	out.Monthly *= float64(w.topics())
	out.PerMillion = out.Monthly / w.totalMillions()
	return out, together * active.batchesPerClaim, nil
}

// meteredAckLinger is how long the next claim of a Go worker waits for running handlers, to carry their acks.
const meteredAckLinger = 300 * time.Millisecond

// claimsAfterHandlers returns how many further claims a second the workers of a subscription send because a slow handler has
// returned, which ends a pause. Handlers that return during a claim share the next one.
func (w *Workload) claimsAfterHandlers() float64 {
	if w.API == SQS || w.Stack.PollPause == 0 || w.Stack.PollPauseAfter > 0 || w.HandlerTime <= meteredAckLinger {
		return 0
	}
	return w.Rate / (1 + w.Rate/float64(w.Workers)*w.claimCycle().Seconds())
}

func (p polling) monthly(prices Waits) float64 {
	used := p.waits
	dollars := used.EmptyClaims*prices.EmptyClaims + used.Seconds*prices.Seconds + used.Checks*prices.Checks +
		used.AckWrites*prices.AckWrites + used.Conflicts*prices.Conflicts
	return dollars / p.elapsed.Hours() * hoursPerMonth
}

// underestimate returns why the workload may cost much more on the functions than its estimate, or "".
// TestBusyWorkersMatchEstimate_Slow has such loads.
func underestimate(w Workload) string {
	switch {
	case w.Groups == 0 || w.Async:
		return ""
	case w.LimitPerKey > 0:
		return "it assumes that each key has a backlog; if jobs mostly start as they arrive, they can cost twice as much"
	case w.JobQueue:
		return "it assumes a backlog; if jobs mostly start as they arrive, they can cost twice as much"
	case w.Claim > 0 && w.Workers > 0 && w.Rate*w.HandlerTime.Seconds() > float64(w.Workers*w.Claim):
		return "these workers cannot keep up with the rate: it needs more --workers, or a larger --claim"
	case w.Claim > 0 && w.claimMessages() > w.callMessages():
		return "it assumes full claims, but workers that keep up claim only the messages that have arrived"
	case w.HandlerTime == 0:
		return ""
	case w.API != SQS && w.callMessages() > 1:
		return "workers with slow handlers claim and acknowledge a batch in many requests, which can cost several times as much"
	case w.API == SQS || w.Claim > 0:
		return "it leaves out the retries and the further segments that many small claims of busy workers can cause"
	}
	return ""
}

package floodsearch_test

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
)

// The prices are in dollars for a million. TestPricesAreThoseOfTheModel measures them.
const (
	// singleJobPrice is that of jobs that each take a request.
	singleJobPrice = 4.3
	// idleSecondPrice is that of a worker's seconds without messages, and pollSecondPrice that of its seconds in long polls.
	idleSecondPrice, pollSecondPrice = 0.44, 7.8
	// pollAfterJob is how long a Consumer with a free handler stays in a long poll after a message.
	pollAfterJob = 2 * time.Second
	// maxPriceFactor is how many times as much as the same load without them a limit or an order may cost.
	maxPriceFactor = 3
)

// checkPrice requires that a limit, an order or fairness costs little more than plain, the same load without them.
func checkPrice(plain, r *lambdasim.Result) error {
	if plain == nil {
		return nil
	}
	if got, most := r.MarginalPrice(), maxPrice(plain, r); got > most {
		return fmt.Errorf("a million messages cost $%.2f, want at most $%.2f; without a limit, order or fairness they cost $%.2f",
			got, most, plain.MarginalPrice())
	}
	return nil
}

// maxPrice is maxPriceFactor times the price of plain. It also allows for two things that no engine could avoid. A key that lets
// one job start at a time takes a request for each, where plain claims hundreds at once. And while the keys hold a backlog
// back, the consumers wait for longer, each at the price of an idle one.
func maxPrice(plain, r *lambdasim.Result) float64 {
	l := r.Load
	waited := max(0, consumerSeconds(r)-consumerSeconds(plain))
	polled := waited // SQS workers and dispatchers never pause
	if l.API == "native" && l.Trigger == nil {
		polled = min(waited, float64(l.Queues)*pollAfterJob.Seconds())
	}
	jobs := max(plain.MarginalPrice(), float64(l.Queues)*singleJobPrice)
	return maxPriceFactor*(jobs+waited*idleSecondPrice) + polled*pollSecondPrice
}

// consumerSeconds returns the time of all workers, or of a trigger's dispatcher, for each message.
func consumerSeconds(r *lambdasim.Result) float64 {
	return float64(subscriptions(r.Load)*max(r.Load.Workers, 1)) * r.Elapsed().Seconds() / float64(r.Offered)
}

func TestPricesAreThoseOfTheModel(t *testing.T) {
	const idle = "-backlog 1 -rate 0.000001 -calm 0s -duration 30m -workers 4"
	perSecond := func(flags string) float64 {
		r := lambdasim.Run(t, parse(t, flags))
		return r.MarginalPrice() / consumerSeconds(r)
	}
	single := lambdasim.Run(t, parse(t, "-backlog 300 -rate 0 -calm 0s -batch 10 -size 1000 -work 10s -workers 10 -handlers 4"))
	for name, prices := range map[string][2]float64{
		"single jobs": {singleJobPrice, single.MarginalPrice()},
		"idle":        {idleSecondPrice, perSecond(idle)},
		"long polls":  {pollSecondPrice, perSecond(idle + " -long-polls")},
	} {
		if assumed, got := prices[0], prices[1]; !(math.Abs(got-assumed) <= assumed/5) {
			t.Errorf("%s: the model has $%.2f, but the search assumes $%.2f", name, got, assumed)
		}
	}
}

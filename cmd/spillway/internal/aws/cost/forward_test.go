package cost_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/tests/support/doctable"
)

func fanOut(api string, batch, size, forwards int) cost.Workload {
	w := lean(batch, size)
	w.API, w.Forwards, w.Rate = api, forwards, float64(batch)
	if api == cost.SQS {
		w.Keep, w.Consumed, w.PiggybackAcks = cost.QueueKeep, 0, false
	}
	return w
}

func TestEachDestinationIsConsumedAndStored(t *testing.T) {
	// A batch of 1,000 fills a step, so a destination gets the same batches as the source.
	billOf := func(forwards int) *cost.Bill { return bill(t, fanOut(cost.Native, 1000, 100, forwards)) }
	direct, three := billOf(0), billOf(3)
	for i, p := range direct.Parts {
		near(t, p.Name, three.Parts[i].Total, p.Produce+3*p.Consume+4*(p.Total-p.Produce-p.Consume))
	}
	// Unlike direct sends, steps arrive at irregular times, which depend slightly on the number of destinations.
	if ratio := three.Waiting.Monthly / billOf(1).Waiting.Monthly; ratio < 2.9 || ratio > 3.1 {
		t.Errorf("waiting costs %.2f times as much as with one destination, want 3", ratio)
	}
	near(t, "SQS", three.Rivals[0].PerMillion, 3*direct.Rivals[0].PerMillion)

	f := three.Usage.Forward
	if total := f.Meter.Total(); f.Calls == 0 || total.Gets != f.Calls || total.Puts != 3*f.Calls {
		t.Errorf("want one get and three puts for each of %d batches:\n%s", f.Calls, f.Meter)
	}
}

// The steps come about 140 ms apart. At even intervals a worker would claim each by itself; on the model of Lambda it makes
// about four claims for five steps.
func TestClaimsCombineStepsThatArriveIrregularly(t *testing.T) {
	w := fanOut(cost.SQS, 1, 1000, 50)
	w.Rate = 10
	u := bill(t, w).Usage
	steps := float64(u.Destination.Messages) / u.Dispatching.Calls
	if share := float64(u.Destination.Consume.Meter.Row("take").Ops) / steps; share < 0.7 || share > 0.9 {
		t.Errorf("a worker makes %.2f claims for each step, want about 0.8", share)
	}
}

func TestForwardsNeedCapacity(t *testing.T) {
	w := fanOut(cost.Native, 10, 1000, 10)
	w.Groups, w.Stack.ReadCapacity, w.Stack.WriteCapacity = 0, 25, 25
	if _, err := estimator.Of(t.Context(), w); !errors.Is(err, cost.ErrCapacity) {
		t.Errorf("ten appends in a transaction a second on 25 write units: %v", err)
	}
}

func TestForwardsOfKeyedAndLargeBatches_Slow(t *testing.T) {
	for _, w := range []cost.Workload{
		fanOut(cost.SQS, 10, 1000, 1), fanOut(cost.SQS, 10, 256<<10, 1), fanOut(cost.Native, 5000, 10, 1), fanOut(cost.Native, 3, 1<<20, 1),
	} {
		w.Keyed = true
		if b := bill(t, w); b.Usage.ForwardedMessages == 0 {
			t.Errorf("%s: nothing was forwarded", describe(w))
		}
	}
}

func TestForwardsAreValidated(t *testing.T) {
	native := fanOut(cost.Native, 1, 1, 1)
	native.Envelopes = true
	for want, w := range map[string]cost.Workload{
		"0 to 1000": fanOut(cost.Native, 1, 1, -1), "up to 1 MiB": fanOut(cost.Native, 1, 2<<20, 1), "SNS topic": fanOut(cost.SQS, 1, 300_000, 1),
		"--envelopes": native,
	} {
		if err := w.Check(); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// TestTableFanOut checks the table of forwarding and SNS.
func TestTableFanOut(t *testing.T) {
	rows := [][]string{{"a million messages", "messages a second", "1 destination", "10 destinations", "of that, waiting", "Amazon SNS, 10 queues"}}
	for _, c := range []struct {
		name, api string
		batch     int
		rates     []float64
		envelopes bool
	}{
		{name: "SNS, raw", api: cost.SQS, batch: 1, rates: []float64{0.5, 3, 20, 100}},
		{name: "SNS, envelopes", api: cost.SQS, batch: 1, rates: []float64{3, 100}, envelopes: true},
		{name: "SNS, raw", api: cost.SQS, batch: 10, rates: []float64{100}},
		{name: "forwarding", api: cost.Native, batch: 100, rates: []float64{100}},
		{name: "forwarding", api: cost.Native, batch: 1000, rates: []float64{1000}},
	} {
		for _, rate := range c.rates {
			w := fanOut(c.api, c.batch, 1000, 1)
			w.Rate, w.Envelopes = rate, c.envelopes
			one := bill(t, w)
			w.Forwards = 10
			ten := bill(t, w)
			rows = append(rows, []string{
				fmt.Sprintf("%s, %d per request", c.name, c.batch), fmt.Sprint(rate), usd(one.TotalPerMillion()),
				usd(ten.TotalPerMillion()), usd(ten.Waiting.PerMillion), usd(ten.Rivals[len(ten.Rivals)-1].PerMillion),
			})
		}
	}
	doctable.Check(t, pricesPage, "fan-out", doctable.Render(rows), *update)
}

func TestOverloadIsNamedWithItsRemedy(t *testing.T) {
	w := fanOut(cost.SQS, 10, 1000, 10)
	w.Rate, w.Envelopes = 1000, true
	if got := bill(t, w).Overload; !strings.Contains(got, "with 3008 MiB") || !strings.Contains(got, "fanOutMemory=6144") {
		t.Errorf("got %q, want the memory that the stack has and the one that it needs", got)
	}
	if advice, err := estimator.Advise(t.Context(), w); err != nil || advice.CheapestSpillway.Unavailable == "" {
		t.Errorf("got %+v and %v, want no recommendation", advice, err)
	}
	w.Stack.FanOutMemoryMiB = 6144
	if got := bill(t, w).Overload; got != "" {
		t.Errorf("with the advised memory: %s", got)
	}
	w.Rate = 10_000
	if got := bill(t, w).Overload; !strings.Contains(got, "several topics") || strings.Contains(got, "fanOutMemory") {
		t.Errorf("got %q for a load that no memory suffices for", got)
	}
}

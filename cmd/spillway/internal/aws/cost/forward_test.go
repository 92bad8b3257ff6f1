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
	direct, one, three := bill(t, fanOut(cost.Native, 10, 1000, 0)), bill(t, fanOut(cost.Native, 10, 1000, 1)), bill(t, fanOut(cost.Native, 10, 1000, 3))
	for i, p := range direct.Parts {
		near(t, p.Name, three.Parts[i].Total, p.Produce+3*p.Consume+4*(p.Total-p.Produce-p.Consume))
	}
	forwarding := len(direct.Parts)
	near(t, "dispatchers", three.Parts[forwarding].Consume, 3*one.Parts[forwarding].Consume)
	near(t, "waiting", three.Waiting.Monthly, 3*direct.Waiting.Monthly)
	near(t, "SQS", three.Rivals[0].PerMillion, 3*direct.Rivals[0].PerMillion)

	f := one.Usage.Forward
	if total := f.Meter.Total(); f.Calls == 0 || total.Gets != f.Calls || total.Puts != f.Calls {
		t.Errorf("want one get and one put for each of %d batches:\n%s", f.Calls, f.Meter)
	}
}

func TestForwardsNeedCapacity(t *testing.T) {
	w := fanOut(cost.Native, 10, 1000, 10)
	w.Groups, w.Stack.ReadCapacity, w.Stack.WriteCapacity = 0, 25, 25
	if _, err := estimator.Of(t.Context(), w); !errors.Is(err, cost.ErrCapacity) {
		t.Errorf("ten transactions a second on 25 write units: %v", err)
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
	for want, w := range map[string]cost.Workload{
		"0 to 1000": fanOut(cost.Native, 1, 1, -1), "up to 1 MiB": fanOut(cost.Native, 1, 2<<20, 1), "SNS topic": fanOut(cost.SQS, 1, 300_000, 1),
	} {
		if err := w.Check(); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// TestTableFanOut checks the table of forwarding and SNS.
func TestTableFanOut(t *testing.T) {
	rows := [][]string{{"a million messages", "1 destination", "10 destinations", "Amazon SNS, 10 queues"}}
	for _, c := range []struct {
		name, api string
		batch     int
	}{{"SNS", cost.SQS, 1}, {"SNS", cost.SQS, 10}, {"forwarding", cost.Native, 100}, {"forwarding", cost.Native, 1000}} {
		one, ten := bill(t, fanOut(c.api, c.batch, 1000, 1)), bill(t, fanOut(c.api, c.batch, 1000, 10))
		rows = append(rows, []string{
			fmt.Sprintf("%s, %d per request", c.name, c.batch), usd(one.PerMillion), usd(ten.PerMillion), usd(ten.Rivals[len(ten.Rivals)-1].PerMillion),
		})
	}
	doctable.Check(t, pricesPage, "fan-out", doctable.Render(rows), *update)
}

package cost

import (
	"context"
	"time"
)

// Durations holds the seconds that the model assumes for single requests, without the network and cold starts.
type Durations struct{ Produce, Claim, Ack, Upload float64 }

// DurationsOf simulates the requests for one message of size bytes, and applies the assumed latencies to their store calls.
// Upload is the time to request a presigned URL and send uploadSize bytes to it.
func DurationsOf(ctx context.Context, size, uploadSize int) (Durations, error) {
	v := newSimulation(Workload{Batch: 1, Size: size, Segments: 1, Groups: 1, Claim: 1, Keep: time.Hour})
	if err := v.prepare(ctx); err != nil {
		return Durations{}, err
	}
	a := Assumed()
	var total float64
	lap := func() float64 {
		before := total
		total = a.seconds(new(v.produce.used())) + a.seconds(new(v.consume.used()))
		return total - before
	}
	d := Durations{Upload: (a.CallMillis + a.PutMillis + float64(uploadSize)/1e6*a.MillisPerMB) / 1000}
	v.onClaim = func(int) { d.Claim = lap() }
	for i := range 2 { // the first message only fills the caches
		if err := v.send(ctx, i); err != nil {
			return Durations{}, err
		}
		d.Produce = lap()
		if _, err := v.receive(ctx, 0); err != nil {
			return Durations{}, err
		}
		d.Ack = lap()
	}
	return d, nil
}

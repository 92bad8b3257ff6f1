package trigger_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The first message of a key waits an hour for its retry, but expires before that.
func TestExpiryOfABlockerWakesItsTriggerOnTime(t *testing.T) {
	const ttl = 20*time.Minute + 17*sec
	split := func(d *deployment) {
		d.Must(d.Scale.Split(d.ctx, scale.SplitRequest{Topic: "t", Segment: d.Topic("t").Open[0].ID, At: []queue.Slot{1 << 15}}))
	}
	for name, arrange := range map[string]func(*deployment){
		"first record": func(*deployment) {},
		"chain":        (*deployment).moveAllToLeaves,
		"predecessor":  split,
		"chain of a predecessor": func(d *deployment) {
			d.moveAllToLeaves()
			split(d)
		},
	} {
		inEachDeployment(t, name, byKey, func(d *deployment) {
			began := time.Now()
			d.postpone(produce.Message{Key: []byte("k"), TTL: ttl})
			arrange(d)
			d.produce(produce.Message{Key: []byte("k")})

			d.start()
			d.lead(ttl - sec - time.Since(began))
			d.want("handled just before the expiry", d.after(0).handled, 0)
			d.want("handled just after it", d.after(3*sec).handled, 1)
		})
	}
}

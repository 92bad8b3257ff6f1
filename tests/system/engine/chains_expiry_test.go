package engine

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestExpiredMessagesOfChainsAreCounted(t *testing.T) {
	for _, writeSeparately := range []bool{false, true} {
		simulateRate(t, 1, oneOfEachKey()["one in flight"], func(f *rateFixture) {
			f.Must(f.Topics.Update(f.T.Context(), "jobs", wire.TopicPatch{DefaultTTL: new(20.0)}))
			f.sendToChains(10, 3)
			f.Restart(func(d *system.Deps) { d.Profile.TuneForDynamoDB = writeSeparately })
			f.Advance(time.Minute)
			f.wantClaim("after the expiry", 0)
			f.Restart()
			if got := f.Topic("jobs").Subscriptions["workers"].SkippedExpiry(f.Millis()); got.Messages != 30 {
				t.Errorf("separate writes %v: got %+v, want 30 messages", writeSeparately, got)
			}
		})
	}
}

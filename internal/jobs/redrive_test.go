package jobs_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestLeaderCarriesOnARedrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newFleet(t, 2)
		defer end(fleet)
		p := fleet[1]
		p.topic(t, "a", topics.Config{})
		p.topic(t, "b", topics.Config{})
		if _, err := p.Produce.Produce(t.Context(), produce.Request{Topic: "a", Messages: slices.Repeat([]produce.Message{{Body: []byte("x")}}, 9)}); err != nil {
			t.Fatal(err)
		}
		r, _, err := p.Redrive.Start(t.Context(), "a", record.RedriveConfig{To: "b", Rate: 1})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(2500 * time.Millisecond)
		p.stop()
		for _, want := range []uint64{3, 9} {
			if r, err = fleet[0].Redrive.Get(t.Context(), "a", r.ID); err != nil || r.Moved != want {
				t.Fatalf("%+v, %v; want %d moved", r, err, want)
			}
			time.Sleep(70 * time.Second)
		}
	})
}

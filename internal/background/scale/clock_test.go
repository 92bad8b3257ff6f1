package scale_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
)

const year = 365 * 24 * time.Hour

func TestSegmentCreatedWithClockAheadCanSplit(t *testing.T) {
	for age, want := range map[time.Duration]int{-year: 1, -time.Second: 0} {
		if got := scale.Decide(stateOf(catalog.Policy{}, steady(6).aged(age))); len(got) != want {
			t.Errorf("at the age %v: got %+v, want %d splits", age, got, want)
		}
	}
}

func TestRequestWrittenWithClockAheadEnds(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{})
	f.Advance(year)
	f.Catalog.RequestRebalance(t.Context(), f.Topic("t"), true)
	f.Advance(-year + time.Hour)
	f.runLeader()
	if rep := f.runLeader(); rep.Watched != 0 {
		t.Errorf("an idle topic is still watched: %+v", rep)
	}
}

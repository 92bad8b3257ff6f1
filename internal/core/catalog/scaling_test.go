package catalog

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestCommitsCountAsLoadOnlyInTheCloud(t *testing.T) {
	singles := record.Rate{Messages: 1000, Bytes: 1000, Commits: 1000}
	for targets, want := range map[Targets]float64{CloudTargets(): 4, LocalTargets(): 0.005} {
		policy := (&Service{targets: targets}).Policy(&Map{Topic: &record.Topic{}})
		if got := policy.Score(singles); got != want {
			t.Errorf("%+v: got a load of %v, want %v", targets, got, want)
		}
	}
}

func TestShortTailWithManyProducersRequestsAMeasurement(t *testing.T) {
	for producers, want := range map[int]bool{96: false, 200: true} {
		head := &record.Head{Tail: make([]record.Ref, 3), Producers: make(record.Producers, producers)}
		if got := (Policy{Messages: 1, Bytes: 1}).overTarget(head); got != want {
			t.Errorf("%d producers: got %v, want %v", producers, got, want)
		}
	}
}

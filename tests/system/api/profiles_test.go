package api

import (
	"testing"

	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// TestEachProfile runs a quick sample of this package on all profiles. `make test SUITE=profiles` runs the rest on them.
func TestEachProfile(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		t.Run("ArchivedSegmentsStayReadable", TestArchivedSegmentsStayReadable)
		t.Run("RoutesThroughALink", TestRoutesThroughALink)
		t.Run("SealedTopicEnds", TestSealedTopicEnds)
	})
}

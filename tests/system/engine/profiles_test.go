package engine

import (
	"testing"

	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// TestEachProfile runs a quick sample of this package on all profiles. `make test SUITE=profiles` runs the rest on them.
func TestEachProfile(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		t.Run("ConditionalAppend", TestConditionalAppend)
		t.Run("DeadLettersFollowARename", TestDeadLettersFollowARename)
		t.Run("DamagedPageBlocksNoLaterMessage", TestDamagedPageBlocksNoLaterMessage)
		t.Run("RedriveGoesBackToOneSubscription", TestRedriveGoesBackToOneSubscription)
		t.Run("TruncationFreesAndMovesSubscriptions", TestTruncationFreesAndMovesSubscriptions)
		t.Run("WaitersSeeTheEndAtOnce", TestWaitersSeeTheEndAtOnce)
	})
}

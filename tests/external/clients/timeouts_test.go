//go:build clients

package clients

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/targets"
)

// expectWithin checks a target for the time since began. Unless targets are exact, the limit only ends a hang.
func expectWithin(t *testing.T, what string, began time.Time, target time.Duration) {
	t.Helper()
	if elapsed, limit := time.Since(began), targets.Timeout(target); elapsed > limit {
		t.Errorf("%s took %v, want at most %v", what, elapsed, limit)
	}
}

// timeoutRounds lets the last round of withGrowingTimeout have eight times the first timeout.
const timeoutRounds = 4

// withGrowingTimeout is for a scenario in which a timeout of the product must expire at one point and not at another. A process that gets
// no CPU makes it expire too early, which looks like a fault of the product. But such a fault shows with any timeout, and a stall only with a
// shorter one than itself.
//
// So try returns an error for any failure that an early expiry can cause, and is then run again on a new fixture with twice the timeout. For everything else,
// such as a damaged body, it fails the test at once. With exact targets, there is only one round.
func withGrowingTimeout[F interface{ renewed() F }](t *testing.T, f F, timeout time.Duration, try func(F, time.Duration) error) {
	t.Helper()
	for round := 1; ; round++ {
		err := try(f, timeout)
		if err == nil {
			return
		}
		t.Logf("with a timeout of %v: %v", timeout, err)
		if round == timeoutRounds || targets.Exact() {
			t.Fatal("the scenario has failed with the longest timeout")
		}
		f = f.renewed()
		timeout *= 2
	}
}

//nolint:unused // withGrowingTimeout calls it through its type parameter
func (f *fixture) renewed() *fixture { return newFixture(f.t, f.Binary(), f.sdk) }

//nolint:unused // withGrowingTimeout calls it through its type parameter
func (x *transfer) renewed() *transfer {
	return newTransfer(x.t, startOnDataFolder(x.t, x.Binary()), x.sdk, x.size, x.mode)
}

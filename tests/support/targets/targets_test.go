package targets

import "testing"

func TestOnlyExactTargetsHaveNoMargin(t *testing.T) {
	for value, want := range map[string][2]int{"": {50, 200}, "exact": {100, 100}} {
		t.Setenv("SPILLWAY_TARGETS", value)
		if got := [2]int{AtLeast(100), AtMost(100)}; got != want {
			t.Errorf("SPILLWAY_TARGETS=%s: got the limits %v, want %v", value, got, want)
		}
	}
}

package seed

import (
	"fmt"
	"slices"
	"testing"
)

// fakeTest records what a test would print.
type fakeTest struct {
	testing.TB

	failed   bool
	logs     []string
	cleanups []func()
}

func (f *fakeTest) Failed() bool     { return f.failed }
func (f *fakeTest) Cleanup(c func()) { f.cleanups = append(f.cleanups, c) }

func (f *fakeTest) Logf(format string, args ...any) {
	f.logs = append(f.logs, fmt.Sprintf(format, args...))
}

// run runs body as a test of its own, and returns what that test printed.
func run(t *testing.T, body func(*fakeTest)) []string {
	f := &fakeTest{TB: t}
	body(f)
	for _, cleanup := range f.cleanups {
		cleanup()
	}
	return f.logs
}

func TestSeedDeterminesEveryValue(t *testing.T) {
	draw := func(seed string) (values []uint64) {
		t.Setenv(variable, seed)
		run(t, func(f *fakeTest) {
			values = []uint64{Source(f).Uint64(), Rand(f).Uint64(), Stream(f, 0).Uint64(), Stream(f, 1).Uint64()}
		})
		return values
	}
	first, again, other := draw("7"), draw("7"), draw("8")
	if !slices.Equal(first, again) {
		t.Errorf("one seed gave %v and then %v", first, again)
	}
	if all := slices.Sorted(slices.Values(slices.Concat(first, other))); len(slices.Compact(all)) != 8 {
		t.Errorf("two streams or two seeds gave the same value: %v and %v", first, other)
	}
}

func TestFailedTestPrintsItsSeedOnce(t *testing.T) {
	t.Setenv(variable, "7")
	for failed, want := range map[bool][]string{false: nil, true: {"repeat with SPILLWAY_SEED=7"}} {
		got := run(t, func(f *fakeTest) {
			IDs(f)
			Bytes(f, 1)
			f.failed = failed
		})
		if !slices.Equal(got, want) {
			t.Errorf("failed=%v: the test printed %q, want %q", failed, got, want)
		}
	}
}

package main

import "testing"

func TestOnlySmallMachinesGetSpareProcs(t *testing.T) {
	for name, c := range map[string]struct {
		cpus, procs int
		want        bool
	}{
		"two cores":                        {2, 2, true},
		"four cores":                       {4, 4, false},
		"a quota of two on a large server": {64, 2, false},
	} {
		if got := needsSpareProcs(c.cpus, c.procs); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

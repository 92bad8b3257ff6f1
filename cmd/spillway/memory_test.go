package main

import (
	"errors"
	"io/fs"
	"math"
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

func TestPlanMemory(t *testing.T) {
	const mib = 1 << 20
	unlimited := memoryPlan{budget: 128 * mib}
	malformed := errors.New("malformed mountinfo")
	for name, c := range map[string]struct {
		flag, variable     int64
		cgroup             uint64
		cgroupErr, wantErr error
		want               memoryPlan
	}{
		"a container":            {cgroup: 1000 * mib, want: memoryPlan{"cgroup", 1000 * mib, 800 * mib, 250 * mib}},
		"a tiny container":       {cgroup: 50 * mib, want: memoryPlan{"cgroup", 50 * mib, 40 * mib, 32 * mib}},
		"a huge container":       {cgroup: 100_000 * mib, want: memoryPlan{"cgroup", 100_000 * mib, 80_000 * mib, 512 * mib}},
		"beyond int64":           {cgroup: math.MaxUint64, want: unlimited},
		"no limit":               {cgroupErr: memlimit.ErrNoLimit, want: unlimited},
		"no control group":       {cgroupErr: memlimit.ErrNoCgroup, want: unlimited},
		"not Linux":              {cgroupErr: memlimit.ErrCgroupsNotSupported, want: unlimited},
		"no /proc":               {cgroupErr: fs.ErrNotExist, want: unlimited},
		"an unreadable limit":    {cgroupErr: malformed, wantErr: malformed, want: unlimited},
		"GOMEMLIMIT":             {variable: 4000 * mib, cgroup: 200 * mib, want: memoryPlan{"GOMEMLIMIT", 4000 * mib, 4000 * mib, 1000 * mib}},
		"GOMEMLIMIT=off":         {variable: math.MaxInt64, cgroup: 200 * mib, want: unlimited},
		"the flag overrides all": {flag: 5000 * mib, variable: mib, cgroup: mib, want: memoryPlan{"--memory-limit", 5000 * mib, 4000 * mib, 1250 * mib}},
	} {
		got, err := planMemory(c.flag, c.variable, func() (uint64, error) { return c.cgroup, c.cgroupErr })
		if got != c.want || !errors.Is(err, c.wantErr) {
			t.Errorf("%s: got %+v and %v, want %+v and %v", name, got, err, c.want, c.wantErr)
		}
	}
}

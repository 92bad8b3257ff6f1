package main

import (
	"errors"
	"math"
	"os"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/internal/server"
)

// maxDetectedBudget bounds the budget that a container's limit yields. A large limit is often that of a whole node or
// slice, and a larger budget would only let a flood wait longer in memory.
const maxDetectedBudget = 512 << 20

// memoryPlan is how a server uses its memory. All sizes are in bytes.
type memoryPlan struct {
	// source names where limit comes from. It is empty if the server knows no limit.
	source string
	limit  int64
	// soft is the limit of the Go runtime, and budget is the memory for large request and response bodies.
	soft, budget int64
}

// sizeMemory sets the soft limit of the runtime and the server's memory budget, and logs them.
func sizeMemory(o *servercmd.ServerOptions) {
	var variable int64
	if os.Getenv("GOMEMLIMIT") != "" {
		variable = debug.SetMemoryLimit(-1) // a negative value only reads the limit
	}
	plan, err := planMemory(o.MemoryLimit, variable, memlimit.FromCgroup)
	if err != nil {
		o.Logger.Info("the container's memory limit cannot be read; set --memory-limit if there is one", "error", err)
	}
	o.MemoryBudget = plan.budget
	if plan.source == "" {
		o.Logger.Debug("no memory limit", "budget_bytes", plan.budget)
		return
	}
	debug.SetMemoryLimit(plan.soft)
	o.Logger.Info("memory limit", "source", plan.source, "limit_bytes", plan.limit, "soft_limit_bytes", plan.soft, "budget_bytes", plan.budget)
}

// planMemory uses the first limit that is set: the flag, GOMEMLIMIT, or that of the control group. flag and variable are
// 0 if they are not set, and variable is math.MaxInt64 for GOMEMLIMIT=off. The plan is valid even with an error.
func planMemory(flag, variable int64, cgroupLimit func() (uint64, error)) (memoryPlan, error) {
	unlimited := memoryPlan{budget: server.MemoryBudgetFor(math.MaxInt64)}
	switch {
	case flag > 0:
		return planWithin("--memory-limit", flag), nil
	case variable == math.MaxInt64:
		return unlimited, nil
	case variable > 0:
		return memoryPlan{source: "GOMEMLIMIT", limit: variable, soft: variable, budget: server.MemoryBudgetFor(variable)}, nil
	}
	limit, err := cgroupLimit()
	if errors.Is(err, memlimit.ErrNoLimit) || errors.Is(err, memlimit.ErrNoCgroup) || errors.Is(err, memlimit.ErrCgroupsNotSupported) ||
		errors.Is(err, os.ErrNotExist) { // a chroot has no /proc
		return unlimited, nil
	}
	if err != nil || limit == 0 || limit >= math.MaxInt64 {
		return unlimited, err
	}
	plan := planWithin("cgroup", int64(limit))
	plan.budget = min(plan.budget, maxDetectedBudget)
	return plan, nil
}

// planWithin plans for a limit on the whole process. The soft limit leaves a fifth of it for what the runtime does not
// count: the program's code, socket buffers and the mapped pages of the data folder.
func planWithin(source string, limit int64) memoryPlan {
	return memoryPlan{source: source, limit: limit, soft: limit - limit/5, budget: server.MemoryBudgetFor(limit)}
}

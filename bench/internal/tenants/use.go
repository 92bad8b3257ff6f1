package tenants

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/process"
)

// Use is what the processes of a run have consumed, without the sender.
type Use struct {
	// Server and Workers are CPU time.
	Server, Workers time.Duration
	Database        peer.DatabaseUse
}

func (u Use) since(before Use) Use {
	u.Server -= before.Server
	u.Workers -= before.Workers
	u.Database.CPU -= before.Database.CPU
	u.Database.Statements -= before.Database.Statements
	u.Database.Writes -= before.Database.Writes
	return u
}

func (r *run) workersCPU() (sum time.Duration, err error) {
	for _, worker := range r.workers {
		cpu, err := process.ExactCPU(worker.Pid())
		if err != nil {
			return 0, err
		}
		sum += cpu
	}
	return sum, nil
}

func (r *run) used(ctx context.Context) (u Use, err error) {
	if u.Workers, err = r.workersCPU(); err != nil {
		return u, err
	}
	server, err := process.Used(r.server.Pids)
	u.Server = server.CPU
	if err == nil && r.server.Database != nil {
		u.Database, err = r.server.Database(ctx)
	}
	return u, err
}

package tenants

import (
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/bench/internal/workload"
)

// observation is what a run has recorded.
type observation struct {
	// launch is when the workers could first get a job. begin is when the steady submits began, or else when the first job started.
	launch, begin float64
	// journal is sorted by start once it has been checked.
	journal []execution
	// submitted has the times of the steady submits, which are the last jobs of the schedule.
	submitted []float64
	use       Use
}

// Figures are the results of a run. Times are in seconds, and rates in jobs a second.
type Figures struct {
	Version string
	// Started counts the calls of handlers, and Twice those that repeated a job. Left counts the jobs that were still queued at the end.
	Started, Twice, Left int
	// FirstJob is the time from the launch to the first handler. Duration is the measured time.
	FirstJob, Duration float64
	// Ideal is the rate that the limit, the handlers and the submits allow.
	Rate, Ideal float64
	// Wait is the time from a steady submit to the start of its job.
	Wait result.Times
	Use  Use
}

func figures(l Load, jobs []job, seen observation, left int) Figures {
	f := Figures{Started: len(seen.journal), Left: left, FirstJob: seen.journal[0].Start - seen.launch, Use: seen.use}
	f.Rate, f.Duration = rate(l, seen.journal, seen.begin)
	f.Ideal, _ = rate(l, idealJournal(l, jobs), 0)
	f.Ideal = min(f.Ideal, float64(l.Workers*l.Handlers)/l.Work.Seconds())
	// The first tenth of the steady submits is a warm-up.
	firstSteady, warmUp := len(jobs)-len(seen.submitted), len(seen.submitted)/10
	started := make([]bool, len(jobs))
	var waits []time.Duration
	for _, e := range seen.journal {
		if started[e.ID] {
			f.Twice++
		} else if at := e.ID - firstSteady; at >= warmUp {
			waits = append(waits, time.Duration((e.Start-seen.submitted[at])*float64(time.Second)))
		}
		started[e.ID] = true
	}
	f.Wait = workload.Percentiles(waits)
	return f
}

// rate returns the jobs a second from begin until the cap or the last end. A job that is partly within that time counts in part,
// so that a run can be shorter than its jobs. A repeated job counts once.
func rate(l Load, journal []execution, begin float64) (perSecond, seconds float64) {
	end := begin
	for _, e := range journal {
		end = max(end, e.End)
	}
	end = min(end, begin+l.Cap.Seconds())
	var done float64
	counted := map[int]bool{}
	for _, e := range journal {
		length := e.End - e.Start
		if e.Running {
			length = max(length, l.Work.Seconds())
		}
		if within := min(e.End, end) - max(e.Start, begin); within > 0 && !counted[e.ID] {
			done += within / length
			counted[e.ID] = true
		}
	}
	if done == 0 {
		return 0, end - begin
	}
	return done / (end - begin), end - begin
}

// idealJournal returns the executions of a system with any number of handlers, which starts each job as soon as its tenant has room.
func idealJournal(l Load, jobs []job) []execution {
	journal, ends := make([]execution, len(jobs)), make([][]float64, l.Tenants+1)
	for id, j := range jobs {
		start := j.Due
		if limit := l.atOnce(); limit > 0 && j.Turn >= limit {
			start = max(start, ends[j.Tenant][j.Turn-limit])
		}
		journal[id] = execution{ID: id, Start: start, End: start + l.Work.Seconds()}
		ends[j.Tenant] = append(ends[j.Tenant], journal[id].End)
	}
	return journal
}

// String returns all figures in one line.
func (f Figures) String() string {
	each := func(total float64) float64 { return total / float64(f.Started) }
	db := f.Use.Database
	line := fmt.Sprintf("%6.0f jobs/s, %.2f of the ideal, in %.1f s; CPU s for 1,000: server %.2f + database %.2f, workers %.2f; ",
		f.Rate, f.Rate/f.Ideal, f.Duration, 1000*each(f.Use.Server.Seconds()), 1000*each(db.CPU.Seconds()), 1000*each(f.Use.Workers.Seconds()))
	if db.Statements > 0 {
		line += fmt.Sprintf("%.2f statements and %.3f commits a job; ", each(float64(db.Statements)), each(float64(db.Writes)))
	}
	if f.Wait.Max > 0 {
		line += fmt.Sprintf("wait p50 %.1f ms, p99 %.1f ms; ", 1000*f.Wait.P50, 1000*f.Wait.P99)
	}
	return line + fmt.Sprintf("first job after %.0f ms; %d started, %d twice, %d left", 1000*f.FirstJob, f.Started, f.Twice, f.Left)
}

// Result converts the figures for result.Medians.
func (f Figures) Result() result.Run {
	return result.Run{
		Status: result.OK, Version: f.Version, Steady: true, Duration: f.Duration, Sent: int64(f.Started), Twice: int64(f.Twice),
		Out: f.Rate, Share: f.Rate / f.Ideal, End: f.Wait,
		ServerCPU: (f.Use.Server + f.Use.Database.CPU).Seconds(), ClientCPU: f.Use.Workers.Seconds(),
	}
}

// Medians aggregates the runs of all rounds. Each ratio is the figure of a system's Base divided by its own.
func Medians(systems []System, runs []result.Run, scale float64) (rows []result.Row) {
	for _, s := range systems {
		for _, row := range result.Medians(runs, s.Base, scale) {
			if row.Peer == s.Name {
				rows = append(rows, row)
			}
		}
	}
	return rows
}

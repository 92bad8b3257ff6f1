package jobfeatures

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"

	"github.com/spillway-mq/spillway/tests/support/doctable"
)

const (
	mediumBytes, largeBytes, transferBytes = 700_000, 20_000_000, 200 << 20
	largeBacklog                           = 100_000
	progressBytes                          = 1000
	// commandDivisor shortens the series of the command line, where it starts the program for each call.
	commandDivisor = 20
)

// operation is a row of the table of calls.
type operation struct {
	title, op string
	// calls is the length of a series. size is that of the body or the result, and backlog the number of jobs in the queue.
	calls, size, backlog int
	reports              int
	bare                 bool
}

func (o *operation) isTransfer() bool { return o.size >= largeBytes }

var operations = []operation{
	{title: "Submit 300 B", op: opSubmit, calls: 200, size: smallBytes},
	{title: "Submit 700 kB", op: opSubmit, calls: 20, size: mediumBytes},
	{title: "Submit a file of 200 MiB", op: opSubmit, calls: 1, size: transferBytes},
	{title: "Status", op: opStatus, calls: 200},
	{title: "Status, among 100,000 jobs", op: opStatus, calls: 200, backlog: largeBacklog},
	{title: "Cancel", op: opCancel, calls: 100},
	{title: "Cancel, among 100,000 jobs", op: opCancel, calls: 100, backlog: largeBacklog},
	{title: "Handle a job, with a result of 300 B", op: opWork, calls: 200, size: smallBytes},
	{title: "The same, with one progress report of 1 kB", op: opWork, calls: 100, size: smallBytes, reports: 1},
	{title: "The same, with 20 reports", op: opWork, calls: 20, size: smallBytes, reports: 20},
	{title: "Handle a job, with a result of 700 kB", op: opWork, calls: 20, size: mediumBytes},
	{title: "Handle a job, with a file of 20 MB as its result", op: opWork, calls: 2, size: largeBytes},
	{title: "Get a result of 300 B", op: opResult, calls: 200, size: smallBytes},
	{title: "Get a result of 700 kB", op: opResult, calls: 20, size: mediumBytes},
	{title: "Save a result of 200 MiB", op: opResult, calls: 1, size: transferBytes},
}

// Calls measures each operation through each interface.
func (b *Benchmark) Calls(ctx context.Context) (string, error) {
	rows := [][]string{append([]string{"One call, ms (CPU time of caller + server)"}, interfaces...)}
	var measured map[string]*samples
	addRow := func(title string, cell func(*samples) string) {
		row := []string{title}
		for _, via := range interfaces {
			row = append(row, cell(measured[via]))
		}
		rows = append(rows, row)
	}
	for _, o := range operations {
		var err error
		if measured, err = b.measureOperation(ctx, o); err != nil {
			return "", fmt.Errorf("%s: %w", o.title, err)
		}
		addRow(o.title, (*samples).cell)
	}
	addRow("Its CPU time ÷ the command line's", func(s *samples) string { return ratio(s.cpu, measured[viaCLI].cpu) })
	floor := operations[len(operations)-1]
	floor.bare = true
	measured, err := b.measureOperation(ctx, floor)
	if err != nil {
		return "", fmt.Errorf("the floor of downloads: %w", err)
	}
	addRow("Its floor: `node:http` piped to a file, with `zlib.crc32c`", func(s *samples) string {
		if s != measured[viaTypeScript] {
			return ""
		}
		return ratio(s.cpu, measured[viaCLI].cpu)
	})
	return doctable.Render(rows), nil
}

func (b *Benchmark) measureOperation(ctx context.Context, o operation) (map[string]*samples, error) {
	template := request{Op: o.op, Transfer: o.isTransfer(), Bare: o.bare, Reports: o.reports, Progress: string(text(progressBytes))}
	if template.Transfer {
		o.size = b.scaled(o.size)
	}
	o.calls = b.scaled(o.calls)
	jobs, err := b.prepare(ctx, &o, &template)
	if err != nil {
		return nil, err
	}
	size := strconv.Itoa(o.size)
	want := map[string]string{opStatus: pending, opCancel: "cancelled", opResult: size}[o.op]
	measured := map[string]*samples{}
	for round := range b.Rounds {
		for step := range interfaces {
			via, r := interfaces[(round+step)%len(interfaces)], template
			r.Count = o.calls
			if via == viaCLI && (o.op != opWork || o.reports > 0) {
				r.Count = max(o.calls/commandDivisor, min(o.calls, 2))
			}
			queue, err := jobs(r.Count)
			if err != nil {
				return nil, err
			}
			r.URL, r.Queue, r.IDs = queue.URL, queue.Queue, queue.IDs
			if round == 0 {
				measured[via] = &samples{}
			}
			var out reply
			err = b.sample(measured[via], r.Count, func() (_ float64, err error) {
				out, err = b.call(via, r, want)
				return out.CPU, err
			})
			if err != nil {
				return nil, err
			}
			if err := b.verifyEffect(r, out, size); err != nil {
				return nil, fmt.Errorf("after %s through %s: %w", r.Op, via, err)
			}
		}
	}
	return measured, nil
}

// prepare sets the template's file, and returns a function that provides the queue and the jobs for a series of n calls.
func (b *Benchmark) prepare(ctx context.Context, o *operation, template *request) (_ func(n int) (request, error), err error) {
	if template.File, err = b.writeFile(text(o.size)); err != nil {
		return nil, err
	}
	switch {
	case o.op == opSubmit:
		return func(int) (request, error) { return b.newQueue(ctx, 0) }, nil
	case o.op == opResult:
		done, err := b.newQueue(ctx, o.calls)
		if err != nil {
			return nil, err
		}
		done.Op, done.File, done.Transfer = opWork, template.File, template.Transfer
		template.File = ""
		if template.Transfer {
			template.File = filepath.Join(b.Dir, "download")
		}
		_, err = b.call(viaGo, done, "")
		return func(n int) (request, error) {
			r := done
			r.IDs = r.IDs[:n]
			return r, os.RemoveAll(template.File)
		}, err
	case o.backlog > 0:
		all, err := b.newQueue(ctx, max(b.scaled(o.backlog), o.calls*b.Rounds*len(interfaces)))
		rand.Shuffle(len(all.IDs), func(i, j int) { all.IDs[i], all.IDs[j] = all.IDs[j], all.IDs[i] })
		return func(n int) (request, error) {
			r := all
			r.IDs, all.IDs = all.IDs[:n], all.IDs[n:]
			return r, nil
		}, err
	default:
		return func(n int) (request, error) { return b.newQueue(ctx, n) }, nil
	}
}

// verifyEffect checks that submitted jobs exist, and that handled ones have their results.
func (b *Benchmark) verifyEffect(r request, out reply, size string) (err error) {
	check := request{URL: r.URL, Queue: r.Queue, IDs: r.IDs, Count: r.Count}
	switch r.Op {
	case opSubmit:
		check.Op, check.IDs = opStatus, out.Values
		_, err = b.call(viaGo, check, pending)
	case opWork:
		check.Op = opResult
		_, err = b.call(viaGo, check, size)
	}
	return err
}

package jobfeatures

import (
	"bytes"
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/tests/support/doctable"
)

// backfillInput is a file with a job on each line.
type backfillInput struct {
	title      string
	jobs, size int
}

// Backfills measures the commands of a backfill, which only the command line has.
func (b *Benchmark) Backfills(ctx context.Context) (string, error) {
	rows := [][]string{{
		"A backfill, ms (CPU time of command + server)", "`produce --by-reference`", "`backfill run --no-wait`", "Its time ÷ that of `produce`",
		"`backfill status`", "`backfill results`",
	}}
	for _, input := range []backfillInput{{"30,000 jobs of 300 B", 30_000, smallBytes}, {"30 jobs of 5 MB", 30, 5_000_000}} {
		row, err := b.measureBackfill(ctx, input)
		if err != nil {
			return "", fmt.Errorf("a backfill of %s: %w", input.title, err)
		}
		rows = append(rows, row)
	}
	return doctable.Render(rows), nil
}

func (b *Benchmark) measureBackfill(ctx context.Context, input backfillInput) ([]string, error) {
	jobs := b.scaled(input.jobs)
	// One text is cut into lines, so that no two jobs are equal.
	lines := text(jobs * (input.size + 1))
	for end := input.size; end < len(lines); end += input.size + 1 {
		lines[end] = '\n'
	}
	file, err := b.writeFile(lines)
	if err != nil {
		return nil, err
	}
	cli := commandLine{&request{URL: b.server.URL}, b.Spillway}
	out := bytes.NewBuffer(make([]byte, 0, 2*len(lines)))
	var produce, send, status, results samples
	for range b.Rounds {
		name := b.newName()
		for _, step := range []struct {
			*samples
			args []string
		}{
			{&produce, []string{"produce", b.newName(), file, "--create", "--by-reference"}},
			{&send, []string{"backfill", "run", name, file, "--no-wait"}},
			{&status, []string{"backfill", "status", name}},
			{&results, []string{"backfill", "results", name}},
		} {
			if step.samples == &results {
				if err := b.finish(ctx, name, jobs); err != nil {
					return nil, err
				}
			}
			out.Reset()
			if err := b.sample(step.samples, 1, func() (float64, error) { return cli.run(ctx, nil, out, step.args...) }); err != nil {
				return nil, err
			}
		}
		if out.Len() != len(lines) {
			return nil, fmt.Errorf("the results have %d bytes, want %d", out.Len(), len(lines))
		}
	}
	return []string{input.title, produce.cell(), send.cell(), ratio(send.elapsed, produce.elapsed), status.cell(), results.cell()}, nil
}

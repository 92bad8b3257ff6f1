package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/tools/mutate/hooks"
)

// runner builds and runs tests in a temporary folder. It never changes the checkout.
type runner struct {
	folder string
	// pattern selects the tests, as for go test -run.
	pattern string
}

// test is a top-level test, with what a run without an active mutant has shown.
type test struct {
	pkg, name string
	elapsed   time.Duration
	reached   []string
}

func (t *test) String() string { return t.pkg + "." + t.name }

func (r runner) overlay() string { return filepath.Join(r.folder, "overlay.json") }

func (r runner) binary(pkg string) string { return filepath.Join(r.folder, hash(pkg)+".test") }

// writeOverlay writes the instrumented files, and their list for go test -overlay.
func (r runner) writeOverlay(sample []mutant) error {
	byFile, replace := make(map[string][]mutant), make(map[string]string)
	for _, m := range sample {
		byFile[m.file] = append(byFile[m.file], m)
	}
	for name, mutants := range byFile {
		source, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		replace[name] = filepath.Join(r.folder, hash(name)+"-"+filepath.Base(name))
		if err := os.WriteFile(replace[name], []byte(instrument(string(source), mutants)), 0o600); err != nil { // #nosec G703 -- our own folder
			return err
		}
	}
	encoded, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return err
	}
	return os.WriteFile(r.overlay(), encoded, 0o600)
}

// baseline builds a package's quick tests, and runs each without an active mutant. It returns the fastest first.
func (r runner) baseline(ctx context.Context, pkg string) (tests []*test, err error) {
	build := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-overlay", r.overlay(), "-o", r.binary(pkg), "./"+pkg) // #nosec G204 -- the developer's own
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("build %s: %w\n%s", pkg, err, out)
	}
	listed, err := r.command(ctx, pkg, "-test.list", r.pattern).Output()
	if err != nil {
		return nil, fmt.Errorf("list the tests of %s: %w", pkg, err)
	}
	for name := range strings.FieldsSeq(string(listed)) {
		if !strings.HasPrefix(name, "Benchmark") && !strings.HasSuffix(name, "_Slow") {
			tests = append(tests, &test{pkg: pkg, name: name})
		}
	}
	err = inParallel(ctx, tests, r.measure)
	slices.SortFunc(tests, func(a, b *test) int { return cmp.Compare(a.elapsed, b.elapsed) })
	return tests, err
}

func (r runner) measure(ctx context.Context, t *test) error {
	folder, err := os.MkdirTemp(r.folder, "reached")
	if err != nil {
		return err
	}
	start := time.Now()
	if out, err := r.runTest(ctx, t, 10*time.Minute, hooks.ReachedVariable+"="+folder); err != nil {
		return fmt.Errorf("%s fails without a mutant: %w\n%s", t, err, out)
	}
	t.elapsed = time.Since(start)
	entries, err := os.ReadDir(folder)
	for _, entry := range entries {
		t.reached = append(t.reached, entry.Name())
	}
	return err
}

// result is what the tests have made of a mutant.
type result struct {
	mutant
	// caughtBy is empty for a survivor.
	caughtBy string
	// passed counts the tests that reach it without failing.
	passed int
}

// try runs the tests that reach a mutant, until one fails.
func (r runner) try(ctx context.Context, m *result, tests []*test) error {
	for _, t := range tests {
		if !slices.Contains(t.reached, m.id) {
			continue
		}
		out, err := r.runTest(ctx, t, 20*time.Second+10*t.elapsed, hooks.ActiveVariable+"="+m.id)
		if _, failed := errors.AsType[*exec.ExitError](err); failed {
			m.caughtBy = t.String()
			if strings.Contains(out, "panic: test timed out") {
				m.caughtBy += " (timeout)"
			}
			return ctx.Err()
		}
		if err != nil {
			return err
		}
		m.passed++
	}
	return nil
}

func (r runner) runTest(ctx context.Context, t *test, timeout time.Duration, setting string) (string, error) {
	cmd := r.command(ctx, t.pkg, "-test.run", "^"+t.name+"$", "-test.failfast", "-test.timeout", timeout.String())
	cmd.Env = append(cmd.Environ(), setting, "TMPDIR="+r.folder, "RAPID_NOFAILFILE=true", "RAPID_SHRINKTIME=1ms")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (r runner) command(ctx context.Context, pkg string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, r.binary(pkg), args...) // #nosec G204 -- built above
	cmd.Dir = pkg
	return cmd
}

func inParallel[T any](ctx context.Context, items []T, do func(context.Context, T) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(runtime.NumCPU())
	for _, item := range items {
		group.Go(func() error { return do(ctx, item) })
	}
	return group.Wait()
}

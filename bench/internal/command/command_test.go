package command

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/bench/internal/machine"
	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/bench/internal/systems"
	"github.com/spillway-mq/spillway/bench/internal/systems/spillway"
	"github.com/spillway-mq/spillway/tests/support/doctable"
)

// TestMain lets the test binary act as bench when a plan re-executes it for a single run.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && (os.Args[1] == "one" || os.Args[1] == "floor" || os.Args[1] == spillway.FloorCommand) {
		if err := Run(context.Background(), os.Args[1:], os.Stdout, os.Stderr); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// docs is the directory of the documents that bench updates.
const docs = "../../../docs/internals"

// TestPageIsCurrent checks that the tables in the documents match the medians stored next to them.
func TestPageIsCurrent(t *testing.T) {
	for _, s := range allSeries() {
		rows, err := result.LoadRows(filepath.Join(docs, s.medians))
		if err != nil || len(rows) == 0 {
			t.Fatalf("series %s: %d rows, %v", s.name, len(rows), err)
		}
		m, err := readMachine(filepath.Join(docs, s.machine))
		if err != nil {
			t.Fatal(err)
		}
		for _, part := range s.sections(m, rows) {
			doctable.Check(t, filepath.Join(docs, part.page), part.name, part.text, false)
		}
	}
}

func TestPageFromRuns(t *testing.T) {
	out, docs := t.TempDir(), filepath.Join(t.TempDir(), "docs", "internals")
	args := []string{"page", "--out", out, "--docs", docs}
	if err := Run(t.Context(), args, os.Stdout, os.Stderr); err == nil {
		t.Error("page succeeded without any runs, want an error")
	}
	for _, r := range []result.Run{
		{Workload: "batch", Peer: "spillway", Scale: 1, Status: result.OK, Sent: 10, In: 1000, Out: 900},
		{Workload: "batch", Peer: "nats-sync", Scale: 1, Status: result.OK, Sent: 10, In: 4000, Out: 3600},
		{Workload: "single", Peer: "spillway", Scale: 1, Status: result.OK, Sent: 10, Out: 100},
		{Workload: "single", Peer: "spillway-producer", Scale: 1, Status: result.OK, Sent: 10, Out: 300},
		{Workload: "single", Peer: "nats", Scale: 1, Status: result.OK, Sent: 10, Out: 200},
		{Workload: "batch", Peer: "goaws", Scale: 1, Status: "failed: 3 missing, 0 damaged, 0 early"},
	} {
		if err := result.Append(filepath.Join(out, runsFile), &r); err != nil {
			t.Fatal(err)
		}
	}
	if err := writeMachine(filepath.Join(out, machineFile), machine.Machine{CPU: "a CPU", Cores: 2}); err != nil {
		t.Fatal(err)
	}
	const empty = "<!-- other queues -->\n<!-- end of other queues -->\n<!-- results -->\n<!-- end of results -->\n<!-- speed -->\n<!-- end of speed -->\n"
	if err := os.MkdirAll(filepath.Join(docs, "bench"), 0o750); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"performance.md", resultsFile, readmeFile} {
		if err := os.WriteFile(filepath.Join(docs, name), []byte(empty), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := Run(t.Context(), args, os.Stdout, os.Stderr); err != nil {
		t.Fatal(err)
	}
	results := filepath.Join(docs, resultsFile)
	text, err := os.ReadFile(results)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"0.25×", "3 missing", "a CPU"} {
		if !strings.Contains(string(text), want) {
			t.Errorf("the results lack %q", want)
		}
	}
	summary, err := os.ReadFile(filepath.Join(docs, "performance.md"))
	if want := "| NATS JetStream, default | not run | 200/s |"; err != nil || !strings.Contains(string(summary), want) {
		t.Errorf("the summary lacks %q (%v):\n%s", want, err, summary)
	}
	readme, err := os.ReadFile(filepath.Join(docs, readmeFile))
	if want := "| NATS JetStream, sync always | **0.25×** | not run |"; err != nil || !strings.Contains(string(readme), want) {
		t.Errorf("the README lacks %q (%v):\n%s", want, err, readme)
	}
	if err := os.WriteFile(results, []byte(empty), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := Run(t.Context(), []string{"page", "--kept", "--out", t.TempDir(), "--docs", docs}, os.Stdout, os.Stderr); err != nil {
		t.Fatal(err)
	}
	if again, err := os.ReadFile(results); err != nil || !bytes.Equal(again, text) {
		t.Errorf("results rebuilt from the medians differ: %v", err)
	}
	// Every peer has a row in the table, even if its run failed.
	_, table, _ := strings.Cut(string(text), "## batch:")
	table, _, _ = strings.Cut(table, "\n## ")
	for _, p := range systems.All() {
		if !p.Extra && p.Workloads == nil && !strings.Contains(table, "| "+p.Title+" |") {
			t.Errorf("no line for %s in:\n%s", p.Title, table)
		}
	}
}

// Runs from a different commit are not mixed with existing runs.
func TestRunsOfDifferentCommitsAreNotMixed(t *testing.T) {
	out := t.TempDir()
	run := func(commit string) error {
		return Run(t.Context(), []string{"run", "--out", out, "--commit", commit, "--peers", "goaws", "--workloads", "batch", "--pairs", "1", "--tools", t.TempDir()}, os.Stdout, os.Stderr)
	}
	if err := run("one"); err != nil {
		t.Fatal(err)
	}
	runs, err := result.Load(filepath.Join(out, runsFile))
	if err != nil || len(runs) != 1 || !strings.HasPrefix(runs[0].Status, result.NotRun) {
		t.Fatalf("a peer that is not installed: %+v, %v", runs, err)
	}
	if err := run("two"); err == nil || !strings.Contains(err.Error(), "commit one") {
		t.Errorf("a second commit: %v", err)
	}
	m, err := readMachine(filepath.Join(out, machineFile))
	if err != nil || m.Cores < 1 || m.Memory < 1<<20 || m.Syncs <= 0 || strings.Contains(m.Kernel, "-") {
		t.Errorf("%+v, %v", m, err)
	}
}

func TestArguments(t *testing.T) {
	cases := map[string][]string{
		"run, page, fleet, fanout, suite or list": nil, "no command": {"walk"}, "--pairs": {"run", "--pairs", "0"}, "no \"x\"": {"run", "--peers", "x"},
		"no \"y\"": {"run", "--workloads", "y"}, "one --peer": {"one", "--peer", "spillway,nats"}, "follow": {"list", "more"},
		"no series": {"page", "--series", "z"}, "--subscribers": {"fanout", "--subscribers", "9"},
	}
	for want, args := range cases {
		var out, log bytes.Buffer
		if err := Run(t.Context(), args, &out, &log); err == nil || !strings.Contains(err.Error(), strings.TrimPrefix(want, "follow")) {
			t.Errorf("%v: %v, want %q", args, err, want)
		}
	}
	var out bytes.Buffer
	if err := Run(t.Context(), []string{"list"}, &out, &out); err != nil || !strings.Contains(out.String(), "backlog-10m") {
		t.Errorf("%v: %s", err, out.String())
	}
}

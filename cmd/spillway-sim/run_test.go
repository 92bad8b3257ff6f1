package main

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/sim"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// inProcess runs the program in the test's own process.
func inProcess(t *testing.T, args ...string) (code int, out, errs string) {
	t.Helper()
	var stdout, stderr bytes.Buffer
	code = run(args, &stdout, &stderr, func(o sim.Options) (res *sim.Result) {
		faketime.Test(t, func(*testing.T) { res = sim.Run(o) })
		return res
	})
	return code, stdout.String(), stderr.String()
}

func TestRun(t *testing.T) {
	for _, c := range []struct {
		name string
		args string
		code int
		want []string
	}{
		{"coarse", "--seed 1 --steps 200 --times coarse", 0, []string{"seed 1, coarse times: all guarantees held; ", "produce "}},
		{"published", "--seed 1 --steps 200 --times published", 0, []string{"seed 1, published times: all guarantees held"}},
		{"streams", "--seed 1 --steps 200 --streams", 0, []string{"all guarantees held", "rename against produce "}},
		{"history", "--seed 4 --steps 50 --history", 0, []string{"seed 4, ", "\nseed 4, "}},
		{"several", "--seed 7 --steps 50 --seeds 2", 0, []string{"seed 7, ", "seed 8, "}},
		{"seed from the clock", "--steps 20", 0, []string{"all guarantees held"}},
		{"unknown times", "--times slow", 2, []string{"--times must be"}},
		{"steps", "--steps -1", 2, []string{"--steps must be 0 or more"}},
		{"unknown mutation", "--mutation x", 2, []string{"unknown mutation \"x\""}},
		{"unknown kind", "--without x", 2, []string{"unknown kind \"x\"", "freeze"}},
		{"without", "--seed 1 --steps 50 --without freeze,kill", 0, []string{"all guarantees held"}},
		{"argument", "x", 2, []string{"unknown command"}},
		{"mutations", "--mutation list", 0, []string{"roll loses the page\n"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, out, errs := inProcess(t, strings.Fields(c.args)...)
			if code != c.code {
				t.Errorf("exit code = %d, want %d", code, c.code)
			}
			for _, want := range c.want {
				if !strings.Contains(out+errs, want) {
					t.Errorf("output does not contain %q:\n%.2000s%s", want, out, errs)
				}
			}
		})
	}
}

// TestViolationIsReportedWithItsSeed checks that a violation is reported with its seed, a shrunk run and the command
// that reproduces it.
func TestViolationIsReportedWithItsSeed(t *testing.T) {
	code, out, _ := inProcess(t, "--seed", "1", "--mutation", "roll loses the page", "--shrink", "100ms", "--times", "coarse")
	if code != 1 {
		t.Errorf("exit code = %d, want 1", code)
	}
	for _, want := range []string{
		"the last lines of a shrunk run", "seed 1, coarse times: step ", ": log: ", "shrunk: step ",
		`repeat: go run ./cmd/spillway-sim --seed 1 --steps 0 --times coarse --mutation "roll loses the page"`, "1 of 1 runs violated a guarantee",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("output does not contain %q:\n%.1000s ... %s", want, out, out[max(0, len(out)-1000):])
		}
	}
}

// TestProgram checks that the built binary can create a synctest bubble, and prints the same output for the same seed.
func TestProgram(t *testing.T) {
	file := filepath.Join(t.TempDir(), "spillway-sim")
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", file, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	var outputs [2]string
	for i := range outputs {
		cmd := exec.CommandContext(t.Context(), file, "--seed", "3", "--seeds", "2", "--steps", "300", "--history")
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if err != nil || stderr.Len() > 0 {
			t.Fatalf("%v\n%s%s", err, out, &stderr)
		}
		outputs[i] = string(out)
	}
	if outputs[0] != outputs[1] || !strings.Contains(outputs[0], "seed 4, ") {
		t.Errorf("two runs of the same seed differ:\n%.2000s\nand\n%.2000s", outputs[0], outputs[1])
	}
}

//go:build peers && postgres

package command

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/bench/internal/jobqueues"
)

// TestSmokeJobs runs every job queue briefly. The command itself type-checks the TypeScript drivers, and fails if a job is lost or a result is wrong.
func TestSmokeJobs(t *testing.T) {
	args := []string{
		"jobs", "--source", "../../..", "--spillway", buildSpillway(t), "--tools", "../../../.tools/peers", "--servers", "../../../.tools/servers",
		"--out", t.TempDir(), "--pairs", "1", "--scale", "0.1",
	}
	var out strings.Builder
	if err := Run(t.Context(), args, &out, t.Output()); err != nil {
		t.Fatal(err)
	}
	for _, s := range jobqueues.Systems() {
		figures := "{6}"
		if s.Floor {
			figures = ""
		}
		row := `\| ` + regexp.QuoteMeta(s.Title) + ` \| (yes|no)( \| [1-9][,\d]*)` + figures + ` \|`
		if !regexp.MustCompile(row).MatchString(out.String()) {
			t.Errorf("no row has the figures of %s:\n%s", s.Name, &out)
		}
	}
}

func TestJobDriversLint(t *testing.T) {
	const drivers, callers, python = "bench/internal/jobqueues/drivers", " bench/internal/jobfeatures/drivers", ".tools/clients/python/bin/"
	const tenants = " bench/internal/tenants/drivers"
	const ruffFlags = " --no-cache --config sdk/python/pyproject.toml " + drivers + callers + tenants
	mypy := python + "mypy --strict --cache-dir " + t.TempDir() + " "
	for _, command := range []string{
		".tools/clients/typescript/node_modules/.bin/oxlint --deny correctness --deny suspicious " + drivers + callers + tenants,
		python + "ruff check" + ruffFlags,
		python + "ruff format --diff" + ruffFlags,
		"MYPYPATH=sdk/python/src " + mypy + drivers + "/with_spillway.py " + drivers + "/with_floor.py" + callers,
		mypy + drivers + "/with_celery.py --python-executable .tools/peers/celery/bin/python",
		"MYPYPATH=sdk/python/src " + mypy + tenants + "/with_spillway.py",
		mypy + tenants + "/with_dbos.py --python-executable .tools/peers/dbos/bin/python",
	} {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", command) // #nosec G204 -- the commands above
		cmd.Dir = "../../.."
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", command, err, out)
		}
	}
}

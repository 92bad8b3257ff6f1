// Package notrun reports a check that could not run because the machine lacks something, such as a container engine or
// a network. Such a check has neither passed nor failed.
//
// The report is one line of output. tools/testsummary passes it on from a test's output, and .ci/run shows it in its
// table. `.ci/run --strict`, which a release uses, fails the step.
package notrun

import (
	"fmt"
	"io"
	"strings"
)

// Prefix begins the line of a report. .ci/run searches for it.
const Prefix = "NOT RUN: "

// Report writes that a check did not run, and why. A test passes t.Output(), and returns or continues with what it can check.
func Report(w io.Writer, check, reason string) {
	_, _ = fmt.Fprintf(w, "%s%s: %s\n", Prefix, check, strings.Join(strings.Fields(reason), " "))
}

//go:build postgres

package packaging

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

// Packages server and fleet verify that the metrics in the rules exist.
func TestAlertRules(t *testing.T) {
	promtool := servers.Bin(t, "promtool") + "/promtool"
	prints(t, "SUCCESS", exec.Command(promtool, "check", "rules", root+"/docs/alerts.yml"))
	prints(t, "SUCCESS", exec.Command(promtool, "test", "rules", root+"/docs/alerts_test.yml"))
}

// The runbook of each alert exists, and that of a problem exists for every code.
func TestAlertRunbooksExist(t *testing.T) {
	find := func(file, pattern string) (found []string) {
		text, err := os.ReadFile(root + "/" + file)
		check(t, err)
		for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1) {
			found = append(found, match[1])
		}
		if len(found) == 0 {
			t.Errorf("%s has no match for %#q", file, pattern)
		}
		return found
	}
	codes := find("pkg/httpapi/wire/problems.go", `\tProblem\w+ += "(\w+)"`)
	codes = append(codes, find("pkg/httpapi/wire/server_problems.go", `\tProblemBackup\w+ += "(\w+)"`)...)
	for _, runbook := range find("docs/alerts.yml", `runbook: .*(docs/[^"\n]+)`) {
		file, anchor, _ := strings.Cut(runbook, "#")
		anchors := []string{anchor}
		switch anchor {
		case "{{ $labels.code }}":
			anchors = codes
		case "":
			anchors = []string{".+"}
		}
		for _, anchor := range anchors {
			find(file, "(?im)^#+ `?("+strings.ReplaceAll(anchor, "-", " ")+")`?$")
		}
	}
}

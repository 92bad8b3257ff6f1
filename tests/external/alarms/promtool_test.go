//go:build postgres

package alarms

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// expectation is a query and its result at the end of the run, in the format of `promtool test rules`.
type expectation struct {
	Query   string   `json:"expr"`
	Time    string   `json:"eval_time"`
	Samples []sample `json:"exp_samples"`
}

type sample struct {
	Labels string  `json:"labels"`
	Value  float64 `json:"value"`
}

type series struct {
	Name   string `json:"series"`
	Values string `json:"values"`
}

func expectNone(query string) expectation { return expectation{Query: query, Time: duration.String()} }

func firing(matchers string) string { return `ALERTS{alertstate="firing",` + matchers + `}` }

// everFired selects the alerts that fired at any time.
func everFired(matchers string) string { return "count_over_time(" + firing(matchers) + "[1d])" }

// expectOneAlert expects one notification of the incident's severity at the end, and never two at a time.
func expectOneAlert(w workload) []expectation {
	topic := `topic=~"` + w.name + `([._].*)?"`
	// The inhibition that docs/guides/monitoring.md configures in Alertmanager.
	alerts := fmt.Sprintf("(%s or ignoring (alertname, severity) %s)", firing(topic+`,severity="critical"`), firing(topic))
	severity := map[string]string{wire.SeverityError: "critical", wire.SeverityWarning: "warning"}[w.severity]
	end := duration.String()
	return []expectation{
		{"count by (severity) (" + alerts + ")", end, []sample{{fmt.Sprintf("{severity=%q}", severity), 1}}},
		{fmt.Sprintf("max_over_time(count(%s)[1h:%v])", alerts, scrapeInterval), end, []sample{{"{}", 1}}},
		// An alert that resolves and fires again notifies twice.
		{fmt.Sprintf("changes((count(%s) or vector(0))[1h:%v])", alerts, scrapeInterval), end, []sample{{"{}", 1}}},
	}
}

// evaluateAlerts has promtool evaluate docs/alerts.yml after each scrape, and then check the expectations.
func evaluateAlerts(t *testing.T, observations []observation, expectations ...expectation) {
	t.Helper()
	rulesFile, err := filepath.Abs("../../../docs/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	rules, err := os.ReadFile(rulesFile)
	if err != nil {
		t.Fatal(err)
	}
	test, err := json.Marshal(map[string]any{ // JSON is YAML
		"rule_files": []string{rulesFile}, "evaluation_interval": scrapeInterval.String(),
		"tests": []any{map[string]any{
			"interval": scrapeInterval.String(), "input_series": scrapedSeries(observations, string(rules)), "promql_expr_test": expectations,
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	testFile := filepath.Join(t.TempDir(), "test.yml")
	if err := os.WriteFile(testFile, test, 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), servers.Bin(t, "promtool")+"/promtool", "test", "rules", testFile) // #nosec G204 -- our own tool and file
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

// scrapedSeries returns what Prometheus would have stored of the metrics that the rules mention.
func scrapedSeries(observations []observation, rules string) []series {
	const target = `job="spillway",instance="server"`
	values := make(map[string][]string)
	for i, o := range observations {
		for line := range strings.Lines(o.metrics + "up 1\n") {
			end := strings.LastIndexByte(line, ' ')
			name, labels, _ := strings.Cut(line[:end], "{")
			if strings.HasPrefix(line, "#") || !strings.Contains(rules, name) {
				continue
			}
			id := name + "{" + target + "," + strings.TrimSuffix(labels, "}") + "}"
			if values[id] == nil {
				// Prometheus marks a series that is missing from a scrape as stale, so that it does not linger for five minutes.
				values[id] = slices.Repeat([]string{"stale"}, len(observations))
			}
			values[id][i] = strings.TrimSpace(line[end:])
		}
	}
	var all []series
	for id, v := range values {
		all = append(all, series{id, strings.Join(v, " ")})
	}
	return all
}

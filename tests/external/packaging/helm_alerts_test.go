//go:build postgres

package packaging

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

const monitoredValues = "metrics: {serviceMonitor: {enabled: true}, prometheusRule: {enabled: true, alertLabels: {team: shop}}}"

// The chart's rules are those of docs/alerts.yml, with the job in every selector and further labels.
func TestHelmRulesAreTheDocumentedOnes(t *testing.T) {
	type rules struct {
		Groups []struct {
			Name  string
			Rules []map[string]any
		}
	}
	var got, want rules
	check(t, yaml.Unmarshal([]byte(read(t, root+"/docs/alerts.yml")), &want))
	check(t, yaml.Unmarshal(ruleFile(t, render(t, monitoredValues)), &got))
	const job = `job="default/shop-spillway"`
	selector := regexp.MustCompile(`(?:\bup\b|[\w:]*spillway_[\w:]+)(\{` + job + `)?`)
	unscope := strings.NewReplacer("{"+job+"}", "", job+", ", "")
	up := regexp.MustCompile(`\bup\b`)
	for _, group := range got.Groups {
		for _, rule := range group.Rules {
			expr := fmt.Sprint(rule["expr"])
			for _, match := range selector.FindAllStringSubmatch(expr, -1) {
				if match[1] == "" {
					t.Errorf("%s is not limited to the release in %s", match[0], expr)
				}
			}
			rule["expr"] = up.ReplaceAllString(unscope.Replace(expr), `up{job="spillway"}`)
			labels, _ := rule["labels"].(map[string]any)
			delete(labels, "namespace")
			delete(labels, "team")
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("the chart has other rules than docs/alerts.yml; run go generate ./tests/external/packaging\n%v\n%v", got, want)
	}
}

// Two releases with the same name in different namespaces share a Prometheus. Each incident raises one alert.
func TestHelmRulesOfTwoReleases(t *testing.T) {
	dir, jobs := t.TempDir(), map[string]string{}
	for _, namespace := range []string{"live", "staging"} {
		r := parseRelease(t, helmCommand(t, monitoredValues, "template", "shop", chartDir, "--set=image=spillway:test", "--values=-", "--namespace="+namespace))
		check(t, os.WriteFile(dir+"/"+namespace+".yml", ruleFile(t, r), 0o600))
		for _, relabeling := range r["ServiceMonitor"].Spec.Endpoints[0].Relabelings {
			if relabeling.Target == "job" {
				jobs[namespace] = relabeling.Replacement
			}
		}
	}
	check(t, os.WriteFile(dir+"/test.yml", fmt.Appendf(nil, `
rule_files: [live.yml, staging.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job=%[1]q, instance="a"}', values: 1x20}
      - {series: 'spillway_problem{job=%[1]q, instance="a", topic="orders", code="no_consumer", severity="error"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, namespace, team, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="SpillwayError", namespace="live", team="shop", job=%[1]q}', value: 1}
          - {labels: '{alertname="SpillwayWarning", namespace="live", team="shop", job=%[1]q}', value: 1}
          - {labels: '{alertname="SpillwayMissing", namespace="staging", team="shop", job=%[2]q}', value: 1}
`, jobs["live"], jobs["staging"]), 0o600))
	prints(t, "SUCCESS", exec.Command(servers.Bin(t, "promtool")+"/promtool", "test", "rules", dir+"/test.yml"))
}

func TestHelmDisablesAlerts(t *testing.T) {
	disabled := []string{"SpillwayPostgresNotSynchronous", "SpillwayOutboxBacklog"}
	file := string(ruleFile(t, render(t, "metrics: {job: mine, prometheusRule: {enabled: true, disabledAlerts: ["+strings.Join(disabled, ", ")+"]}}")))
	has := func(text string) bool { return strings.Contains(file, text) }
	if slices.ContainsFunc(disabled, has) || has("spillway-outboxes") || !has("SpillwayPostgresDown") || !has(`up{job="mine"}`) {
		t.Errorf("without %v, the rules are:\n%s", disabled, file)
	}
}

// ruleFile returns the file that the Prometheus operator makes of the release's PrometheusRule.
func ruleFile(t *testing.T, r release) []byte {
	file, err := yaml.Marshal(r["PrometheusRule"].field("spec"))
	check(t, err)
	return file
}

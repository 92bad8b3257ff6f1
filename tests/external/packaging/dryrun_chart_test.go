//go:build release && packaging && postgres && linux

package packaging

import (
	"testing"

	"go.yaml.in/yaml/v4"
)

// testChart unpacks the chart, renders it for one server, and runs the released program with the pod's arguments.
func (c *candidate) testChart(t *testing.T, file string) {
	dir := t.TempDir()
	prints(t, "", commandIn(t, dir, "tar", "-xzf", file))
	chart := dir + "/spillway"
	prints(t, "Apache License", commandIn(t, chart, "cat", "LICENSE"))
	var metadata struct {
		Version    string
		AppVersion string `yaml:"appVersion"`
	}
	check(t, yaml.Unmarshal([]byte(read(t, chart+"/Chart.yaml")), &metadata))
	if "v"+metadata.Version != c.tag || metadata.AppVersion != c.tag {
		t.Errorf("the chart of %s has %+v", c.tag, metadata)
	}
	for _, name := range []string{"values.yaml", "files/alerts.yml"} {
		c.checkCitations(t, name, read(t, chart+"/"+name))
	}

	r := renderChart(t, chart, "persistence: {enabled: true}")
	pod := r["StatefulSet"].Spec.Template.Spec
	spec := pod.Containers[0]
	if want := "ghcr.io/spillway-mq/spillway:" + c.tag; spec.Image != want {
		t.Errorf("the default image is %s, want %s", spec.Image, want)
	}
	n := &node{program: c.program, secrets: secrets{"spillway": {"token": token}}}
	serving(t, n.container(t, r, pod, spec).server(t), func(url, _ string) {
		checkProbes(t, spec, url)
		produceAndConsume(t, installedProgram(t, c.program), "SPILLWAY_ENDPOINT="+url, "SPILLWAY_TOKEN="+token)
	})
}

//go:build release && packaging && linux

package packaging

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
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

	var config struct{ Data map[string]string }
	renderTemplate(t, chart, "configmap.yaml", &config)
	var workload struct {
		Spec struct {
			Template struct {
				Spec struct {
					Containers []struct {
						Image string
						Args  []string
						Env   []struct{ Name, Value string }
					}
				}
			}
		}
	}
	renderTemplate(t, chart, "statefulset.yaml", &workload)
	server := workload.Spec.Template.Spec.Containers[0]
	if want := "ghcr.io/spillway-mq/spillway:" + c.tag; server.Image != want {
		t.Errorf("the default image is %s, want %s", server.Image, want)
	}

	// dir stands for the container's root.
	const secret = "the-token-of-the-dry-run"
	check(t, os.MkdirAll(dir+"/etc/spillway/token", 0o700))
	check(t, os.WriteFile(dir+"/etc/spillway/token/token", []byte(secret), 0o600))
	check(t, os.WriteFile(dir+"/etc/spillway/spillway.yaml", []byte(config.Data["spillway.yaml"]), 0o600))
	var env []string
	for _, variable := range server.Env {
		env = append(env, variable.Name+"="+variable.Value)
	}
	args := slices.Concat(server.Args, []string{"--listen=127.0.0.1:0"})
	for _, list := range [][]string{env, args} {
		for i := range list {
			list[i] = strings.Replace(list[i], "=/", "="+dir+"/", 1)
		}
	}
	run := installedProgram(t, c.program)
	serving(t, run(env, args...), func(url, _ string) {
		produceAndConsume(t, run, "SPILLWAY_ENDPOINT="+url, "SPILLWAY_TOKEN="+secret)
	})
}

func renderTemplate(t *testing.T, chart, name string, resource any) {
	cmd := exec.CommandContext(t.Context(), filepath.Join(".tools", "servers", "helm", "bin", "helm"),
		"template", "shop", chart, "--set=persistence.enabled=true", "--show-only=templates/"+name)
	cmd.Env, cmd.Stderr = []string{"HOME=" + t.TempDir()}, t.Output()
	out, err := cmd.Output()
	check(t, err)
	check(t, yaml.Unmarshal(out, resource))
}

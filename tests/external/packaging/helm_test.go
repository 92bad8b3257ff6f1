//go:build postgres

package packaging

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

// declaredTopic is the topic that the configuration in the chart's values declares.
const declaredTopic = "declared"

// manifest has the fields of the chart's resources that the tests use.
type manifest struct {
	Kind     string
	Metadata struct{ Name string }
	Data     map[string]string
	Spec     struct {
		Replicas        int
		Selector        map[string]any
		Ingress, Egress []struct {
			From, To []struct {
				Pods map[string]any `yaml:"podSelector"`
			}
		}
		Template struct {
			Metadata struct{ Labels map[string]any }
			Spec     pod
		}
	}
}

type pod struct {
	GracePeriod     int `yaml:"terminationGracePeriodSeconds"`
	SecurityContext struct {
		RunAsUser int `yaml:"runAsUser"`
	} `yaml:"securityContext"`
	Containers []struct {
		Args []string
		Env  []struct {
			Name, Value string
			ValueFrom   struct {
				Secret struct{ Name, Key string } `yaml:"secretKeyRef"`
				Field  struct {
					Path string `yaml:"fieldPath"`
				} `yaml:"fieldRef"`
			} `yaml:"valueFrom"`
		}
		Startup   probe   `yaml:"startupProbe"`
		Readiness probe   `yaml:"readinessProbe"`
		Liveness  probe   `yaml:"livenessProbe"`
		Mounts    []mount `yaml:"volumeMounts"`
	}
	Volumes []struct {
		Name      string
		ConfigMap struct{ Name string } `yaml:"configMap"`
		Secret    struct {
			Name  string `yaml:"secretName"`
			Items []struct{ Key, Path string }
		}
	}
}

type probe struct {
	Get struct{ Path string } `yaml:"httpGet"`
}

type mount struct {
	Name    string
	Path    string `yaml:"mountPath"`
	SubPath string `yaml:"subPath"`
}

// release is the chart's resources, by kind.
type release map[string]manifest

// render lints the chart and renders it with the given values.
func render(t *testing.T, values string) release {
	helm := func(args ...string) *exec.Cmd {
		args = append(args, root+"/packaging/helm", "--set=image=spillway:test", "--values=-")
		cmd := exec.Command(servers.Bin(t, "helm")+"/helm", args...)
		cmd.Env, cmd.Stdin = []string{"HOME=" + t.TempDir()}, strings.NewReader(values)
		return cmd
	}
	prints(t, "0 chart.s. failed", helm("lint", "--strict"))
	template := helm("template", "shop")
	template.Stderr = t.Output()
	out, err := template.Output()
	check(t, err)
	r := release{}
	for decoder := yaml.NewDecoder(bytes.NewReader(out)); ; {
		var m manifest
		err := decoder.Decode(&m)
		if errors.Is(err, io.EOF) {
			return r
		}
		check(t, err)
		r[m.Kind] = m
	}
}

// container does what Kubernetes would do with the pod: it resolves the references to secrets and mounts the volumes.
func (r release) container(t *testing.T, program string, secrets map[string]map[string]string) *container {
	pod := r["Deployment"].Spec.Template.Spec
	spec := pod.Containers[0]
	c := &container{program: program, dir: t.TempDir(), args: spec.Args}
	for _, v := range spec.Env {
		if v.Value != "" {
			c.env = append(c.env, v.Name+"="+v.Value)
			continue
		}
		if v.ValueFrom.Field.Path == "status.podIP" {
			c.env = append(c.env, v.Name+"=127.0.0.1")
			continue
		}
		value, ok := secrets[v.ValueFrom.Secret.Name][v.ValueFrom.Secret.Key]
		if !ok {
			t.Fatalf("%s refers to an unknown secret: %+v", v.Name, v.ValueFrom.Secret)
		}
		c.env = append(c.env, v.Name+"="+value)
	}
	volumes := map[string]map[string]string{}
	for _, v := range pod.Volumes {
		volumes[v.Name] = secrets[v.Secret.Name]
		if len(v.Secret.Items) > 0 {
			volumes[v.Name] = map[string]string{}
			for _, item := range v.Secret.Items {
				volumes[v.Name][item.Path] = secrets[v.Secret.Name][item.Key]
			}
		}
		if v.ConfigMap.Name == r["ConfigMap"].Metadata.Name {
			volumes[v.Name] = r["ConfigMap"].Data
		}
	}
	for _, m := range spec.Mounts {
		for name, content := range volumes[m.Name] {
			switch m.SubPath {
			case "":
				c.mount(t, path.Join(m.Path, name), content)
			case name:
				c.mount(t, m.Path, content)
			}
		}
	}
	return c
}

func testHelm(t *testing.T, program string) {
	t.Parallel()
	r := render(t, "")
	if _, ok := r["NetworkPolicy"]; ok {
		t.Error("the default values isolate the pods")
	}
	policy := render(t, "networkPolicy: {allowPeers: true}")["NetworkPolicy"].Spec
	deployment := r["Deployment"].Spec
	pod := deployment.Template.Spec
	spec := pod.Containers[0]
	for kind, selector := range map[string]any{
		"Deployment":          deployment.Selector["matchLabels"],
		"PodDisruptionBudget": r["PodDisruptionBudget"].Spec.Selector["matchLabels"],
		"ingress rule":        policy.Ingress[0].From[0].Pods["matchLabels"],
		"egress rule":         policy.Egress[0].To[0].Pods["matchLabels"],
		"Service":             r["Service"].Spec.Selector,
	} {
		if labels, _ := selector.(map[string]any); len(labels) == 0 || !maps.Equal(labels, deployment.Template.Metadata.Labels) {
			t.Errorf("the %s selects %v, but the pods have the labels %v", kind, selector, deployment.Template.Metadata.Labels)
		}
	}
	if deployment.Replicas < 2 {
		t.Errorf("%d replicas", deployment.Replicas)
	}
	if user := fmt.Sprintf("\nUSER %d:", pod.SecurityContext.RunAsUser); !strings.Contains(read(t, root+"/Dockerfile"), user) {
		t.Errorf("the pod runs as %d, which is not the image's user", pod.SecurityContext.RunAsUser)
	}
	if !slices.Contains(spec.Args, "--drain-delay=10s") || time.Duration(pod.GracePeriod)*time.Second <= 10*time.Second+drainTimeout {
		t.Errorf("a grace period of %d s does not cover the drain of %v", pod.GracePeriod, spec.Args)
	}
	if spec.Readiness.Get.Path != "/readyz" || spec.Liveness.Get.Path == "/readyz" {
		t.Errorf("only readiness should depend on the database: readiness %+v, liveness %+v", spec.Readiness, spec.Liveness)
	}

	c := r.container(t, program, map[string]map[string]string{"spillway": {"postgres-url": servers.Database(t), "token": token}})
	if !slices.Contains(c.env, "SPILLWAY_ADVERTISE_URL=127.0.0.1") {
		t.Error("the server does not advertise the pod's address")
	}
	// Kubernetes updates only the files of a volume that is mounted as a whole.
	if !slices.Contains(c.env, "SPILLWAY_TOKEN_FILE=/etc/spillway/token/token") || slices.Contains(c.env, "SPILLWAY_TOKEN="+token) ||
		!slices.Contains(spec.Mounts, mount{Name: "token", Path: "/etc/spillway/token"}) {
		t.Errorf("the token would not follow its Secret; the mounts are %+v", spec.Mounts)
	}
	serving(t, c.server(t), func(url, _ string) {
		for _, p := range []probe{spec.Startup, spec.Readiness, spec.Liveness} {
			resp, err := http.Get(url + p.Get.Path)
			check(t, err)
			check(t, resp.Body.Close())
			if resp.StatusCode != http.StatusOK {
				t.Errorf("probe %q: %s", p.Get.Path, resp.Status)
			}
		}
	})
	shareMessages(t, c, c, "orders")
}

func testHelmWithBucket(t *testing.T, program string) {
	t.Parallel()
	bucket, database := servers.MinIO(t), servers.Database(t)
	r := render(t, fmt.Sprintf(`
postgres: {secret: database, key: uri, schema: Team A, allowFsyncOff: true}
bucket: {name: %q, region: %q, endpoint: %q, publicEndpoint: %[3]q, pathStyle: true, secret: store}
filesSecret: files
config:
  tokens:
    reader: {token-file: secrets/reader.token, rights: [consume]}
  topics:
    %s: {retention-age: 1d}
`, bucket.Name, bucket.Region, bucket.Endpoint, declaredTopic))
	c := r.container(t, program, map[string]map[string]string{
		"database": {"uri": database},
		"spillway": {"token": token},
		"store":    {"AWS_ACCESS_KEY_ID": bucket.AccessKey, "AWS_SECRET_ACCESS_KEY": bucket.SecretKey},
		"files":    {"reader.token": "another-token"},
	})
	if !slices.Contains(c.args, "--postgres-allow-fsync-off=true") {
		t.Errorf("allowFsyncOff is missing from the arguments %q", c.args)
	}
	c.env = append(c.env, "AWS_ENDPOINT_URL="+bucket.Endpoint)
	shareMessages(t, c, c, declaredTopic)

	// The database has recorded that its bodies are in the bucket.
	out, err := exec.Command(program, "fsck", "--postgres", database, "--postgres-schema", "Team A").CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte(bucket.Name)) {
		t.Errorf("fsck without the bucket: %v\n%s", err, out)
	}
}

//go:build postgres

package packaging

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

const (
	chartDir     = root + "/packaging/helm"
	metricsToken = "the-token-of-prometheus"
)

// manifest has the fields of the chart's resources that the tests use.
type manifest struct {
	APIVersion string `yaml:"apiVersion"`
	Kind       string
	Metadata   metadata
	Data       map[string]string
	Spec       struct {
		Replicas        int
		Selector        map[string]any
		Ports           []struct{ Name string }
		Ingress, Egress []struct {
			From, To []struct {
				Pods map[string]any `yaml:"podSelector"`
			}
		}
		Template struct {
			Metadata metadata
			Spec     pod
		}
		Endpoints []scrapeEndpoint
	}
	// fields is the whole resource.
	fields map[string]any
}

type metadata struct {
	Name                string
	Labels, Annotations map[string]any
}

type pod struct {
	GracePeriod     int `yaml:"terminationGracePeriodSeconds"`
	SecurityContext struct {
		RunAsUser int `yaml:"runAsUser"`
	} `yaml:"securityContext"`
	InitContainers []containerSpec `yaml:"initContainers"`
	Containers     []containerSpec
	Volumes        []struct {
		Name      string
		ConfigMap struct{ Name string } `yaml:"configMap"`
		Secret    struct {
			Name  string `yaml:"secretName"`
			Items []struct{ Key, Path string }
		}
		Claim struct {
			Name string `yaml:"claimName"`
		} `yaml:"persistentVolumeClaim"`
	}
}

type containerSpec struct {
	Image string
	Args  []string
	Env   []struct {
		Name, Value string
		ValueFrom   struct {
			Secret secretKey `yaml:"secretKeyRef"`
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

type secretKey struct{ Name, Key string }

type probe struct {
	Get struct{ Path, Scheme string } `yaml:"httpGet"`
}

type mount struct {
	Name    string
	Path    string `yaml:"mountPath"`
	SubPath string `yaml:"subPath"`
}

type scrapeEndpoint struct {
	Port, Path, Scheme string
	Authorization      struct{ Credentials secretKey }
	TLS                struct {
		ServerName string `yaml:"serverName"`
		CA         struct{ Secret secretKey }
	} `yaml:"tlsConfig"`
	Relabelings []struct {
		Target      string `yaml:"targetLabel"`
		Replacement string
	}
}

// release is the chart's resources, by kind.
type release map[string]manifest

// helmCommand returns a command that reads values from standard input if its arguments include --values=-.
func helmCommand(t *testing.T, values string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), servers.Bin(t, "helm")+"/helm", args...)
	cmd.Env, cmd.Stdin = []string{"HOME=" + t.TempDir()}, strings.NewReader(values)
	return cmd
}

// render renders the chart of the checkout.
func render(t *testing.T, values string) release {
	return renderChart(t, chartDir, values, "--set=image=spillway:test")
}

// renderChart lints a chart and renders it with the given values, as the release shop.
func renderChart(t *testing.T, chart, values string, flags ...string) release {
	args := append([]string{chart, "--values=-"}, flags...)
	prints(t, "0 chart.s. failed", helmCommand(t, values, append([]string{"lint", "--strict"}, args...)...))
	return parseRelease(t, helmCommand(t, values, append([]string{"template", "shop"}, args...)...))
}

// parseRelease runs a command that prints manifests.
func parseRelease(t *testing.T, cmd *exec.Cmd) release {
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	check(t, err)
	r := release{}
	for decoder := yaml.NewDecoder(bytes.NewReader(out)); ; {
		var document yaml.Node
		err := decoder.Decode(&document)
		if errors.Is(err, io.EOF) {
			return r
		}
		var m manifest
		check(t, errors.Join(err, document.Decode(&m), document.Decode(&m.fields)))
		r[m.Kind] = m
	}
}

// field returns the value at a path of keys.
func (m manifest) field(keys ...string) any {
	var value any = m.fields
	for _, key := range keys {
		fields, _ := value.(map[string]any)
		value = fields[key]
	}
	return value
}

// secrets has the keys of each Secret.
type secrets map[string]map[string]string

// node stands in for the machine that runs the pods.
type node struct {
	program string
	secrets secrets
	// store is the URL of the bucket's store, if there is one.
	store string
	// claims has the folder of each claim that a pod has used.
	claims map[string]string
}

func (n *node) secret(t *testing.T, ref secretKey) string {
	value, ok := n.secrets[ref.Name][ref.Key]
	if !ok {
		t.Fatalf("unknown secret: %+v", ref)
	}
	return value
}

// container does what Kubernetes would do for a container of the pod: it resolves the references to secrets and mounts
// the volumes.
func (n *node) container(t *testing.T, r release, pod pod, spec containerSpec) *container {
	c := &container{program: n.program, dir: t.TempDir(), args: spec.Args}
	if n.store != "" {
		c.env = append(c.env, "AWS_ENDPOINT_URL="+n.store)
	}
	for _, v := range spec.Env {
		switch {
		case v.Value != "":
			c.env = append(c.env, v.Name+"="+v.Value)
		case v.ValueFrom.Field.Path == "status.podIP":
			c.env = append(c.env, v.Name+"=127.0.0.1")
		default:
			c.env = append(c.env, v.Name+"="+n.secret(t, v.ValueFrom.Secret))
		}
	}
	files, folders := map[string]map[string]string{}, map[string]string{}
	for _, v := range pod.Volumes {
		switch {
		case v.Claim.Name != "":
			folders[v.Name] = n.claim(t, v.Claim.Name)
		case v.ConfigMap.Name == r["ConfigMap"].Metadata.Name:
			files[v.Name] = r["ConfigMap"].Data
		case len(v.Secret.Items) > 0:
			files[v.Name] = map[string]string{}
			for _, item := range v.Secret.Items {
				files[v.Name][item.Path] = n.secret(t, secretKey{v.Secret.Name, item.Key})
			}
		default:
			files[v.Name] = n.secrets[v.Secret.Name]
		}
	}
	for _, m := range spec.Mounts {
		if folder, ok := folders[m.Name]; ok {
			check(t, os.MkdirAll(path.Dir(c.dir+m.Path), 0o700))
			check(t, os.Symlink(folder, c.dir+m.Path))
		}
		for name, content := range files[m.Name] {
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

// claim returns the folder of a claim. A new one looks like a new ext4 volume.
func (n *node) claim(t *testing.T, name string) string {
	if n.claims == nil {
		n.claims = map[string]string{}
	}
	if n.claims[name] == "" {
		n.claims[name] = t.TempDir()
		check(t, os.Mkdir(n.claims[name]+"/lost+found", 0o700))
	}
	return n.claims[name]
}

// fetch sends a GET request to the address of the server's URL, but with the given scheme.
func fetch(t *testing.T, config *tls.Config, scheme, url, path, bearer string) (status int, body string) {
	_, address, _ := strings.Cut(url, "://")
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, strings.ToLower(scheme)+"://"+address+path, http.NoBody)
	check(t, err)
	if bearer != "" {
		req.Header.Set("Authorization", "Bearer "+bearer)
	}
	resp, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}).Do(req)
	check(t, err)
	text, err := io.ReadAll(resp.Body)
	check(t, errors.Join(err, resp.Body.Close()))
	return resp.StatusCode, string(text)
}

// checkProbes does what the kubelet does.
func checkProbes(t *testing.T, spec containerSpec, url string) {
	for _, p := range []probe{spec.Startup, spec.Readiness, spec.Liveness} {
		unverified := &tls.Config{InsecureSkipVerify: true} // the kubelet verifies no certificate
		if status, body := fetch(t, unverified, p.Get.Scheme, url, p.Get.Path, ""); status != http.StatusOK {
			t.Errorf("probe %+v: %d %s", p.Get, status, body)
		}
	}
}

// checkScrape does what Prometheus does for the ServiceMonitor, and checks that its token allows nothing else.
func (n *node) checkScrape(t *testing.T, r release, url string) {
	monitor, service := r["ServiceMonitor"], r["Service"]
	e := monitor.Spec.Endpoints[0]
	selector, _ := monitor.Spec.Selector["matchLabels"].(map[string]any)
	if len(selector) == 0 || !hasAll(service.Metadata.Labels, selector) || e.Port != service.Spec.Ports[0].Name {
		t.Errorf("the ServiceMonitor selects the port %q of %v, but the Service is %v", e.Port, selector, service.fields)
	}
	config := &tls.Config{ServerName: e.TLS.ServerName, RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}
	if e.TLS.CA.Secret.Name != "" {
		config.RootCAs.AppendCertsFromPEM([]byte(n.secret(t, e.TLS.CA.Secret)))
	}
	bearer := n.secret(t, e.Authorization.Credentials)
	if status, body := fetch(t, config, e.Scheme, url, e.Path, bearer); !strings.Contains(body, "\nspillway_ready 1\n") {
		t.Errorf("scrape: %d %s", status, body)
	}
	if status, body := fetch(t, config, e.Scheme, url, "/v1/topics", bearer); status != http.StatusForbidden {
		t.Errorf("listing topics with the token of Prometheus: %d %s", status, body)
	}
}

func hasAll(labels, wanted map[string]any) bool {
	for name, value := range wanted {
		if labels[name] != value {
			return false
		}
	}
	return true
}

// fails checks that a command fails with the given text in its output.
func fails(t *testing.T, text string, cmd *exec.Cmd) {
	t.Helper()
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), text) {
		t.Errorf("%s: %v; want a failure with %q in:\n%s", cmd, err, text, out)
	}
}

//go:build postgres

package packaging

import (
	"net/http"
	"os/exec"
	"reflect"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

// The charts of the compatibility baselines. The first supports only PostgreSQL.
const (
	firstChart  = "testdata/chart-a39f6180"
	secondChart = "testdata/chart-3e6aa3fd"
	latestChart = "testdata/chart-c9841c8d"
)

// baselineValues sets every value of firstChart, some with the loose types that it accepted.
const baselineValues = `
imagePullSecrets: [{name: registry}]
replicas: "2"
postgres: {secret: database, key: uri, schema: 2027, allowFsyncOff: true}
token: {secret: tokens, key: admin}
bucket: {name: bodies, region: eu-west-1, endpoint: "http://store", pathStyle: false, publicEndpoint: "http://public", secret: store}
config: {log-level: warn, tls-cert: secrets/cert.pem, tls-key: secrets/key.pem}
filesSecret: files
drainDelaySeconds: 0
service: {type: NodePort, port: 443}
networkPolicy: {allowPeers: true}
resources: {limits: {memory: 2Gi}}
serviceAccountName: queue
podAnnotations: {owner: shop}
nodeSelector: {disk: ssd}
tolerations: [{key: dedicated, operator: Exists}]
env: [{name: TZ, value: UTC}]
`

// platformValues sets the values that apply to both kinds of storage and are not in baselineValues.
const platformValues = `
imagePullPolicy: Always
commonLabels: {team: shop}
commonAnnotations: {owner: shop}
podLabels: {tier: queue}
priorityClassName: system-cluster-critical
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]}
topologySpreadConstraints: [{topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}]
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
securityContext: {runAsGroup: 1000}
envFrom: [{secretRef: {name: more}}]
extraVolumes: [{name: tls, secret: {secretName: certificate}}]
extraVolumeMounts: [{name: tls, mountPath: /etc/spillway/tls}]
config: {tls-cert: tls/tls.crt, tls-key: tls/tls.key}
service: {labels: {expose: "true"}, annotations: {internal: "true"}}
metrics:
  serviceMonitor:
    enabled: true
    labels: {release: monitoring}
    tlsConfig: {ca: {secret: {name: certificate, key: ca.crt}}}
    relabelings: [{targetLabel: cluster, replacement: east}]
    metricRelabelings: [{action: labeldrop, regex: container}]
  prometheusRule: {enabled: true, labels: {release: monitoring}}
`

const backupValues = `
persistence: {enabled: true, size: 20Gi, storageClass: fast, accessMode: ReadWriteOncePod, annotations: {snapshot: daily}}
backup: {url: "s3://backups/shop", history: 48h, region: eu-west-1, endpoint: "http://store", pathStyle: true, secret: store}
`

// cluster is an API server whose namespace shop warns about pods that are not "restricted".
type cluster struct{ *servers.APIServer }

func TestHelmOnAPIServer(t *testing.T) {
	c := cluster{servers.Kubernetes(t)}
	_, err := c.Request(t.Context(), http.MethodPost, "/api/v1/namespaces",
		[]byte("{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {pod-security.kubernetes.io/warn: restricted}}}"))
	check(t, err)
	t.Run("strict validation", c.testValidation)
	t.Run("upgrade from the baseline", c.testUpgrade)
	t.Run("life of a volume", c.testVolume)
}

func (c cluster) helm(t *testing.T, values string, args ...string) *exec.Cmd {
	return helmCommand(t, values, append(args, "--namespace=shop", "--kubeconfig="+c.Kubeconfig)...)
}

func (c cluster) install(t *testing.T, name, chart, values string, flags ...string) *exec.Cmd {
	return c.helm(t, values, append([]string{"upgrade", "--install", name, chart, "--set=image=spillway:test", "--values=-"}, flags...)...)
}

func (c cluster) testValidation(t *testing.T) {
	dryRun := func(apiVersion, kind string, resource any) {
		group := "/apis/" + apiVersion
		if apiVersion == "v1" {
			group = "/api/v1"
		}
		plural := strings.Replace(strings.ToLower(kind)+"s", "policys", "policies", 1)
		body, err := yaml.Marshal(resource)
		check(t, err)
		if _, err := c.Request(t.Context(), http.MethodPost, group+"/namespaces/shop/"+plural+"?dryRun=All&fieldValidation=Strict", body); err != nil {
			t.Error(err)
		}
	}
	longestName := strings.Repeat("n", 53)
	for _, values := range []string{
		"", baselineValues, platformValues, "persistence: {enabled: true}", platformValues + backupValues,
		platformValues + backupValues + "replicas: 0\nrestoreJob: {enabled: true, args: [--time=1h]}",
	} {
		for kind, m := range parseRelease(t, c.helm(t, values, "template", longestName, chartDir, "--set=image=spillway:test", "--values=-")) {
			dryRun(m.APIVersion, kind, m.fields)
			template, ok := m.field("spec", "template").(map[string]any)
			if !ok {
				continue
			}
			// A pod is validated more thoroughly than its template.
			labels := m.Spec.Template.Metadata.Labels
			pod := map[string]any{"generateName": m.Metadata.Name + "-", "labels": labels}
			if kind == "StatefulSet" {
				pod["name"] = m.Metadata.Name + "-0"
				labels["controller-revision-hash"] = m.Metadata.Name + "-0123456789"
			}
			dryRun("v1", "Pod", map[string]any{"apiVersion": "v1", "kind": "Pod", "metadata": pod, "spec": template["spec"]})
		}
	}
}

func (c cluster) testUpgrade(t *testing.T) {
	for name, tc := range map[string]struct{ chart, values string }{
		"defaults":        {firstChart, ""},
		"everything":      {firstChart, baselineValues},
		"second-defaults": {secondChart, ""},
		"second-postgres": {secondChart, platformValues},
		"second-volume":   {secondChart, platformValues + backupValues},
		"latest-defaults": {latestChart, ""},
		"latest-postgres": {latestChart, platformValues},
		"latest-volume":   {latestChart, platformValues + backupValues},
	} {
		prints(t, "deployed", c.install(t, name, tc.chart, tc.values))
		before := parseRelease(t, c.helm(t, "", "get", "manifest", name))
		if claim, ok := before["PersistentVolumeClaim"]; ok { // the upgrade must protect an existing claim from Argo CD
			annotations, _ := claim.field("metadata", "annotations").(map[string]any)
			annotations["argocd.argoproj.io/sync-options"] = "Prune=false,Delete=false"
		}
		// The first upgrade sees only the values and defaults of the old chart.
		for _, upgrade := range []*exec.Cmd{c.install(t, name, chartDir, "", "--reuse-values"), c.install(t, name, chartDir, tc.values)} {
			prints(t, "deployed", upgrade)
			after := parseRelease(t, c.helm(t, "", "get", "manifest", name))
			if got, want := essentials(after), essentials(before); !reflect.DeepEqual(got, want) {
				t.Errorf("%s: the upgrade changed\n%v to\n%v", name, want, got)
			}
		}
	}
	fails(t, "keeps its data in PostgreSQL", c.install(t, "defaults", chartDir, "persistence: {enabled: true}"))
}

// essentials returns the parts of a release that an upgrade with the same values must keep.
func essentials(r release) map[string]any {
	parts := map[string]any{}
	for kind, m := range r {
		parts[kind] = m.fields
	}
	parts["PrometheusRule"] = r["PrometheusRule"].Metadata // the alert rules may change
	workload := "Deployment"
	if _, ok := r["StatefulSet"]; ok {
		workload = "StatefulSet"
	}
	d := r[workload]
	pod := d.Spec.Template.Spec
	parts[workload] = []any{d.Metadata, d.Spec.Replicas, d.Spec.Selector, d.Spec.Template.Metadata, pod.Containers[0].Args, pod.GracePeriod}
	for _, name := range []string{"securityContext", "serviceAccountName", "topologySpreadConstraints"} {
		parts[name] = d.field("spec", "template", "spec", name)
	}
	return parts
}

func (c cluster) testVolume(t *testing.T) {
	claimExists := func(name string) {
		t.Helper()
		claim, err := c.Request(t.Context(), http.MethodGet, "/api/v1/namespaces/shop/persistentvolumeclaims/"+name, nil)
		if err != nil || strings.Contains(string(claim), "deletionTimestamp") { // without controllers, a deletion never completes
			t.Errorf("the claim %s was deleted: %v\n%s", name, err, claim)
		}
	}
	values := platformValues + backupValues
	prints(t, "deployed", c.install(t, "one", chartDir, values))
	fails(t, "keeps its data on a volume", c.install(t, "one", chartDir, ""))
	for _, time := range []string{"1h", "2h"} {
		prints(t, "No server is running", c.install(t, "one", chartDir, values,
			"--set=persistence.claimName=restored,replicas=0,restoreJob.enabled=true,restoreJob.args={--time="+time+"}"))
	}
	prints(t, "deployed", c.install(t, "one", chartDir, values, "--set=persistence.claimName=restored,commonLabels.team=other"))
	prints(t, "uninstalled", c.helm(t, "", "uninstall", "one"))
	claimExists("one-spillway")
	claimExists("restored")
	prints(t, "on the claim restored", c.install(t, "one", chartDir, values, "--set=persistence.claimName=restored"))
}

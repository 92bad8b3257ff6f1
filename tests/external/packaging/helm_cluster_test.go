//go:build postgres

package packaging

import (
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

// postgresValues sets the values of servers on PostgreSQL, some with the loose types that the chart accepts.
const postgresValues = `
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

// platformValues sets the values that apply to both kinds of storage and are not in postgresValues.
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
	t.Run("upgrade with a stop", c.testUpgrade)
	t.Run("life of a volume", c.testVolume)
}

func (c cluster) helm(t *testing.T, values string, args ...string) *exec.Cmd {
	return helmCommand(t, values, append(args, "--namespace=shop", "--kubeconfig="+c.Kubeconfig)...)
}

func (c cluster) install(t *testing.T, name, values string, flags ...string) *exec.Cmd {
	return c.helm(t, values, append([]string{"upgrade", "--install", name, chartDir, "--set=image=spillway:test", "--values=-"}, flags...)...)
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
		"", postgresValues, platformValues, "persistence: {enabled: true}", platformValues + backupValues,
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

// testUpgrade stops all servers on PostgreSQL for an upgrade, as one that cannot roll requires.
func (c cluster) testUpgrade(t *testing.T) {
	for name, tc := range map[string]struct {
		values   string
		replicas int
	}{"defaults": {"", 3}, "everything": {postgresValues, 2}} {
		upgrade := func(replicas int, flags ...string) {
			t.Helper()
			prints(t, "deployed", c.install(t, name, tc.values, flags...))
			body, err := c.Request(t.Context(), http.MethodGet, "/apis/apps/v1/namespaces/shop/deployments/"+name+"-spillway", nil)
			check(t, err)
			var m manifest
			check(t, yaml.Unmarshal(body, &m))
			if got := m.Spec.Replicas; got != replicas {
				t.Errorf("%s with %q: %d replicas, want %d", name, flags, got, replicas)
			}
		}
		upgrade(tc.replicas)
		upgrade(0, "--set=image=spillway:next,replicas=0")
		upgrade(tc.replicas, "--set=image=spillway:next")
	}
	fails(t, "keeps its data in PostgreSQL", c.install(t, "defaults", "persistence: {enabled: true}"))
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
	prints(t, "deployed", c.install(t, "one", values))
	fails(t, "keeps its data on a volume", c.install(t, "one", ""))
	for _, time := range []string{"1h", "2h"} {
		prints(t, "No server is running", c.install(t, "one", values,
			"--set=persistence.claimName=restored,replicas=0,restoreJob.enabled=true,restoreJob.args={--time="+time+"}"))
	}
	prints(t, "deployed", c.install(t, "one", values, "--set=persistence.claimName=restored,commonLabels.team=other"))
	prints(t, "uninstalled", c.helm(t, "", "uninstall", "one"))
	claimExists("one-spillway")
	claimExists("restored")
	prints(t, "on the claim restored", c.install(t, "one", values, "--set=persistence.claimName=restored"))
}

//go:build postgres

package packaging

import (
	"bytes"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/certs"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// declaredTopic is the topic that the configuration in the chart's values declares.
const declaredTopic = "declared"

func testHelm(t *testing.T, program string) {
	t.Parallel()
	r := render(t, "metrics: {serviceMonitor: {enabled: true}}")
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

	n := &node{program: program, secrets: secrets{"spillway": {"postgres-url": servers.Database(t), "token": token, "metrics-token": metricsToken}}}
	c := n.container(t, r, pod, spec)
	if !slices.Contains(c.env, "SPILLWAY_ADVERTISE_URL=127.0.0.1") {
		t.Error("the server does not advertise the pod's address")
	}
	// Kubernetes updates only the files of a volume that is mounted as a whole.
	if !slices.Contains(c.env, "SPILLWAY_TOKEN_FILE=/etc/spillway/token/token") || slices.Contains(c.env, "SPILLWAY_TOKEN="+token) ||
		!slices.Contains(spec.Mounts, mount{Name: "token", Path: "/etc/spillway/token"}) {
		t.Errorf("the token would not follow its Secret; the mounts are %+v", spec.Mounts)
	}
	serving(t, c.server(t), func(url, _ string) {
		checkProbes(t, spec, url)
		n.checkScrape(t, r, url)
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
	n := &node{program: program, store: bucket.Endpoint, secrets: secrets{
		"database": {"uri": database},
		"spillway": {"token": token},
		"store":    {"AWS_ACCESS_KEY_ID": bucket.AccessKey, "AWS_SECRET_ACCESS_KEY": bucket.SecretKey},
		"files":    {"reader.token": "another-token"},
	}}
	pod := r["Deployment"].Spec.Template.Spec
	c := n.container(t, r, pod, pod.Containers[0])
	if !slices.Contains(c.args, "--postgres-allow-fsync-off=true") {
		t.Errorf("allowFsyncOff is missing from the arguments %q", c.args)
	}
	shareMessages(t, c, c, declaredTopic)

	// The database has recorded that its bodies are in the bucket.
	out, err := exec.Command(program, "fsck", "--postgres", database, "--postgres-schema", "Team A").CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte(bucket.Name)) {
		t.Errorf("fsck without the bucket: %v\n%s", err, out)
	}
}

func TestHelmWithVolume(t *testing.T) {
	program := process.Build(t)
	t.Run("backup and restore", func(t *testing.T) { testHelmBackup(t, program) })
	t.Run("TLS", func(t *testing.T) { testHelmWithTLS(t, program) })
}

// testHelmBackup follows docs/guides/kubernetes.md.
func testHelmBackup(t *testing.T, program string) {
	t.Parallel()
	bucket := servers.MinIO(t)
	n := &node{program: program, store: bucket.Endpoint, secrets: secrets{
		"spillway": {"token": token},
		"store":    {"AWS_ACCESS_KEY_ID": bucket.AccessKey, "AWS_SECRET_ACCESS_KEY": bucket.SecretKey},
	}}
	onClaim := func(claim, more string) release {
		return render(t, fmt.Sprintf(`
persistence: {enabled: true, claimName: %s}
backup: {url: "s3://%s/shop", history: 48h, region: %q, endpoint: %q, pathStyle: true, secret: store}
config: {topics: {%s: {retention-age: 1d}}}
%s`, claim, bucket.Name, bucket.Region, bucket.Endpoint, declaredTopic, more))
	}
	// run starts the pod, checks what it restores and stores, sends a message and stops it at once.
	run := func(r release, wantRestore, wantStored, send string) {
		t.Helper()
		pod := r["StatefulSet"].Spec.Template.Spec
		prints(t, wantRestore, n.container(t, r, pod, pod.InitContainers[0]).command(t))
		c := n.container(t, r, pod, pod.Containers[0])
		serving(t, c.server(t), func(url, _ string) {
			checkProbes(t, pod.Containers[0], url)
			stored, err := c.client(t, url, "read", declaredTopic).Output()
			if got := strings.Join(strings.Fields(string(stored)), " "); err != nil || got != wantStored {
				t.Errorf("the topic has %q (%v), want %q", got, err, wantStored)
			}
			prints(t, "", c.client(t, url, "produce", declaredTopic, "--body", send))
		})
	}
	first := onClaim("first", "")
	set := first["StatefulSet"].Spec
	if _, ok := first["Deployment"]; ok || set.Replicas != 1 {
		t.Errorf("more than one pod can use the volume: %d replicas, and a Deployment: %t", set.Replicas, ok)
	}
	if pod := set.Template.Spec; !slices.Contains(pod.Containers[0].Args, "--drain-delay=0s") || time.Duration(pod.GracePeriod)*time.Second <= drainTimeout {
		t.Errorf("a grace period of %d s does not cover the last upload of %v", pod.GracePeriod, pod.Containers[0].Args)
	}
	run(first, "no backup yet", "", "one")
	run(first, "already has a server's data", "one", "two")
	beforeMistake := time.Now()

	second := onClaim("second", "")
	run(second, "restored s3://", "one two", "mistake")

	restoring := onClaim("third", fmt.Sprintf("replicas: 0\nrestoreJob: {enabled: true, args: [--time=%s]}", beforeMistake.UTC().Format(time.RFC3339Nano)))
	if replicas := restoring["StatefulSet"].Spec.Replicas; replicas != 0 {
		t.Errorf("%d servers run during the restore", replicas)
	}
	job := restoring["Job"].Spec.Template.Spec
	prints(t, "restored s3://", n.container(t, restoring, job, job.Containers[0]).command(t))
	run(onClaim("third", ""), "already has a server's data", "one two", "three")
	run(onClaim("fourth", ""), "restored s3://", "one two three", "four")

	// A rollback to an earlier claim must not fork the backup.
	pod := first["StatefulSet"].Spec.Template.Spec
	stale := n.container(t, first, pod, pod.Containers[0]).server(t)
	if out, _ := stale.CombinedOutput(); stale.ProcessState.ExitCode() != 4 {
		t.Errorf("on the old volume: %v, want exit code 4\n%s", stale.ProcessState, out)
	}
}

func testHelmWithTLS(t *testing.T, program string) {
	t.Parallel()
	certFile, keyFile := certs.Write(t, certs.Issue(t, nil, "shop-spillway.default.svc"))
	r := render(t, `
persistence: {enabled: true, existingClaim: mine}
extraVolumes: [{name: tls, secret: {secretName: certificate}}]
extraVolumeMounts: [{name: tls, mountPath: /etc/spillway/tls}]
config: {tls-cert: tls/tls.crt, tls-key: tls/tls.key}
metrics:
  serviceMonitor: {enabled: true, secret: monitoring, key: bearer, tlsConfig: {ca: {secret: {name: certificate, key: tls.crt}}}}
`)
	if _, ok := r["PersistentVolumeClaim"]; ok {
		t.Error("the chart creates a claim besides the existing one")
	}
	n := &node{program: program, secrets: secrets{
		"spillway":    {"token": token},
		"monitoring":  {"bearer": metricsToken},
		"certificate": {"tls.crt": read(t, certFile), "tls.key": read(t, keyFile)},
	}}
	pod := r["StatefulSet"].Spec.Template.Spec
	serving(t, n.container(t, r, pod, pod.Containers[0]).server(t), func(url, _ string) {
		checkProbes(t, pod.Containers[0], url)
		n.checkScrape(t, r, url)
	})
	read(t, n.claims["mine"]+"/spillway-data/meta.db")
}

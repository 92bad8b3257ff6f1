//go:build localstack

package localstack

import (
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	dynamotypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// TestTeamApp deploys apps/team.ts with the packages of a release and the real cdk command: a trial of Spillway inside a team's own
// construct, and two copies of one service. It then removes one after the other.
func TestTeamApp(t *testing.T) {
	w := newEmptyDeployer(t)
	app := w.installTeamApp(t)
	outputs := app.deploy(t, "Team")
	d := w.locate(t, "Team", &deployment{ApiUrl: outputs["Endpoint"], TableName: outputs["Records"], BucketName: outputs["Messages"], Version: "v1.2.3"})
	s, p := newResourceEditor(t, d), newProgram(t, w, d)
	one := d.assumeRole(t, app.deploy(t, "Service-one", "-c", "copy=one")["CheckoutRole"])
	two := d.assumeRole(t, app.deploy(t, "Service-two", "-c", "copy=two")["CheckoutRole"])

	order := object{"messages": []object{{"body": noise(50_000)}}} // so that the bucket is not empty
	wantStatus := func(got response, want int) {
		t.Helper()
		if got.status != want {
			t.Errorf("got %v, want status %d", got, want)
		}
	}
	wantStatus(d.callAs(t, one, "POST", "/v1/topics/orders-one/messages", order), http.StatusOK)
	wantStatus(d.callAs(t, two, "POST", "/v1/topics/orders-two/messages", order), http.StatusOK)
	wantStatus(d.callAs(t, two, "POST", "/v1/topics/orders-one/messages", order), http.StatusForbidden)

	t.Run("the commands find the deployment", func(t *testing.T) { teamCommands(t, p, s) })

	before := d.grantRecords(t)
	app.cdk(t, "destroy", "--force", "-c", "copy=one")
	after := d.grantRecords(t)
	if len(before) != 4 || !slices.Equal(after, before[2:]) {
		t.Errorf("of the grant records %q, %q are left; want the two of Service-two", before, after)
	}
	wantStatus(d.callAs(t, two, "POST", "/v1/topics/orders-two/messages", order), http.StatusOK)
	wantStatus(d.call(t, "GET", "/v1/topics/orders-two/subscriptions/billing/trigger", nil), http.StatusOK)
	wantStatus(d.call(t, "GET", "/v1/topics/orders-one/subscriptions/billing/trigger", nil), http.StatusNotFound)

	app.cdk(t, "destroy", "--force", "-c", "copy=two")
	logGroups := d.teamLogGroups(t)
	app.cdk(t, "destroy", "--force")
	_, err := s.dynamodb.DescribeTable(t.Context(), &dynamodb.DescribeTableInput{TableName: &d.TableName})
	if _, gone := errors.AsType[*dynamotypes.ResourceNotFoundException](err); !gone {
		t.Errorf("the table is left: %v", err)
	}
	buckets, err := s.s3.ListBuckets(t.Context(), &s3.ListBucketsInput{})
	done[any](t)(nil, err)
	for _, bucket := range buckets.Buckets {
		if *bucket.Name == d.BucketName {
			t.Error("the bucket is left")
		}
	}
	if left := d.teamLogGroups(t); len(logGroups) == 0 || len(left) > 0 {
		t.Errorf("of the log groups %q, %q are left", logGroups, left)
	}
}

func (d *deployment) teamLogGroups(t *testing.T) (names []string) {
	t.Helper()
	var out struct {
		LogGroups []struct{ LogGroupName string }
	}
	d.service(t, "logs", "POST", "/", "Logs_20140328.DescribeLogGroups", object{"logGroupNamePattern": "MessagingQueue"}, &out)
	for _, group := range out.LogGroups {
		if strings.Contains(group.LogGroupName, "MessagingQueue") {
			names = append(names, group.LogGroupName)
		}
	}
	return names
}

func teamCommands(t *testing.T, p *program, s *resourceEditor) {
	s.lifecycle(t, 0) // emulators ignore this part of the template
	s.tick(t)
	found := p.diagnose(t, 0, "--stack", s.stack)
	if len(found) != 1 || !strings.HasPrefix(found["table.protection"], "warn: ") {
		t.Errorf("the doctor reports %v, want only that a trial's table is not protected", found)
	}
	if out, _ := p.run(t, 0, "", "policy", "send", "orders-one", "--role", "any", "--stack", s.stack); !strings.Contains(out, idOf(t, s.ApiUrl)) {
		t.Errorf("the policy is not for the API %s: %s", s.ApiUrl, out)
	}
	if _, out := p.run(t, 4, "", "restore", "--stack", s.stack, "--time", "1m", "--yes"); !strings.Contains(out, "property destroyData to false") {
		t.Errorf("restore of a trial: %s", out)
	}
	if _, out := p.run(t, 1, "", "undeploy", "--stack", s.stack); !strings.Contains(out, "cdk deploy in the app of stack Team") {
		t.Errorf("undeploy: %s", out)
	}
}

// grantRecords returns the sorted names of the deployment's grant records.
func (d *deployment) grantRecords(t *testing.T) (names []string) {
	t.Helper()
	var out struct{ Parameters []struct{ Name string } }
	d.service(t, "ssm", "POST", "/", "AmazonSSM.GetParametersByPath", object{"Path": "/spillway/" + idOf(t, d.ApiUrl) + "/grants"}, &out)
	for _, parameter := range out.Parameters {
		names = append(names, parameter.Name)
	}
	slices.Sort(names)
	return names
}

// teamApp is a copy of apps/team.ts, with its packages.
type teamApp struct {
	*deployer
	project string
}

func (w *deployer) installTeamApp(t *testing.T) *teamApp {
	t.Helper()
	app, release := &teamApp{w, filepath.Join(w.dir, "team")}, filepath.Join(w.dir, "release")
	w.command(t, 15*time.Minute, "go", "run", "./tools/release", "-version", "v1.2.3", "-artifacts", "cdk", "-arch", runtime.GOARCH, "-out", release)
	// The example's package.json pins the CDK.
	w.shell(t, w.root, `mkdir "$1"; cp examples/media/package.json localstack-tests/apps/team.ts "$1"; cd "$1"
		npm install --no-audit --prefer-offline "$2"/spillway-cdk-*.tgz @aws-sdk/client-s3@3.1197.0`, app.project, release)
	w.bootstrap(t, "--app", "")
	return app
}

func (a *teamApp) cdk(t *testing.T, args ...string) {
	t.Helper()
	a.shell(t, a.project, `npx --no -- cdk --no-notices --app 'node team.ts' "$@"`, append(args, "-c", "arch="+runtime.GOARCH)...)
}

// deploy returns the outputs of the stack.
func (a *teamApp) deploy(t *testing.T, stack string, flags ...string) map[string]string {
	t.Helper()
	a.cdk(t, append([]string{"deploy", "--require-approval", "never", "--progress", "events", "--outputs-file", a.outputsFile(stack)}, flags...)...)
	text, err := os.ReadFile(a.outputsFile(stack))
	done[any](t)(nil, err)
	var outputs map[string]map[string]string
	done[any](t)(nil, json.Unmarshal(text, &outputs))
	return outputs[stack]
}

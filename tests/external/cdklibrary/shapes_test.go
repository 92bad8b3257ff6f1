//go:build clients

package cdklibrary_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
)

// advice is what the commands say to the users of one tool. TABLE and BUCKET stand for the stores after a restore.
type advice struct {
	alarmTopic, switchTable string
	// foreign means that deploy and undeploy leave the stack alone.
	foreign bool
}

var (
	byProgram  = advice{"spillway deploy --stack Shop --set alarmTopic=", "switch the stack to table TABLE", false}
	byMake     = advice{"make deploy CONTEXT='-c alarmTopic=TOPIC -c stack=Shop'", "make deploy CONTEXT='-c stack=Shop -c bucket=BUCKET -c table=TABLE", false}
	byTemplate = advice{"the template's parameter alarmTopic", "parameters table to TABLE and bucket to BUCKET, and update stack Shop with", false}
	bySAM      = advice{byTemplate.alarmTopic, byTemplate.switchTable, true}
	byGo       = advice{"Props.AlarmTopic", `&spillway.Existing{BucketName: "BUCKET", TableName: "TABLE"}, and run cdk deploy in the app of stack Shop`, true}
	byLibrary  = advice{
		"property alarmTopic to TOPIC, and run cdk deploy in the app of stack Shop",
		"properties table to Table.fromTableName(stack, 'RestoredTable', 'TABLE') and bucket to Bucket.fromBucketName(stack, 'RestoredBucket', 'BUCKET')", true,
	}
)

// shape is one deployment in the stacks of an app. The apps are in print-shapes.js and shapes_synthesis_test.go.
type shape struct {
	app string
	// address is the value of --stack, by default Shop. scope starts the paths of the deployment's resources.
	address, scope string
	advice
	// noRestore and noPolicy are the reasons for which these commands refuse the deployment.
	noRestore, noPolicy string
	// also checks what is special about the shape.
	also func(*testing.T, *shapeTest)
}

// TestShapes synthesizes each way to deploy, creates the stacks in a fake account, and runs every command that takes --stack.
func TestShapes(t *testing.T) {
	apps := synthesizeGoApps(t)
	t.Parallel()
	must(t, writePlaceholders())
	var printed map[string][]*template
	runScript(t, "../../deployment/test/print-shapes.js", nil, &printed)
	maps.Copy(apps, printed)
	apps["make deploy"] = synthesizeOwnApp(t)
	program := process.Build(t)

	shapes := []shape{
		{app: "make deploy", scope: "Shop/Spillway", advice: byMake},
		{app: "spillway deploy", scope: "Shop/Spillway", advice: byProgram},
		{app: "the template", scope: "Shop/Spillway", advice: byTemplate}, // as Terraform and the AWS CLI deploy it
		{app: "SAM", scope: "Shop-", advice: bySAM},
		{app: "the manual's Go app", scope: "Shop/Queue/", advice: byGo, noPolicy: `call Export("Shop")`},
		{app: "awkward IDs in Go", address: "Shop/Team/OrdersApi", scope: "Shop/Team/", advice: byGo, also: mustChoose("Shop/LogCompactor", "Shop/TeamOrdersApi")},
		{app: "awkward IDs in Go", address: "Shop/LogCompactor", scope: "Shop/LogCompactor/", advice: byGo, noRestore: "set Props.DestroyData to false"},
		{app: "the README", scope: "Shop/Spillway/", advice: byLibrary},
		{app: "another ID", scope: "Shop/Queue/", advice: byLibrary},
		{app: "a team's construct", scope: "Shop/Media-2027ABCD/", advice: byLibrary},
		{app: "the ID Default", scope: "Shop/Queue/Default/", advice: byLibrary},
		{app: "nested stacks", scope: "Shop/Platform/Messaging/Queue/", advice: byLibrary},
		{app: "two deployments", address: "Shop/Queue", scope: "Shop/Queue/", advice: byLibrary, also: mustChoose("Shop/Queue", "Shop/Queue2Public")},
		{app: "two deployments", address: "Shop/Queue2/Public", scope: "Shop/Queue2/", advice: byLibrary, noPolicy: "auth=jwt"},
		{app: "after a restore", scope: "Shop/Queue/", advice: byLibrary},
		{app: "two copies of a service", scope: "Shop/Queue/", advice: byLibrary, also: serviceHasNoDeployment},
		{app: "a KMS key", scope: "Shop/Queue/", advice: byLibrary},
		{app: "a trial", scope: "Shop/Queue/", advice: byLibrary, noRestore: "set the construct's property destroyData to false", also: leavesNothing},
		{app: "a page behind CloudFront", scope: "Shop/Queue/", advice: byLibrary, also: bucketAllowsPage},
	}
	for app, templates := range apps {
		t.Run(app, func(t *testing.T) {
			t.Parallel()
			a, tested := newAccount(t, templates), false
			a.checkOrder(t)
			for _, s := range shapes {
				if s.app == app {
					s.address, tested = cmp.Or(s.address, "Shop"), true
					(&shapeTest{shape: s, account: a, program: program}).check(t)
				}
			}
			if !tested {
				t.Error("no shape has this app")
			}
		})
	}
	for _, s := range shapes {
		if apps[s.app] == nil {
			t.Errorf("there is no app %q", s.app)
		}
	}
}

// checkOrder expects each function of a service to wait for the API, its topics and its grants, as far as its stack has them.
func (a *account) checkOrder(t *testing.T) {
	for _, s := range a.stacks {
		for _, function := range s.Resources {
			if function.environment()["SPILLWAY_ENDPOINT"] == nil {
				continue
			}
			endpoint, role := fmt.Sprint(function.environment()["SPILLWAY_ENDPOINT"]), fmt.Sprint(function.Properties["Role"])
			for _, r := range s.Resources {
				var needed bool
				switch r.Type {
				case "AWS::ApiGatewayV2::Route", "AWS::ApiGatewayV2::Stage":
					needed = strings.Contains(endpoint, fmt.Sprint(r.Properties["ApiId"]))
				case "Custom::SpillwayDeclarations":
					needed = !strings.Contains(fmt.Sprint(r.Properties["Declarations"]), `"trigger"`)
				case "AWS::SSM::Parameter":
					needed = strings.Contains(fmt.Sprint(r.Properties["Value"]), role)
				}
				if needed && !function.after[r] {
					t.Errorf("%s can go live before %s", function.path, r.path)
				}
			}
		}
	}
}

type shapeTest struct {
	shape
	*account
	program string
	// table, bucket and api belong to the deployment.
	table, bucket, api string
}

func (s *shapeTest) check(t *testing.T) {
	var key any
	if keys := s.find("", "AWS::KMS::Key"); keys != nil {
		key = attributeOf(keys[0].id, "Arn")
	}
	for _, function := range s.find(s.scope, "AWS::Lambda::Function") {
		if env := function.environment(); env["SPILLWAY_TABLE"] != nil {
			s.table, s.bucket = fmt.Sprint(env["SPILLWAY_TABLE"]), fmt.Sprint(env["SPILLWAY_BUCKET"])
			if env["SPILLWAY_KMS_KEY"] != key {
				t.Errorf("%s names the key %v in its writes, want %v", function.path, env["SPILLWAY_KMS_KEY"], key)
			}
		}
	}
	s.api = s.find(s.scope, "AWS::ApiGatewayV2::Api")[0].id
	s.checkDoctor(t)

	endpoints := []string{"testing gateway at " + s.url + "/_aws/execute-api/" + s.api + "/"}
	for _, u := range s.find(s.scope, "AWS::Lambda::Url") {
		endpoints = append(endpoints, "testing function URL at "+s.url+"/_aws/lambda-url/"+u.id)
	}
	s.want(t, 1, "selftest --stack "+s.address, endpoints...) // the account denies all calls of the API

	if command := "policy send orders --role checkout --stack " + s.address; s.noPolicy != "" {
		s.want(t, 4, command, s.noPolicy)
	} else {
		s.want(t, 0, command, ":"+s.api+"/$default/POST/v1/topics/orders/")
	}
	s.checkRestore(t)
	if s.foreign {
		s.checkLeftAlone(t)
	}
	if s.also != nil {
		s.also(t, s)
	}
}

// want runs a command, and expects an exit code and some texts in its output.
func (s *shapeTest) want(t *testing.T, code int, command string, texts ...string) {
	t.Helper()
	stdout, stderr, got := s.run(t, s.program, strings.Fields(command)...)
	if got != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(stdout+stderr, text) }) {
		t.Errorf("%s: got the exit code %d, want %d and %q:\n%.1500s%.1500s", command, got, code, texts, stderr, stdout)
	}
}

func (s *shapeTest) checkDoctor(t *testing.T) {
	stdout, stderr, _ := s.run(t, s.program, "doctor", "--stack", s.address, "--output", "json")
	type finding struct{ Check, Status, Subject, Message, Fix string }
	var diagnosis struct {
		Table, Bucket string
		Findings      []finding
	}
	if err := json.Unmarshal([]byte(stdout), &diagnosis); err != nil || diagnosis.Table != s.table || diagnosis.Bucket != s.bucket {
		t.Fatalf("doctor: want table %s and bucket %s, got %v:\n%s%.1500s", s.table, s.bucket, err, stderr, stdout)
	}
	found := map[string]finding{}
	for _, f := range diagnosis.Findings {
		found[f.Check] = f
	}
	checks := strings.Fields("stack table bucket bucket.gate schedule.leader schedule.compactor alarms " +
		"function.produce function.consume function.sqs function.leader function.compactor function.fanout")
	for kind, check := range map[string]string{"AWS::Lambda::Url": "url.consume", "AWS::Lambda::EventSourceMapping": "source"} {
		if s.find(s.scope, kind) != nil {
			checks = append(checks, check)
		}
	}
	for _, check := range checks {
		f := found[check]
		if r := s.resources[f.Subject]; f.Status != "ok" || r != nil && !strings.HasPrefix(r.path, s.scope) {
			t.Errorf("doctor: want %s to pass for a resource in %s, got %+v", check, s.scope, f)
		}
	}
	if fix := found["alarms.topic"].Fix; !strings.Contains(fix, s.alarmTopic) {
		t.Errorf("doctor: got the advice %q, want %q", fix, s.alarmTopic)
	}
}

func (s *shapeTest) checkRestore(t *testing.T) {
	command := "restore --time 10m --dry-run --output json --stack " + s.address
	if s.noRestore != "" {
		s.want(t, 4, command, s.noRestore)
		return
	}
	type plan struct {
		Stack, Bucket string
		OldTable      string `json:"old_table"`
		NewTable      string `json:"new_table"`
		Steps         []string
		Commands      struct{ Resume string }
	}
	dryRun := func(command string) (p plan) {
		stdout, stderr, _ := s.run(t, s.program, strings.Fields(command)...)
		if err := json.Unmarshal([]byte(stdout), &p); err != nil || p.OldTable != s.table || p.Bucket != s.bucket {
			t.Fatalf("%s: want table %s and bucket %s, got %v:\n%s%s", command, s.table, s.bucket, err, stderr, stdout)
		}
		return p
	}
	p := dryRun(command)
	want := strings.NewReplacer("TABLE", p.NewTable, "BUCKET", s.bucket).Replace(s.switchTable)
	if steps := strings.Join(p.Steps, "\n"); !strings.Contains(steps, want) || strings.Contains(p.NewTable, "/") {
		t.Errorf("restore: got the steps\n%s\nwant %q", steps, want)
	}
	if p.Stack != "Shop" {
		dryRun(strings.TrimPrefix(p.Commands.Resume, "spillway ") + " --dry-run --output json")
	}
}

// checkLeftAlone tries the stack that the user names, and the one that has the deployment.
func (s *shapeTest) checkLeftAlone(t *testing.T) {
	s.takeDenied()
	const refusal = "Spillway is only a part of the stack Shop:"
	s.want(t, 1, "deploy "+workspace+"/deployment/release --stack Shop", refusal)
	for _, stack := range s.stacks {
		if stack.Name == "Shop" || slices.Contains(slices.Collect(maps.Values(stack.Resources)), s.resources[s.api]) {
			s.want(t, 1, "undeploy --delete-data --yes --stack "+stack.Name, refusal)
		}
	}
	if requests := s.takeDenied(); requests != "" {
		t.Errorf("deploy or undeploy has tried more than to read the stack:\n%s", requests)
	}
}

func mustChoose(first, second string) func(*testing.T, *shapeTest) {
	return func(t *testing.T, s *shapeTest) {
		choices := "use --stack " + first + " or --stack " + second
		s.want(t, 1, "doctor --stack Shop", "it has 2 Spillway deployments", choices)
		s.want(t, 4, "restore --stack Shop --time 10m --yes", "it has 2 Spillway deployments", choices)
		s.want(t, 4, "restore --stack Shop/Other --time 10m --yes", `no deployment with the construct path "Other"`, choices)
	}
}

func serviceHasNoDeployment(t *testing.T, s *shapeTest) {
	if records := s.find("Service/", "AWS::SSM::Parameter"); len(records) != 4 {
		t.Errorf("got %d grant records, want one for each of two functions in two stacks", len(records))
	}
	s.want(t, 1, "doctor --stack Service-one", "it has no Spillway deployment")
	s.want(t, 4, "restore --stack Service-one --time 10m --yes", "it has no Spillway deployment")
}

func leavesNothing(t *testing.T, s *shapeTest) {
	for _, r := range s.resources {
		if strings.HasPrefix(r.DeletionPolicy, "Retain") || r.Properties["DeletionProtectionEnabled"] == true {
			t.Errorf("%s outlives its stack", r.path)
		}
	}
	if emptiers := s.find(s.scope, "Custom::S3AutoDeleteObjects"); len(emptiers) != 1 || emptiers[0].Properties["BucketName"] != s.bucket {
		t.Errorf("nothing empties the bucket")
	}
}

func bucketAllowsPage(t *testing.T, s *shapeTest) {
	origin := "https://" + attributeOf(s.find("", "AWS::CloudFront::Distribution")[0].id, "DomainName")
	rules := s.find(s.scope, "Custom::SpillwayBucketCors")
	if len(rules) != 1 || !strings.Contains(fmt.Sprint(rules[0].Properties), origin) || !strings.Contains(fmt.Sprint(rules[0].Properties), s.bucket) {
		t.Errorf("no CORS rule of the bucket names %s", origin)
	}
}

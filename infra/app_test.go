package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awss3"
	"github.com/aws/jsii-runtime-go"
)

// The tests run sequentially, because the pipe to the Node.js process does not support t.Parallel.
func TestMain(m *testing.M) {
	if _, err := exec.LookPath("node"); err != nil {
		fmt.Fprintln(os.Stderr, "the tests of infra run the CDK in Node.js, and there is no node in PATH: install Node.js 26 or newer")
		os.Exit(1)
	}
	code := m.Run()
	jsii.Close()
	os.Exit(code)
}

// codeDir makes a folder of stand-ins for the built functions.
func codeDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for _, f := range []string{"produce", "consume", "sqs", "leader", "compactor", "provider"} {
		if err := os.Mkdir(filepath.Join(dir, f), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, f, "bootstrap"), []byte(f), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// template synthesizes the app and returns the stack's template.
func template(t *testing.T, stack string, given map[string]any) map[string]any {
	t.Helper()
	out := t.TempDir()
	var log bytes.Buffer
	if given["code"] == nil {
		given["code"] = codeDir(t)
	}
	if err := synth(given, appOptions{Outdir: out}, &log); err != nil {
		t.Fatalf("%v\n%s", err, &log)
	}
	data, err := os.ReadFile(filepath.Join(out, stack+".template.json"))
	if err != nil {
		t.Fatal(err)
	}
	var tpl map[string]any
	if err := json.Unmarshal(data, &tpl); err != nil {
		t.Fatal(err)
	}
	return tpl
}

// Common configurations must pass cdk-nag. synth fails on any finding.
func TestCommonSettingsPassCDKNag(t *testing.T) {
	for name, given := range map[string]map[string]any{
		"defaults": {},
		"everything on": {
			"auth": "jwt", "jwtIssuer": "https://issuer.example", "jwtAudience": "a, b", "jwtScopes": "queue", "corsOrigins": "https://app.example",
			"tracing": "true", "uploadExpiryDays": "400", "leaderConcurrency": "1", "arch": "amd64", "logRetentionDays": "0", "oldestMessageAge": "1h", "subscriptionAges": "orders/billing=5m, orders/audit=1h",
			"alarmTopic": "arn:aws:sns:us-east-1:000000000000:ops", "dashboard": "true", "metrics": "all", "logLevel": "debug", "defaultRetention": "7d,100GB", "defaultMaxBacklogBytes": "2GB", "rateLimit": "5", "burstLimit": 6,
		},
		"data goes, too": {"data": "destroy", "compactorConcurrency": 1},
		"existing data":  {"bucket": "old-bucket", "table": "old-table"},
	} {
		t.Run(name, func(t *testing.T) { template(t, "Spillway", given) })
	}
}

func TestOptionsOfASource(t *testing.T) {
	tpl := fmt.Sprint(template(t, "Spillway", map[string]any{
		"sqsSources": "orders=arn:aws:sqs:us-east-1:111122223333:q@concurrency=5@batch=100@window=2s",
	}))
	for _, want := range []string{"MaximumConcurrency:5", "BatchSize:100", "MaximumBatchingWindowInSeconds:2"} {
		if !strings.Contains(tpl, want) {
			t.Errorf("the template lacks %s", want)
		}
	}
}

// TestFindingIsAnError verifies that cdk-nag runs: an unconfigured bucket has findings.
func TestFindingIsAnError(t *testing.T) {
	app, err := newApp(map[string]any{"code": codeDir(t)}, appOptions{Outdir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	stack, err := addStack(app)
	if err != nil {
		t.Fatal(err)
	}
	awss3.NewBucket(stack, jsii.String("Careless"), nil)
	var log bytes.Buffer
	if err := finish(app, &log); err == nil {
		t.Error("no error")
	}
}

// TestWarningIsAnError: Synth itself fails on errors only.
func TestWarningIsAnError(t *testing.T) {
	app, err := newApp(map[string]any{"code": codeDir(t)}, appOptions{Outdir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	stack, err := addStack(app)
	if err != nil {
		t.Fatal(err)
	}
	awscdk.Annotations_Of(stack).AddWarningV2(jsii.String("test"), jsii.String("careful"), nil)
	var log bytes.Buffer
	if err := finish(app, &log); err == nil || !strings.Contains(log.String(), "careful") {
		t.Errorf("error %v, log %q", err, &log)
	}
}

func TestOutputs(t *testing.T) {
	tpl := template(t, "Other", map[string]any{
		"stack": "Other", "version": "v1.2.3", "auth": "jwt", "jwtIssuer": "https://issuer.example", "jwtAudience": "a, b", "burstLimit": 6, "alarmTopic": "",
	})
	outputs := tpl["Outputs"].(map[string]any)
	for _, id := range []string{"ApiUrl", "TableName", "BucketName", "Version", "Settings"} {
		if outputs[id] == nil {
			t.Errorf("no output %s", id)
		}
	}
	for _, id := range []string{"ApiUrl", "ApiId", "ProviderArn", "DispatcherRoleArn"} {
		if got, want := fmt.Sprint(section(outputs, id, "Export")), "map[Name:map[Fn::Join:[ [map[Ref:AWS::StackName] -"+id+"]]]]"; got != want {
			t.Errorf("%s is exported as %s, want %s", id, got, want)
		}
	}
	if len(outputs) != 8 {
		t.Errorf("%d outputs, want 8: %v", len(outputs), slices.Sorted(maps.Keys(outputs)))
	}
	if v := outputs["Version"].(map[string]any)["Value"]; v != "v1.2.3" {
		t.Errorf("Version is %v", v)
	}
	const settings = `{"auth":"jwt","burstLimit":"6","jwtAudience":"a, b","jwtIssuer":"https://issuer.example"}`
	if v := outputs["Settings"].(map[string]any)["Value"]; v != settings {
		t.Errorf("Settings is %v, want %s", v, settings)
	}
}

// TestVersionChangesNothingElse: a new version of unchanged functions must redeploy none of them.
func TestVersionChangesNothingElse(t *testing.T) {
	code := codeDir(t)
	a := template(t, "Spillway", map[string]any{"code": code, "version": "v1"})
	b := template(t, "Spillway", map[string]any{"code": code, "version": "v2"})
	for _, tpl := range []map[string]any{a, b} {
		delete(tpl["Outputs"].(map[string]any), "Version")
	}
	if fmt.Sprint(a) != fmt.Sprint(b) {
		t.Error("the version changes more than the output Version")
	}
}

func TestMaxMemoryLimitsEveryFunction(t *testing.T) {
	// The last two settings add a function each.
	tpl := template(t, "Spillway", map[string]any{"maxMemory": "512", "data": "destroy", "sqsSources": "a=arn:aws:sqs:us-east-1:111122223333:q"})
	functionsBySize := map[any]int{}
	for _, r := range section(tpl, "Resources") {
		if r := r.(object); r["Type"] == "AWS::Lambda::Function" {
			functionsBySize[section(r, "Properties")["MemorySize"]]++
		}
	}
	if want := (map[any]int{128.0: 1, 256.0: 2, 512.0: 7}); !maps.Equal(functionsBySize, want) {
		t.Errorf("functions by memory size = %v, want %v", functionsBySize, want)
	}
}

func TestBadSettings(t *testing.T) {
	for name, tc := range map[string]struct {
		given map[string]any
		want  string
	}{
		"mistyped":              {map[string]any{"logLevl": "info"}, `unknown setting "logLevl"`},
		"data":                  {map[string]any{"data": "delete"}, "data=delete: must be destroy or keep"},
		"auth":                  {map[string]any{"auth": "none"}, "auth=none: must be jwt or iam"},
		"jwt without issuer":    {map[string]any{"auth": "jwt"}, "JWT.Issuer is missing"},
		"issuer without auth":   {map[string]any{"jwtIssuer": "https://issuer.example"}, "require auth=jwt"},
		"issuer with iam":       {map[string]any{"auth": "iam", "jwtIssuer": "https://issuer.example"}, "require auth=jwt"},
		"name of a secret":      {map[string]any{"sqsKeys": "keys"}, "SQSKeys must be the complete ARN"},
		"alias of a key":        {map[string]any{"kmsKey": "arn:aws:kms:us-east-1:111122223333:alias/queue"}, "aws kms describe-key"},
		"ID of a previous key":  {map[string]any{"previousKmsKeys": testKey + ",1234abcd"}, "1234abcd must be the ARN of a KMS key"},
		"poll pause after":      {map[string]any{"pollPauseAfter": "61m"}, "PollPauseAfter must be at most 1h"},
		"poll pause":            {map[string]any{"pollPause": "61s"}, "PollPause must be at most 1m"},
		"low memory limit":      {map[string]any{"maxMemory": "511"}, "MaxMemoryMiB must be 512 to 10240, not 511"},
		"fanout over the limit": {map[string]any{"maxMemory": "512", "fanOutMemory": "513"}, "FanOutMemoryMiB must be at most MaxMemoryMiB (512)"},
		"API over the limit":    {map[string]any{"maxMemory": "512", "functionMemory": "513"}, "sqs: MemoryMiB must be at most MaxMemoryMiB (512)"},
		"linger":                {map[string]any{"producerLinger": "2s"}, "ProducerLinger must be at most 1s"},
		"retention":             {map[string]any{"defaultRetention": "7"}, `DefaultRetention: retention: "7" is a number without a unit`},
		"days":                  {map[string]any{"logRetentionDays": "31"}, "logRetentionDays=31: must be 1, 3, 5, 7"},
		"a number":              {map[string]any{"rateLimit": "many"}, "rateLimit=many"},
		"a negative number":     {map[string]any{"uploadExpiryDays": "-1"}, "must not be negative"},
		"a duration":            {map[string]any{"oldestMessageAge": "15"}, "oldestMessageAge=15"},
		"ages":                  {map[string]any{"subscriptionAges": "orders/billing"}, "must be TOPIC/SUBSCRIPTION=AGE"},
		"ages of no one":        {map[string]any{"subscriptionAges": "orders=5m"}, "not orders with 5m"},
		"a trigger's timeout":   {map[string]any{"triggers": "orders/billing=bill@soon"}, "timeout of"},
		"a trigger of nothing":  {map[string]any{"triggers": "orders/billing"}, "TOPIC/SUBSCRIPTION=FUNCTION"},
		"a forward to nothing":  {map[string]any{"forwards": "orders/copy"}, "TOPIC/SUBSCRIPTION=DESTINATION"},
		"name of a queue":       {map[string]any{"sqsSources": "orders=incoming"}, "TOPIC=QUEUE_ARN"},
		"a source's option":     {map[string]any{"sqsSources": "a=arn:aws:sqs:us-east-1:111122223333:q@window=2"}, `"@window=2" is not an option`},
		"a queue twice":         {map[string]any{"sqsSources": "a=arn:aws:sqs:us-east-1:111122223333:q,b=arn:aws:sqs:us-east-1:111122223333:q"}, "listed twice"},
		"name of an admin":      {map[string]any{"forwardAdmins": "Operator"}, "ForwardAdmins"},
		"no network":            {map[string]any{"webhookAllow": "intranet"}, "WebhookAllow"},
		"a table and no bucket": {map[string]any{"table": "t"}, "a bucket and a table"},
		"a bucket's bad name":   {map[string]any{"bucket": "B", "table": "t"}, "Invalid S3 bucket name"},
		"not built":             {map[string]any{"code": t.TempDir()}, "function leader is not built"},
		"preset":                {map[string]any{"preset": "cheap"}, "preset=cheap: must be standard or lean"},
		"a switch":              {map[string]any{"functionUrls": "yes"}, "functionUrls=yes: must be true or false"},
		"one capacity":          {map[string]any{"tableCapacity": "25"}, "tableCapacity=25: must be on-demand, or READ/WRITE"},
		"too few warm units":    {map[string]any{"warmWriteUnits": "3999"}, "warmWriteUnits=3999: must be 4000 to"},
		"no capacity":           {map[string]any{"tableCapacity": "0/5"}, "tableCapacity=0/5: must be on-demand, or READ/WRITE"},
		"memory":                {map[string]any{"functionMemory": "0"}, "functionMemory=0: must be 128 to 10240"},
		"architecture":          {map[string]any{"arch": "x86"}, `not "x86"`},
	} {
		t.Run(name, func(t *testing.T) {
			if tc.given["code"] == nil {
				tc.given["code"] = codeDir(t)
			}
			err := synth(tc.given, appOptions{Outdir: t.TempDir()}, new(bytes.Buffer))
			if err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got error %v, want one that contains %q", err, tc.want)
			}
		})
	}
}

// TestDocumentedSettings compares the table in docs/reference/aws.md with the code.
func TestDocumentedSettings(t *testing.T) {
	doc, err := os.ReadFile("../docs/reference/aws.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(doc), "\n## Settings\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var documented, known []string
	for _, row := range regexp.MustCompile("(?m)^\\| (`[^|]+`) \\|").FindAllStringSubmatch(section, -1) {
		for _, key := range regexp.MustCompile("`(\\w+)`").FindAllStringSubmatch(row[1], -1) {
			documented = append(documented, key[1])
		}
	}
	for _, s := range settings() {
		known = append(known, s.key)
	}
	slices.Sort(documented)
	slices.Sort(known)
	if !slices.Equal(documented, known) {
		t.Errorf("docs/reference/aws.md lists %v, the code %v", documented, known)
	}
}

func TestArguments(t *testing.T) {
	for name, tc := range map[string]struct {
		args []string
		want string
	}{
		"no value":      {[]string{"-c", "auth"}, "must be KEY=VALUE"},
		"unknown flag":  {[]string{"-x"}, "not defined"},
		"loose word":    {[]string{"deploy"}, `unexpected argument "deploy"`},
		"key not known": {[]string{"-c", "Stack=A", "-c", "stak=A"}, `unknown setting "stak"`},
	} {
		t.Run(name, func(t *testing.T) {
			given, _, err := parse(tc.args, new(bytes.Buffer))
			if err == nil {
				err = synth(given, appOptions{Outdir: t.TempDir()}, new(bytes.Buffer))
			}
			if err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got error %v, want one that contains %q", err, tc.want)
			}
		})
	}
}

// TestTriggerTimeouts: the app does not know how long an imported function may run, so the deployment reads that by default.
func TestTriggerTimeouts(t *testing.T) {
	text := fmt.Sprint(template(t, "Spillway", map[string]any{"triggers": "orders/billing=bill:live@90s, orders/audit=audit"}))
	for _, want := range []string{`"call-timeout"`, fmt.Sprintf(`"call-timeout":"%v"`, 90*time.Second), "lambda:GetFunctionConfiguration"} {
		if n := strings.Count(text, want); n != 1 {
			t.Errorf("the template has %s %d times, want once", want, n)
		}
	}
}

func TestForwardSettings(t *testing.T) {
	const admin = "arn:aws:iam::111122223333:role/Operator"
	text := fmt.Sprint(template(t, "Spillway", map[string]any{"forwards": "orders/copy=shop.audit", "forwardAdmins": admin}))
	for _, want := range []string{`"forward":"shop.audit"`, "SPILLWAY_FORWARD_ADMINS:" + admin} {
		if !strings.Contains(text, want) {
			t.Errorf("the template lacks %s", want)
		}
	}
}

func TestEveryRoleHasThePermissionsBoundary(t *testing.T) {
	const boundary = "arn:aws:iam::111122223333:policy/team/Boundary"
	tpl := template(t, "Spillway", map[string]any{
		"permissionsBoundary": boundary, "kmsKey": testKey, "data": "destroy", "triggers": "orders/billing=bill", "functionUrls": "true",
		"sqsSources": "orders=arn:aws:sqs:us-east-1:111122223333:incoming",
	})
	var roles []string
	for id := range section(tpl, "Resources") {
		if r := section(tpl, "Resources", id); r["Type"] == "AWS::IAM::Role" {
			roles = append(roles, id)
			if got := section(r, "Properties")["PermissionsBoundary"]; got != boundary {
				t.Errorf("%s has the boundary %v", id, got)
			}
		}
	}
	for _, part := range []string{"Consume", "Schedule", "Source", "KeyGuard", "AutoDelete"} {
		if !strings.Contains(strings.Join(roles, " "), part) {
			t.Errorf("the roles are %v, without one for %s", roles, part)
		}
	}
}

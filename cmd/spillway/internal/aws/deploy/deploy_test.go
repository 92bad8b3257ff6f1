package deploy_test

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/deploy"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

// release builds a release whose functions have the given content. more lists extra parameters with their defaults.
func release(t *testing.T, content string, more ...string) *deploy.Release {
	t.Helper()
	dir := t.TempDir()
	parameters := `"codeBucket":{"Type":"String"},"arch":{"Type":"String","Default":"arm64"},"table":{"Type":"String","Default":""},` +
		`"bucket":{"Type":"String","Default":""},"logLevel":{"Type":"String","Default":"info"},"age":{"Type":"Number","Default":"900"}`
	parameters += `,"preset":{"Type":"String","Default":"","AllowedValues":["","standard","lean"],"ConstraintDescription":"must be standard or lean"},` +
		`"recoveryDays":{"Type":"String","Default":"","AllowedPattern":"[0-9]?","ConstraintDescription":"must be 0 to 9"}`
	parameters += `,"maxMemory":{"Type":"String","Default":"","AllowedValues":["","512","1024","3008"],"ConstraintDescription":"must be a listed size"}`
	for _, name := range more {
		if slices.Contains([]string{"warmWriteUnits", "kmsKey", "previousKmsKeys", "corsOrigins"}, name) {
			parameters += fmt.Sprintf(`,%q:{"Type":"String","Default":""}`, name)
		} else {
			parameters += fmt.Sprintf(`,%q:{"Type":"Number","Default":"1"}`, name)
		}
	}
	for name, text := range map[string]string{
		"template.json":               `{"Parameters":{` + parameters + `},"Mappings":{"Archives":{"arm64":{"processor":"arm64","produce":"produce-` + content + `.zip"}}}}`,
		"produce-" + content + ".zip": content,
		"LICENSE":                     "not uploaded",
		"THIRD_PARTY_NOTICES":         "not uploaded",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r, err := deploy.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func options(set ...string) deploy.Options {
	o := deploy.Options{Stack: "Spillway", Set: map[string]string{}}
	for _, s := range set {
		name, value, _ := strings.Cut(s, "=")
		o.Set[name] = value
	}
	return o
}

// mustDeploy deploys and returns the table that the API then uses.
func (w *fakeAWS) mustDeploy(t *testing.T, r *deploy.Release, o deploy.Options) string {
	t.Helper()
	done, err := w.deployer(t, func(string) {}).Deploy(t.Context(), r, o)
	if err != nil {
		t.Fatal(err)
	}
	return done.Outputs["TableName"]
}

func (w *fakeAWS) mustFail(t *testing.T, r *deploy.Release, o deploy.Options, code exit.Code, text string) {
	t.Helper()
	_, err := w.deployer(t, func(string) {}).Deploy(t.Context(), r, o)
	if err == nil || exit.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		t.Errorf("error %v (code %d), want code %d and %q", err, exit.CodeOf(err), code, text)
	}
}

// Across deployments, unspecified settings are kept, an older release can be redeployed, and the store never changes.
func TestRedeployKeepsSettingsAndStore(t *testing.T) {
	t.Parallel()
	w, first, second := newFakeAWS(), release(t, "one"), release(t, "two", "later")
	table := w.mustDeploy(t, first, options("age=15m", "logLevel=warn"))
	for _, step := range []struct {
		name  string
		r     *deploy.Release
		o     deploy.Options
		level string
	}{
		{"a newer release", second, options(), "warn"},
		{"a setting", second, options("logLevel=debug"), "debug"},
		{"an older release", first, options(), "debug"},
		{"the default", first, options("logLevel="), "info"},
	} {
		if got := w.mustDeploy(t, step.r, step.o); got != table {
			t.Errorf("%s: table = %s, want %s", step.name, got, table)
		}
		if got := w.stack.parameters; got["logLevel"] != step.level || got["age"] != "900" {
			t.Errorf("%s: settings = %v, want logLevel=%s and age=900", step.name, got, step.level)
		}
	}

	before := len(w.calls)
	w.mustDeploy(t, first, options())
	if calls := w.calls[before:]; slices.Contains(calls, "ExecuteChangeSet") || slices.Contains(calls, "PUT object") {
		t.Errorf("calls = %v, want no upload or execution for an unchanged stack", calls)
	}

	done, err := w.deployer(t, func(string) {}).Remove(t.Context(), "Spillway")
	if err != nil || w.stack != nil || done.ByMake {
		t.Errorf("Remove = %+v, %v; want the stack removed and ByMake false", done, err)
	}
	if want := "age=900 bucket=bucket-of-" + table + " logLevel=info table=" + table; deployed.Text(done.Settings) != want {
		t.Errorf("settings for redeploying = %v, want %s", done.Settings, want)
	}
	if got := w.mustDeploy(t, first, deploy.Options{Stack: "Spillway", Set: done.Settings}); got != table {
		t.Errorf("deployed again: table = %s, want %s", got, table)
	}
	if got := w.mustDeploy(t, second, options()); got != table {
		t.Errorf("updated: table = %s, want %s", got, table)
	}
}

// An upgrade leaves the restore window as it is, whether the stack has the template's default or a window of its own.
func TestUpgradeKeepsTheRestoreWindow(t *testing.T) {
	t.Parallel()
	for want, created := range map[string]deploy.Options{"": options(), "3": options("recoveryDays=3")} {
		w := newFakeAWS()
		w.mustDeploy(t, release(t, "one"), created)
		w.mustDeploy(t, release(t, "two"), options())
		if got := w.stack.parameters["recoveryDays"]; got != want {
			t.Errorf("created with %v: recoveryDays = %q after the upgrade, want %q", created.Set, got, want)
		}
	}
}

// A deployment that ends the restore window calls nothing that changes the account until the user confirms it.
func TestEndingRestoreWindowNeedsConfirmation(t *testing.T) {
	t.Parallel()
	w, r := newFakeAWS(), release(t, "one")
	w.mustDeploy(t, r, options())
	before := len(w.calls)
	w.mustFail(t, r, options("preset=cheap"), exit.Usage, `preset: must be standard or lean, not "cheap"`)
	w.mustFail(t, r, options("recoveryDays=36"), exit.Usage, `recoveryDays: must be 0 to 9, not "36"`)
	w.mustFail(t, r, options("recoveryDays=0"), exit.Conflict, "end the restore window")
	o := options("preset=lean")
	o.ConfirmRestoreLoss = func(context.Context, string) error { return exit.Usagef("declined") }
	w.mustFail(t, r, o, exit.Usage, "declined")
	if calls := w.calls[before:]; slices.Contains(calls, "CreateChangeSet") || slices.Contains(calls, "PUT object") {
		t.Errorf("calls = %v, want no upload and no change set", calls)
	}

	var reported []string
	o.DryRun = true
	_, err := w.deployer(t, func(line string) { reported = append(reported, line) }).Deploy(t.Context(), r, o)
	if text := strings.Join(reported, "\n"); err != nil || !strings.Contains(text, "gives up") || !strings.Contains(text, "would end the restore window") {
		t.Errorf("dry run: error %v, reported %q", err, reported)
	}

	asked := 0
	o.DryRun, o.ConfirmRestoreLoss = false, func(context.Context, string) error { asked++; return nil }
	w.mustDeploy(t, r, o)
	w.mustDeploy(t, r, o)
	if got := w.stack.parameters; asked != 1 || got["preset"] != "lean" || got["recoveryDays"] != "" {
		t.Errorf("asked %d times, parameters %v; want one question, and only the preset remembered", asked, got)
	}
}

// A live API switches stores only if the user names the table in use, whatever the template and settings say.
func TestStoreIsReplacedOnlyByName(t *testing.T) {
	t.Parallel()
	r := release(t, "one")
	for name, tc := range map[string]struct{ first, then []string }{
		"own, then another":       {nil, []string{"table=t", "bucket=b"}},
		"adopted, then a new one": {[]string{"table=t", "bucket=b"}, []string{"table=", "bucket="}},
		"adopted, then another":   {[]string{"table=t", "bucket=b"}, []string{"table=u", "bucket=c"}},
		"another bucket":          {[]string{"table=t", "bucket=b"}, []string{"bucket=c"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newFakeAWS()
			table := w.mustDeploy(t, r, options(tc.first...))
			o := options(tc.then...)
			w.mustFail(t, r, o, exit.Conflict, table)
			o.ReplaceStore = "other"
			w.mustFail(t, r, o, exit.Conflict, "--replace-store "+table)
			if got := w.stack.outputs["TableName"]; got != table || len(w.plans) != 0 {
				t.Errorf("table = %s, want %s; plans: %v", got, table, w.plans)
			}
			o.ReplaceStore = table
			w.mustDeploy(t, r, o)
		})
	}

	adopted := newFakeAWS()
	adopted.adds = true
	for _, level := range []string{"info", "warn"} {
		adopted.mustDeploy(t, r, options("table=t", "bucket=b", "logLevel="+level))
	}

	// A template that would replace the table, though no setting changed.
	w := newFakeAWS()
	w.mustDeploy(t, r, options())
	w.replaces = true
	w.mustFail(t, release(t, "two"), options(), exit.Conflict, "would no longer serve the messages")
	if len(w.plans) != 0 {
		t.Errorf("remaining plans = %v, want none", w.plans)
	}
}

// Settings that a release lacks must not be dropped silently, and another program's stack must be left alone.
func TestUnknownSettingsAndForeignStacksAreRejected(t *testing.T) {
	t.Parallel()
	w, r := newFakeAWS(), release(t, "one")
	remove := func() error {
		_, err := w.deployer(t, func(string) {}).Remove(t.Context(), "Spillway")
		return err
	}
	w.mustDeploy(t, r, options())
	w.stack.outputs["Settings"] = `{"tracing":"true","corsOrigins":"*"}`
	w.mustFail(t, r, options(), exit.Usage, "--set corsOrigins= --set tracing=")
	w.mustDeploy(t, r, options("tracing=", "corsOrigins="))

	w.stack.outputs["Settings"] = `{"data":"destroy"}`
	if err := remove(); exit.CodeOf(err) != exit.Conflict || w.stack == nil {
		t.Errorf("Remove with data=destroy = %v, want a conflict and the stack kept", err)
	}
	w.mustFail(t, r, options(), exit.Usage, "data")
	w.mustDeploy(t, r, options("data=keep"))

	w.stack.outputs = map[string]string{"Url": "https://shop.example"}
	w.mustFail(t, r, options(), exit.Failure, "not a Spillway deployment")
	if err := remove(); err == nil || w.stack == nil {
		t.Errorf("Remove of a foreign stack = %v, want an error and the stack kept", err)
	}
}

// Each command is interrupted at each of its calls, before and after the call takes effect. Rerunning it must finish
// the job.
func TestRerunResumesAfterAnyCall_Slow(t *testing.T) {
	t.Parallel()
	one, two := release(t, "one"), release(t, "two")
	remove := func(t *testing.T, w *fakeAWS) error {
		_, err := w.deployer(t, func(string) {}).Remove(t.Context(), "Spillway")
		if exit.CodeOf(err) == exit.NotFound {
			return nil
		}
		return err
	}
	update := func(r *deploy.Release, set ...string) func(*testing.T, *fakeAWS) error {
		return func(t *testing.T, w *fakeAWS) error {
			_, err := w.deployer(t, func(string) {}).Deploy(t.Context(), r, options(set...))
			return err
		}
	}
	for name, tc := range map[string]struct {
		exists  bool
		command func(*testing.T, *fakeAWS) error
	}{
		"create": {false, update(one)}, "adopt": {false, update(one, "table=t", "bucket=b")}, "update": {true, update(two)}, "remove": {true, remove},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for at := 1; ; at++ {
				for _, done := range []bool{false, true} {
					w, table := newFakeAWS(), ""
					if tc.exists {
						table = w.mustDeploy(t, one, options("logLevel=warn"))
					}
					began := len(w.calls)
					w.broken, w.done = began+at, done
					first := tc.command(t, w)
					if len(w.calls) < w.broken {
						if at < 4 || first != nil {
							t.Errorf("uninterrupted run: %d calls, error %v; want at least 3 calls and no error", at-1, first)
						}
						return
					}
					w.broken = 0
					if err := tc.command(t, w); err != nil {
						t.Fatalf("after call %d, %s (took effect: %v; %v): %v", at, w.calls[began+at-1], done, first, err)
					}
					switch {
					case name == "remove":
						if w.stack != nil {
							t.Errorf("call %d: the stack is still there", at)
						}
					case w.stack == nil || w.stack.outputs["TableName"] == "" || tc.exists && (w.stack.outputs["TableName"] != table || w.stack.parameters["logLevel"] != "warn"):
						t.Errorf("call %d: stack = %+v, want a complete deployment", at, w.stack)
					case name == "adopt" && !strings.Contains(w.objects["policy of b"], "SecureTransport"):
						t.Errorf("call %d: the adopted bucket allows plain HTTP", at)
					}
				}
			}
		})
	}
}

// The error names the first cause, and the next deployment repairs what the failure left behind.
func TestFailedDeploymentIsRepaired(t *testing.T) {
	t.Parallel()
	r, two := release(t, "one"), release(t, "two")
	w := newFakeAWS()
	w.fail = "table limit exceeded"
	w.mustFail(t, r, options(), exit.Conflict, "ROLLBACK_COMPLETE: Table (T): table limit exceeded")
	dry := options()
	dry.DryRun = true
	w.mustFail(t, r, dry, exit.Conflict, "ROLLBACK_COMPLETE")
	table := w.mustDeploy(t, r, options())

	w.fail = "no such role"
	w.mustFail(t, two, options(), exit.Conflict, "no such role")
	w.stack.status = "UPDATE_ROLLBACK_FAILED"
	w.fail = "still no such role"
	w.mustFail(t, two, options(), exit.Conflict, "still no such role")
	w.stack.status = "UPDATE_ROLLBACK_FAILED"
	if got := w.mustDeploy(t, two, options()); got != table {
		t.Errorf("table = %s, want %s", got, table)
	}
	w.stack.status = "DELETE_FAILED"
	w.mustFail(t, two, options(), exit.Conflict, "spillway undeploy")
	w.stack.change("DELETE", "DELETE_COMPLETE", "")
	w.gone[w.stack.id] = w.stack
	w.mustFail(t, two, options(), exit.Conflict, "--set table="+table)
}

// The second deployment waits for the first, or fails because its plan is out of date.
func TestConcurrentDeployments(t *testing.T) {
	t.Parallel()
	w, r := newFakeAWS(), release(t, "one")
	w.mustDeploy(t, r, options())
	w.before["ExecuteChangeSet"] = func(w *fakeAWS) { w.stack.event("Api", "UPDATE_COMPLETE", "") }
	w.mustFail(t, r, options("logLevel=warn"), exit.Conflict, "deploy again")
	w.before["CreateChangeSet"] = func(w *fakeAWS) { w.stack.change("UPDATE", "UPDATE_COMPLETE", "") }
	w.mustFail(t, r, options("logLevel=warn"), exit.Conflict, "another deployment is in progress")

	w.stack.change("UPDATE", "UPDATE_COMPLETE", "")
	var reported []string
	if _, err := w.deployer(t, func(text string) { reported = append(reported, text) }).Deploy(t.Context(), r, options("logLevel=warn")); err != nil {
		t.Fatal(err)
	}
	if len(reported) == 0 || !strings.Contains(reported[0], "waiting") {
		t.Errorf("progress = %q, want it to start with a waiting notice", reported)
	}
	if w.stack.parameters["logLevel"] != "warn" {
		t.Errorf("unexpected logLevel in parameters %v", w.stack.parameters)
	}
}

// After an interrupt, the command reports that the deployment continues.
func TestInterruptReportsThatDeploymentContinues(t *testing.T) {
	t.Parallel()
	w, r := newFakeAWS(), release(t, "one")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	w.before["ExecuteChangeSet"] = func(w *fakeAWS) { w.before["DescribeStacks"] = func(*fakeAWS) { cancel() } }
	reported := ""
	if _, err := w.deployer(t, func(text string) { reported = text }).Deploy(ctx, r, options()); err == nil || !strings.Contains(reported, "continues on its own") {
		t.Errorf("error %v, last progress %q; want an error and a notice that CloudFormation continues", err, reported)
	}
	if w.mustDeploy(t, r, options()) == "" {
		t.Error("the next deployment reported no table")
	}
}

// A dry run leaves nothing behind except the uploaded release.
func TestDryRunChangesNothing(t *testing.T) {
	t.Parallel()
	w, r := newFakeAWS(), release(t, "one")
	o := options()
	o.DryRun = true
	w.mustDeploy(t, r, o)
	if w.stack.status != "DELETE_IN_PROGRESS" || len(w.plans) != 0 {
		t.Errorf("dry run left stack %+v and plans %v, want both deleted", w.stack, w.plans)
	}
	w.mustDeploy(t, r, options()) // at once
	o = options("logLevel=warn")
	o.DryRun = true
	w.mustDeploy(t, r, o)
	if w.stack.parameters["logLevel"] != "info" {
		t.Errorf("unexpected logLevel in parameters %v", w.stack.parameters)
	}
}

// Bucket names can be guessed, and another account's bucket holds foreign code.
func TestForeignCodeBucketIsRejected(t *testing.T) {
	t.Parallel()
	w := newFakeAWS()
	w.buckets["spillway-releases-123456789012-eu-west-1"] = "666666666666"
	w.mustFail(t, release(t, "one"), options(), exit.Failure, "--code-bucket")
	if len(w.objects) != 0 || w.stack != nil {
		t.Errorf("objects %v, stack %v; want neither", w.objects, w.stack)
	}
}

// A request without a response does not prove that the bucket exists.
func TestBucketLookupWithoutResponseIsRepeated(t *testing.T) {
	t.Parallel()
	w := newFakeAWS()
	w.before["HEAD bucket"] = func(*fakeAWS) { panic(http.ErrAbortHandler) }
	w.mustDeploy(t, release(t, "one"), options())
	if calls := strings.Join(w.calls, ", "); !strings.Contains(calls, "HEAD bucket, HEAD bucket, PUT bucket") {
		t.Errorf("got the calls %s, want a second lookup and the bucket's creation", calls)
	}
}

func TestInvalidReleaseIsRejected(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "spillway-aws.zip")
	if _, err := deploy.Open(file); exit.CodeOf(err) != exit.NotFound {
		t.Errorf("Open of a missing file = %v, want not found", err)
	}
	if err := os.WriteFile(file, []byte("PK, but not more"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{file, t.TempDir()} {
		if _, err := deploy.Open(path); err == nil || !strings.Contains(err.Error(), "not a release") {
			t.Errorf("Open(%s) = %v, want it rejected as not a release", path, err)
		}
	}
}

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
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

// release makes one whose functions have that content. more are parameters with their defaults.
func release(t *testing.T, content string, more ...string) *deploy.Release {
	t.Helper()
	dir := t.TempDir()
	parameters := `"codeBucket":{"Type":"String"},"arch":{"Type":"String","Default":"arm64"},"table":{"Type":"String","Default":""},` +
		`"bucket":{"Type":"String","Default":""},"logLevel":{"Type":"String","Default":"info"},"age":{"Type":"Number","Default":"900"}`
	for _, name := range more {
		parameters += fmt.Sprintf(`,%q:{"Type":"Number","Default":"1"}`, name)
	}
	for name, text := range map[string]string{
		"template.json":               `{"Parameters":{` + parameters + `},"Mappings":{"Archives":{"arm64":{"processor":"arm64","produce":"produce-` + content + `.zip"}}}}`,
		"produce-" + content + ".zip": content,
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

// deployed deploys, which must succeed, and gives the table that the API uses then.
func (w *world) deployed(t *testing.T, r *deploy.Release, o deploy.Options) string {
	t.Helper()
	done, err := w.deployer(t, func(string) {}).Deploy(t.Context(), r, o)
	if err != nil {
		t.Fatal(err)
	}
	return done.Outputs["TableName"]
}

func (w *world) refused(t *testing.T, r *deploy.Release, o deploy.Options, code exit.Code, text string) {
	t.Helper()
	_, err := w.deployer(t, func(string) {}).Deploy(t.Context(), r, o)
	if err == nil || exit.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		t.Errorf("error %v (code %d), want code %d and %q", err, exit.CodeOf(err), code, text)
	}
}

// TestLife follows a deployment: what is not given stays, an older release works again, and the store is the same all the time.
func TestLife(t *testing.T) {
	t.Parallel()
	w, first, second := newWorld(), release(t, "one"), release(t, "two", "later")
	table := w.deployed(t, first, options("age=15m", "logLevel=warn"))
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
		if got := w.deployed(t, step.r, step.o); got != table {
			t.Errorf("%s: the table is %s, was %s", step.name, got, table)
		}
		if got := w.stack.parameters; got["logLevel"] != step.level || got["age"] != "900" {
			t.Errorf("%s: the settings are %v", step.name, got)
		}
	}

	before := len(w.calls)
	w.deployed(t, first, options())
	if calls := w.calls[before:]; slices.Contains(calls, "ExecuteChangeSet") || slices.Contains(calls, "PUT object") {
		t.Errorf("nothing to change, but %v", calls)
	}

	done, err := w.deployer(t, func(string) {}).Remove(t.Context(), "Spillway")
	if err != nil || w.stack != nil || done.ByMake {
		t.Errorf("removed: %+v, %v", done, err)
	}
	if want := "age=900 bucket=bucket-of-" + table + " logLevel=info table=" + table; deployed.Text(done.Settings) != want {
		t.Errorf("to deploy it again: %v, want %s", done.Settings, want)
	}
	if got := w.deployed(t, first, deploy.Options{Stack: "Spillway", Set: done.Settings}); got != table {
		t.Errorf("deployed again: the table is %s, was %s", got, table)
	}
	if got := w.deployed(t, second, options()); got != table {
		t.Errorf("updated: the table is %s, was %s", got, table)
	}
}

// TestStoreStays: a live API gets another store only if the table in use is given up by name, whatever template and settings say.
func TestStoreStays(t *testing.T) {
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
			w := newWorld()
			table := w.deployed(t, r, options(tc.first...))
			o := options(tc.then...)
			w.refused(t, r, o, exit.Conflict, table)
			o.ReplaceStore = "other"
			w.refused(t, r, o, exit.Conflict, "--replace-store "+table)
			if got := w.stack.outputs["TableName"]; got != table || len(w.plans) != 0 {
				t.Errorf("the table is %s, was %s; plans: %v", got, table, w.plans)
			}
			o.ReplaceStore = table
			w.deployed(t, r, o)
		})
	}

	adopted := newWorld()
	adopted.adds = true
	for _, level := range []string{"info", "warn"} {
		adopted.deployed(t, r, options("table=t", "bucket=b", "logLevel="+level))
	}

	// A template that would replace the table, though no setting changed.
	w := newWorld()
	w.deployed(t, r, options())
	w.replaces = true
	w.refused(t, release(t, "two"), options(), exit.Conflict, "would no longer serve the messages")
	if len(w.plans) != 0 {
		t.Errorf("plans: %v", w.plans)
	}
}

// TestOtherStacks: what a release does not have as a setting must not be lost in silence, and a stack of another program is left alone.
func TestOtherStacks(t *testing.T) {
	t.Parallel()
	w, r := newWorld(), release(t, "one")
	remove := func() error {
		_, err := w.deployer(t, func(string) {}).Remove(t.Context(), "Spillway")
		return err
	}
	w.deployed(t, r, options())
	w.stack.outputs["Settings"] = `{"tracing":"true","corsOrigins":"*"}`
	w.refused(t, r, options(), exit.Usage, "--set corsOrigins= --set tracing=")
	w.deployed(t, r, options("tracing=", "corsOrigins="))

	w.stack.outputs["Settings"] = `{"data":"destroy"}`
	if err := remove(); exit.CodeOf(err) != exit.Conflict || w.stack == nil {
		t.Errorf("removed, with all messages: %v", err)
	}
	w.refused(t, r, options(), exit.Usage, "data")
	w.deployed(t, r, options("data=keep"))

	w.stack.outputs = map[string]string{"Url": "https://shop.example"}
	w.refused(t, r, options(), exit.Failure, "not a deployment of Spillway")
	if err := remove(); err == nil || w.stack == nil {
		t.Errorf("removed a stack of another program: %v", err)
	}
}

// TestCutOffAnywhere ends each command at each of its calls, before and after that took effect. The same command then finishes it.
func TestCutOffAnywhere(t *testing.T) {
	t.Parallel()
	one, two := release(t, "one"), release(t, "two")
	remove := func(t *testing.T, w *world) error {
		_, err := w.deployer(t, func(string) {}).Remove(t.Context(), "Spillway")
		if exit.CodeOf(err) == exit.NotFound {
			return nil
		}
		return err
	}
	update := func(r *deploy.Release, set ...string) func(*testing.T, *world) error {
		return func(t *testing.T, w *world) error {
			_, err := w.deployer(t, func(string) {}).Deploy(t.Context(), r, options(set...))
			return err
		}
	}
	for name, tc := range map[string]struct {
		exists  bool
		command func(*testing.T, *world) error
	}{
		"create": {false, update(one)}, "adopt": {false, update(one, "table=t", "bucket=b")}, "update": {true, update(two)}, "remove": {true, remove},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for at := 1; ; at++ {
				for _, done := range []bool{false, true} {
					w, table := newWorld(), ""
					if tc.exists {
						table = w.deployed(t, one, options("logLevel=warn"))
					}
					began := len(w.calls)
					w.broken, w.done = began+at, done
					first := tc.command(t, w)
					if len(w.calls) < w.broken {
						if at < 4 || first != nil {
							t.Errorf("only %d calls, %v", at-1, first)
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
						t.Errorf("call %d: %+v", at, w.stack)
					case name == "adopt" && !strings.Contains(w.objects["policy of b"], "SecureTransport"):
						t.Errorf("call %d: the adopted bucket allows plain HTTP", at)
					}
				}
			}
		})
	}
}

// TestAfterFailure: the error tells the first cause, and the next deployment repairs what is left.
func TestAfterFailure(t *testing.T) {
	t.Parallel()
	r, two := release(t, "one"), release(t, "two")
	w := newWorld()
	w.fail = "table limit exceeded"
	w.refused(t, r, options(), exit.Conflict, "ROLLBACK_COMPLETE: Table (T): table limit exceeded")
	dry := options()
	dry.DryRun = true
	w.refused(t, r, dry, exit.Conflict, "ROLLBACK_COMPLETE")
	table := w.deployed(t, r, options())

	w.fail = "no such role"
	w.refused(t, two, options(), exit.Conflict, "no such role")
	w.stack.status = "UPDATE_ROLLBACK_FAILED"
	w.fail = "still no such role"
	w.refused(t, two, options(), exit.Conflict, "still no such role")
	w.stack.status = "UPDATE_ROLLBACK_FAILED"
	if got := w.deployed(t, two, options()); got != table {
		t.Errorf("the table is %s, was %s", got, table)
	}
	w.stack.status = "DELETE_FAILED"
	w.refused(t, two, options(), exit.Conflict, "spillway undeploy")
	w.stack.change("DELETE", "DELETE_COMPLETE", "")
	w.gone[w.stack.id] = w.stack
	w.refused(t, two, options(), exit.Conflict, "--set table="+table)
}

// TestTwoAtOnce: the second one waits for the first, or is told that its plan is out of date.
func TestTwoAtOnce(t *testing.T) {
	t.Parallel()
	w, r := newWorld(), release(t, "one")
	w.deployed(t, r, options())
	w.before["ExecuteChangeSet"] = func(w *world) { w.stack.event("Api", "UPDATE_COMPLETE", "") }
	w.refused(t, r, options("logLevel=warn"), exit.Conflict, "deploy again")
	w.before["CreateChangeSet"] = func(w *world) { w.stack.change("UPDATE", "UPDATE_COMPLETE", "") }
	w.refused(t, r, options("logLevel=warn"), exit.Conflict, "somebody else deploys")

	w.stack.change("UPDATE", "UPDATE_COMPLETE", "")
	var said []string
	if _, err := w.deployer(t, func(text string) { said = append(said, text) }).Deploy(t.Context(), r, options("logLevel=warn")); err != nil {
		t.Fatal(err)
	}
	if len(said) == 0 || !strings.Contains(said[0], "waiting") {
		t.Errorf("it said %q", said)
	}
	if w.stack.parameters["logLevel"] != "warn" {
		t.Errorf("%v", w.stack.parameters)
	}
}

// TestInterrupted: who stops the command is told that it does not stop the deployment.
func TestInterrupted(t *testing.T) {
	t.Parallel()
	w, r := newWorld(), release(t, "one")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	w.before["ExecuteChangeSet"] = func(w *world) { w.before["DescribeStacks"] = func(*world) { cancel() } }
	said := ""
	if _, err := w.deployer(t, func(text string) { said = text }).Deploy(ctx, r, options()); err == nil || !strings.Contains(said, "goes on by itself") {
		t.Errorf("error %v, last said %q", err, said)
	}
	if w.deployed(t, r, options()) == "" {
		t.Error("the next one found no deployment")
	}
}

// TestDryRun changes nothing, and leaves nothing behind but the uploaded release.
func TestDryRun(t *testing.T) {
	t.Parallel()
	w, r := newWorld(), release(t, "one")
	o := options()
	o.DryRun = true
	w.deployed(t, r, o)
	if w.stack.status != "DELETE_IN_PROGRESS" || len(w.plans) != 0 {
		t.Errorf("it left %+v, %v", w.stack, w.plans)
	}
	w.deployed(t, r, options()) // at once
	o = options("logLevel=warn")
	o.DryRun = true
	w.deployed(t, r, o)
	if w.stack.parameters["logLevel"] != "info" {
		t.Errorf("%v", w.stack.parameters)
	}
}

// TestBucketOfAnother: names of buckets can be guessed, and the code in one of another account is somebody else's.
func TestBucketOfAnother(t *testing.T) {
	t.Parallel()
	w := newWorld()
	w.buckets["spillway-releases-123456789012-eu-west-1"] = "666666666666"
	w.refused(t, release(t, "one"), options(), exit.Failure, "--code-bucket")
	if len(w.objects) != 0 || w.stack != nil {
		t.Errorf("%v, %v", w.objects, w.stack)
	}
}

// TestBucketWithoutAnswer: a call that nobody answered does not say that the bucket is there.
func TestBucketWithoutAnswer(t *testing.T) {
	t.Parallel()
	w := newWorld()
	w.before["HEAD bucket"] = func(*world) { panic(http.ErrAbortHandler) }
	w.refused(t, release(t, "one"), options(), exit.Failure, "look for bucket")
	if len(w.objects) != 0 {
		t.Errorf("%v were put", w.objects)
	}
}

func TestNoRelease(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "spillway-aws.zip")
	if _, err := deploy.Open(file); exit.CodeOf(err) != exit.NotFound {
		t.Errorf("no file: %v", err)
	}
	if err := os.WriteFile(file, []byte("PK, but not more"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{file, t.TempDir()} {
		if _, err := deploy.Open(path); err == nil || !strings.Contains(err.Error(), "not a release") {
			t.Errorf("%s: %v", path, err)
		}
	}
}

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/tests/support/fakestores"
)

// fakeAccount is a fake AWS account with at most one stack, which has a table t and a bucket b.
type fakeAccount struct {
	settings string // empty: there is no stack
	region   string
	failed   bool
	deleted  string // the request that deleted a table
	outputs  string // further outputs, as XML
	details  string // further elements of the stack, as XML
	ran      []string
	output   strings.Builder

	terminal                   io.Reader
	endRestoreWindow, dropKeys bool
	// table and bucket replace t and b. replace is the flag -replace-store.
	table, bucket, replace string
	// stores, if not nil, serves the tables, and the buckets that it has.
	stores *fakestores.Account
}

func (w *fakeAccount) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	if w.stores != nil && w.stores.Handles(r) {
		w.stores.ServeHTTP(out, r)
		return
	}
	body, _ := io.ReadAll(r.Body)
	status := "CREATE_COMPLETE"
	if w.failed {
		status = "ROLLBACK_COMPLETE"
	}
	switch request := r.Header.Get("X-Amz-Target") + string(body); {
	case strings.Contains(request, "DeleteTable"):
		w.deleted = request
		_, _ = io.WriteString(out, "{}")
	case strings.Contains(request, "DynamoDB"):
		_, _ = io.WriteString(out, `{"Table":{"TableStatus":"ACTIVE","WarmThroughput":{"WriteUnitsPerSecond":20000}}}`)
	case strings.Contains(request, "DescribeStackEvents"):
		_, _ = io.WriteString(out, `<R><DescribeStackEventsResult><StackEvents><member><ResourceType>AWS::DynamoDB::Table</ResourceType>`+
			`<ResourceStatus>DELETE_SKIPPED</ResourceStatus><PhysicalResourceId>t</PhysicalResourceId></member>`+
			`<member><ResourceType>AWS::Logs::LogGroup</ResourceType><LogicalResourceId>SpillwayLeaderLogs</LogicalResourceId>`+
			`<ResourceStatus>DELETE_SKIPPED</ResourceStatus><PhysicalResourceId>leader-logs</PhysicalResourceId></member></StackEvents></DescribeStackEventsResult></R>`)
	case strings.Contains(request, "DescribeStacks") && w.settings != "":
		_, _ = fmt.Fprintf(out, `<R><DescribeStacksResult><Stacks><member><StackStatus>%s</StackStatus><Outputs><member><OutputKey>TableName</OutputKey><OutputValue>%s</OutputValue></member>`+
			`<member><OutputKey>BucketName</OutputKey><OutputValue>%s</OutputValue></member><member><OutputKey>Settings</OutputKey><OutputValue>%s</OutputValue></member>`+
			`%s</Outputs>%s</member></Stacks></DescribeStacksResult></R>`, status, cmp.Or(w.table, "t"), cmp.Or(w.bucket, "b"), w.settings, w.outputs, w.details)
	case strings.Contains(request, "DescribeStacks"):
		out.WriteHeader(http.StatusBadRequest)
		_, _ = io.WriteString(out, `<R><Error><Code>ValidationError</Code><Message>Stack with id Spillway does not exist</Message></Error></R>`)
	}
}

// run deploys or destroys; after is what happens to the stack when the CDK's command line runs.
func (w *fakeAccount) run(t *testing.T, remove bool, after func(), given ...string) error {
	t.Helper()
	server := httptest.NewServer(w)
	defer server.Close()
	d := &deployment{
		account: deployed.In(aws.Config{Region: fakestores.Region, BaseEndpoint: &server.URL, Credentials: credentials.NewStaticCredentialsProvider("A", "s", "")}),
		given:   make(map[string]string), w: &w.output, cdkArgs: []string{"--force"},
		terminal: w.terminal, endRestoreWindow: w.endRestoreWindow, dropKeys: w.dropKeys, region: w.region, replace: w.replace,
		command: func(_ context.Context, name string, args ...string) error {
			w.ran = append(w.ran, name+" "+strings.Join(args, " "))
			if name == "tools/cdk" && after != nil {
				after()
			}
			if w.failed {
				return errors.New("exit status 1")
			}
			return nil
		},
	}
	for _, g := range given {
		if err := deployed.Flag(func(key, value string) { d.given[key] = value })(g); err != nil {
			t.Fatal(err)
		}
	}
	var err error
	if d.stack, err = d.account.Read(t.Context(), "Spillway"); err != nil {
		t.Fatal(err)
	}
	if remove {
		return d.destroy(t.Context())
	}
	return d.deploy(t.Context())
}

// A deployment without settings keeps the existing ones, builds for the stack's architecture, and prints what it found.
func TestPlainDeployKeepsSettings(t *testing.T) {
	w := &fakeAccount{settings: `{"arch":"amd64","auth":"jwt"}`}
	if err := w.run(t, false, nil, "rateLimit=5"); err != nil {
		t.Fatal(err)
	}
	want := []string{"go run ./tools/functions -zip=false -arch amd64", "tools/cdk deploy -c arch=amd64 -c auth=jwt -c rateLimit=5 --force"}
	if strings.Join(w.ran, "\n") != strings.Join(want, "\n") {
		t.Errorf("ran %q, want %q", w.ran, want)
	}
	if !strings.Contains(w.output.String(), "table t and bucket b") || !strings.Contains(w.output.String(), "deploying with: arch=amd64 auth=jwt rateLimit=5") {
		t.Errorf("unexpected output: %s", &w.output)
	}
}

func TestTagsAndServiceRoleAreKept(t *testing.T) {
	const role = "arn:aws:iam::111122223333:role/deploy"
	w := &fakeAccount{settings: "{}", details: "<RoleARN>" + role + "</RoleARN><Tags><member><Key>cost center</Key><Value>7</Value></member></Tags>"}
	if err := w.run(t, false, nil); err != nil || !slices.Contains(w.ran, "tools/cdk deploy --role-arn="+role+" --tags=cost center=7 --force") {
		t.Errorf("error %v, ran %q", err, w.ran)
	}
	err := w.run(t, true, func() { w.settings = "" })
	if want := `CDK_ARGS='--role-arn=` + role + ` "--tags=cost center=7"'`; err != nil || !strings.Contains(w.output.String(), want) ||
		!strings.HasSuffix(w.ran[len(w.ran)-1], "--role-arn="+role+" --force") {
		t.Errorf("error %v, ran %q, output: %s", err, w.ran, &w.output)
	}
}

const keyA, keyB = "arn:aws:kms:eu-west-1:111122223333:key/a", "arn:aws:kms:eu-west-1:111122223333:key/b"

func TestChangeOfKeyTakesTwoUpdates(t *testing.T) {
	w := &fakeAccount{settings: `{"kmsKey":"` + keyA + `"}`}
	if err := w.run(t, false, nil, "kmsKey="+keyB); err == nil || !strings.Contains(err.Error(), "was not executed") || len(w.ran) != 2 {
		t.Errorf("a first update without effect gives the error %v after running %q", err, w.ran)
	}
	w.ran = nil
	err := w.run(t, false, func() { w.settings = `{"kmsKey":"` + keyA + `","previousKmsKeys":"` + keyB + `"}` }, "kmsKey="+keyB)
	want := []string{
		"tools/cdk deploy -c kmsKey=" + keyA + " -c previousKmsKeys=" + keyB + " --force",
		"tools/cdk deploy -c kmsKey=" + keyB + " -c previousKmsKeys=" + keyA + " --force",
	}
	if err != nil || !slices.Equal(w.ran[1:], want) || !strings.Contains(w.output.String(), "previousKmsKeys keeps "+keyA) {
		t.Errorf("error %v, ran %q, output: %s", err, w.ran, &w.output)
	}
}

func TestDroppingAKeyNeedsConfirmation(t *testing.T) {
	w := &fakeAccount{settings: `{"previousKmsKeys":"` + keyA + `"}`}
	if err := w.run(t, false, nil, "previousKmsKeys="); err == nil || !strings.Contains(err.Error(), "-drop-kms-keys") || len(w.ran) > 0 {
		t.Errorf("error %v after running %q", err, w.ran)
	}
	w.dropKeys = true
	if err := w.run(t, false, nil, "previousKmsKeys="); err != nil || !slices.Contains(w.ran, "tools/cdk deploy --force") {
		t.Errorf("error %v, ran %q", err, w.ran)
	}
}

func TestWarmThroughputIsNeverLowered(t *testing.T) {
	w := &fakeAccount{settings: `{"warmWriteUnits":"8000"}`}
	if err := w.run(t, false, nil, "warmWriteUnits=12000"); err != nil {
		t.Fatal(err)
	}
	if !slices.Contains(w.ran, "tools/cdk deploy -c warmWriteUnits=8000 --force") || !strings.Contains(w.output.String(), "warm throughput of 20000") {
		t.Errorf("ran %q, and printed: %s", w.ran, &w.output)
	}
}

func TestOnlyGivenAndRecordedSettingsReachTheCDK(t *testing.T) {
	for recorded, want := range map[string]string{
		"":   "tools/cdk deploy -c dashboard=true --force", // no stack yet
		"{}": "tools/cdk deploy -c dashboard=true --force",
		`{"recoveryDays":"3","logRetentionDays":"400"}`: "tools/cdk deploy -c dashboard=true -c logRetentionDays=400 -c recoveryDays=3 --force",
	} {
		w := &fakeAccount{settings: recorded}
		if err := w.run(t, false, nil, "dashboard=true"); err != nil {
			t.Fatal(err)
		}
		if !slices.Contains(w.ran, want) {
			t.Errorf("with the settings %q: ran %q, want %q", recorded, w.ran, want)
		}
	}
}

// Switching to the lean preset runs nothing until the user confirms that the restore window ends.
func TestEndingRestoreWindowNeedsConfirmation(t *testing.T) {
	for name, tc := range map[string]struct {
		account *fakeAccount
		fails   string
	}{
		"no terminal": {&fakeAccount{}, "confirm it with -end-restore-window"},
		"declined":    {&fakeAccount{terminal: strings.NewReader("\n")}, "not confirmed"},
		"confirmed":   {account: &fakeAccount{terminal: strings.NewReader("y\n")}},
		"the flag":    {account: &fakeAccount{endRestoreWindow: true}},
	} {
		t.Run(name, func(t *testing.T) {
			w := tc.account
			w.settings = "{}"
			err := w.run(t, false, func() {
				w.outputs = `<member><OutputKey>FunctionUrl</OutputKey><OutputValue>https://f.example/</OutputValue></member>`
			}, "preset=lean")
			if !strings.Contains(w.output.String(), "point-in-time restore") {
				t.Errorf("the output does not say what the preset gives up: %s", &w.output)
			}
			if tc.fails != "" {
				if err == nil || !strings.Contains(err.Error(), tc.fails) || len(w.ran) != 0 {
					t.Errorf("error %v after running %q, want %q before anything runs", err, w.ran, tc.fails)
				}
				return
			}
			if err != nil || !slices.Contains(w.ran, "tools/cdk deploy -c preset=lean --force") {
				t.Errorf("error %v, ran %q", err, w.ran)
			}
			if !strings.HasSuffix(w.output.String(), "bills every request to it.\n  export SPILLWAY_ENDPOINT=https://f.example\n") {
				t.Errorf("the output does not recommend the function URL: %s", &w.output)
			}
		})
	}
}

// The rollback retains the table, so deploy must delete it.
func TestFailedCreationLeavesNoTable(t *testing.T) {
	w := new(fakeAccount)
	err := w.run(t, false, func() { w.settings, w.failed = "{}", true })
	if err == nil || !strings.Contains(w.deleted, `"TableName":"t"`) || !strings.Contains(w.output.String(), "deleted the table t") {
		t.Errorf("got error %v, deleted %q, output: %s", err, w.deleted, &w.output)
	}
}

func TestDestroy(t *testing.T) {
	for name, tc := range map[string]struct {
		settings      string
		given         []string
		runs          int
		prints, fails string
	}{
		"data stays":        {settings: `{"jwtAudience":"a, b"}`, runs: 2, prints: `make deploy CONTEXT='-c bucket=b -c "jwtAudience=a, b" -c table=t'`},
		"of another name":   {settings: `{}`, given: []string{"stack=Spillway"}, runs: 2, prints: `CONTEXT='-c bucket=b -c stack=Spillway -c table=t'`},
		"logs stay":         {settings: `{}`, runs: 2, prints: "deletes one now.\n  leader-logs\n"},
		"nothing is there":  {given: []string{"data=destroy"}, runs: 2},
		"data would go":     {settings: `{"data":"destroy"}`, fails: "all messages would be deleted"},
		"data goes":         {settings: `{"data":"destroy"}`, given: []string{"data=destroy"}, runs: 2},
		"data is destroyed": {settings: `{}`, given: []string{"data=destroy"}, runs: 4, prints: "deploying with: data=destroy"},
	} {
		t.Run(name, func(t *testing.T) {
			w := &fakeAccount{settings: tc.settings}
			err := w.run(t, true, func() {
				if strings.HasPrefix(w.ran[len(w.ran)-1], "tools/cdk destroy") {
					w.settings = ""
				}
			}, tc.given...)
			if tc.fails != "" && (err == nil || !strings.Contains(err.Error(), tc.fails)) || tc.fails == "" && err != nil {
				t.Errorf("error %v, want %q", err, tc.fails)
			}
			if len(w.ran) != tc.runs || !strings.Contains(w.output.String(), tc.prints) {
				t.Errorf("ran %q, output: %s", w.ran, &w.output)
			}
			if slices.Contains(tc.given, "data=destroy") && strings.Contains(w.output.String(), "are kept") {
				t.Errorf("unexpected output: %s", &w.output)
			}
		})
	}
}

func TestRegionWithoutFunctionURLs(t *testing.T) {
	w := &fakeAccount{region: "eu-central-2"}
	err := w.run(t, false, nil, "preset=lean")
	if err == nil || !strings.Contains(err.Error(), "-c functionUrls=false") || len(w.ran) > 0 {
		t.Errorf("error %v after running %q, want one that names the setting before anything runs", err, w.ran)
	}
	if err := w.run(t, false, nil, "preset=lean", "functionUrls=false"); err != nil {
		t.Errorf("with the suggested setting: %v", err)
	}
	w.settings = `{"functionUrls":"true"}`
	w.outputs = "<member><OutputKey>FunctionUrl</OutputKey><OutputValue>https://url.example/</OutputValue></member>"
	if err := w.run(t, false, nil, "logLevel=warn"); err != nil {
		t.Errorf("a stack that has function URLs: %v", err)
	}
}

func TestSwitchToARestoredTable(t *testing.T) {
	w := &fakeAccount{settings: "{}", table: "live", bucket: "bucket", stores: fakestores.New(t), replace: "live"}
	w.stores.Deploy("live", "bucket")
	w.stores.Copy("live", "restored")
	epoch := w.stores.Epoch("restored", "bucket")

	w.stores.Describe("restored", `{"TableStatus":"CREATING"}`)
	if err := w.run(t, false, nil, "table=restored", "bucket=bucket"); err == nil || len(w.ran) > 0 {
		t.Errorf("an unfinished restore gives the error %v after running %q", err, w.ran)
	}
	w.stores.Describe("restored", `{"TableStatus":"ACTIVE"}`)

	// The CDK also succeeds if it executes no change set.
	for _, after := range []string{"live", "restored"} {
		err := w.run(t, false, func() {
			if w.stores.Epoch("restored", "bucket") == epoch {
				t.Error("the CDK runs before the table has new segments")
			}
			w.table = after
		}, "table=restored", "bucket=bucket")
		if chosen := w.stores.Chosen("live", "bucket"); err != nil || chosen != "table "+after {
			t.Errorf("the stack uses table %s, %s is chosen, and the error is %v", after, chosen, err)
		}
	}

	// The original's stack must not empty the bucket now.
	w.table, w.ran = "live", nil
	if err := w.run(t, true, nil, "data=destroy"); err == nil || !strings.Contains(err.Error(), "belongs to table restored") || len(w.ran) > 0 {
		t.Errorf("destroy gives the error %v after running %q", err, w.ran)
	}
}

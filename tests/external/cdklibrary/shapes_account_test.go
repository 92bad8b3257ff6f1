//go:build clients

package cdklibrary_test

import (
	"bytes"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/smithy-go/encoding/cbor" //nolint:staticcheck // its replacement needs the schemas that the SDK keeps private

	"github.com/spillway-mq/spillway/tests/support/fakestores"
)

// account describes deployed stacks, their functions, schedules and alarms, and serves their stores. It denies everything else.
type account struct {
	*cloudFormation
	stores *fakestores.Account
	url    string

	mu sync.Mutex // guards denied
	// denied has the path and the body of each denied request.
	denied []string
}

func newAccount(t *testing.T, templates []*template) *account {
	a := &account{cloudFormation: &cloudFormation{t: t, resources: map[string]*resource{}, names: map[string]any{}}, stores: fakestores.New(t)}
	for _, template := range templates {
		a.deploy(template, nil)
	}
	for _, function := range a.find("", "AWS::Lambda::Function") {
		env := function.environment()
		table, bucket := fmt.Sprint(env["SPILLWAY_TABLE"]), fmt.Sprint(env["SPILLWAY_BUCKET"])
		switch {
		case env["SPILLWAY_CREATED_STORES"] != nil: // the compactor has not run yet
			a.stores.DeployWithoutToken(table, bucket)
		case env["SPILLWAY_HONORS_DELETION_GATE"] != nil:
			a.stores.Deploy(table, bucket)
		default:
			continue
		}
		a.stores.Describe(table, `{"TableStatus":"ACTIVE"}`)
	}
	server := httptest.NewServer(a)
	t.Cleanup(server.Close)
	a.url = server.URL
	return a
}

// run runs the program against the account, and returns what it prints and its exit code.
func (a *account) run(t *testing.T, program string, args ...string) (stdout, stderr string, code int) {
	t.Helper()
	var out, diagnostics bytes.Buffer
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Stdout, cmd.Stderr = &out, &diagnostics
	cmd.Env = []string{
		"HOME=" + t.TempDir(), "AWS_ENDPOINT_URL=" + a.url, "AWS_REGION=" + region, "AWS_EC2_METADATA_DISABLED=true",
		"AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test",
	}
	if err := cmd.Run(); err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatal(err)
	}
	return out.String(), diagnostics.String(), cmd.ProcessState.ExitCode()
}

// takeDenied returns the requests that were denied since the last call.
func (a *account) takeDenied() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	text := strings.Join(a.denied, "\n")
	a.denied = nil
	return text
}

func (a *account) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body))
	form, _ := url.ParseQuery(string(body)) // the other protocols have no field Action
	action := form.Get("Action")
	if result := a.query(action, form.Get("StackName")); result != nil {
		_, _ = fmt.Fprintf(w, "<%sResponse>", action)
		_ = xml.NewEncoder(w).EncodeElement(result, xml.StartElement{Name: xml.Name{Local: action + "Result"}})
		_, _ = fmt.Fprintf(w, "</%sResponse>", action)
		return
	}
	if result := a.describe(r); result != nil {
		_ = json.NewEncoder(w).Encode(result)
		return
	}
	switch handled := a.stores.Handles(r); {
	case strings.HasSuffix(r.URL.Path, "/DescribeAlarms"):
		w.Header().Set("Smithy-Protocol", "rpc-v2-cbor")
		_, _ = w.Write(a.describeAlarms(body))
	case handled && r.URL.Query().Has("versioning"):
		_, _ = io.WriteString(w, "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
	case handled && r.URL.Query().Has("lifecycle"):
		_, _ = io.WriteString(w, "<LifecycleConfiguration></LifecycleConfiguration>")
	case handled:
		a.stores.ServeHTTP(w, r)
	default:
		a.mu.Lock()
		defer a.mu.Unlock()
		a.denied = append(a.denied, r.URL.Path+" "+string(body))
		w.Header().Set("X-Amzn-ErrorType", "AccessDeniedException")
		http.Error(w, "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>", http.StatusForbidden)
	}
}

// describe returns the result of a request for a function, a schedule or a table's backups, or else nil.
func (a *account) describe(r *http.Request) object {
	if strings.HasSuffix(r.Header.Get("X-Amz-Target"), ".DescribeContinuousBackups") {
		return object{"ContinuousBackupsDescription": object{"PointInTimeRecoveryDescription": object{
			"PointInTimeRecoveryStatus": "ENABLED", "RecoveryPeriodInDays": 1, "EarliestRestorableDateTime": time.Now().AddDate(0, 0, -1).Unix(),
		}}}
	}
	parts := append(strings.Split(r.URL.Path, "/"), "", "", "", "")
	if schedule := a.resources[parts[2]]; schedule != nil && parts[1] == "schedules" {
		return object{"State": "ENABLED", "ScheduleExpression": schedule.Properties["ScheduleExpression"], "Target": schedule.Properties["Target"]}
	}
	found := a.resources[parts[3]]
	switch {
	case found == nil:
	case parts[2] == "event-source-mappings":
		return object{"State": "Enabled"}
	case parts[4] == "configuration":
		p := found.Properties
		return object{"FunctionArn": attributeOf(found.id, "Arn"), "Runtime": p["Runtime"], "Timeout": p["Timeout"], "Environment": p["Environment"]}
	case parts[4] == "url":
		for _, u := range a.find("", "AWS::Lambda::Url") {
			if u.Properties["TargetFunctionArn"] == attributeOf(found.id, "Arn") {
				return object{"FunctionUrl": attributeOf(u.id, "FunctionUrl"), "AuthType": u.Properties["AuthType"]}
			}
		}
	}
	return nil
}

//nolint:staticcheck // see the import of cbor
func (a *account) describeAlarms(request []byte) []byte {
	var alarms cbor.List
	for _, alarm := range a.find("", "AWS::CloudWatch::Alarm") {
		if bytes.Contains(request, []byte(alarm.id)) {
			alarms = append(alarms, cbor.Map{"AlarmName": cbor.String(alarm.id), "ActionsEnabled": cbor.Bool(true)})
		}
	}
	return cbor.Encode(cbor.Map{"MetricAlarms": alarms})
}

// query returns the result of a request to STS or CloudFormation, or else nil.
func (a *account) query(action, stackName string) any {
	if action == "GetCallerIdentity" {
		return struct{ Account, Arn string }{accountID, "arn:aws:iam::" + accountID + ":user/test"}
	}
	for _, s := range a.stacks {
		switch {
		case stackName != s.Name && stackName != s.arn:
		case action == "DescribeStacks":
			return describeStack(s)
		case action == "ListStackResources":
			return listResources(s)
		case action == "DescribeStackEvents":
			return struct{}{}
		}
	}
	if action == "ListImports" {
		return struct{}{}
	}
	return nil
}

func describeStack(s *stack) any {
	type parameter struct{ ParameterKey, ParameterValue string }
	type description struct {
		Name        string `xml:"StackName"`
		ID          string `xml:"StackId"`
		Status      string `xml:"StackStatus"`
		Description string
		Parent      string      `xml:"ParentId,omitempty"`
		Root        string      `xml:"RootId,omitempty"`
		Outputs     []output    `xml:"Outputs>member"`
		Parameters  []parameter `xml:"Parameters>member"`
	}
	d := description{Name: s.Name, ID: s.arn, Status: "CREATE_COMPLETE", Description: s.Description, Outputs: s.outputs}
	if s.parent != nil {
		d.Parent, d.Root = s.parent.arn, s.root.arn
	}
	if s.CodeBucket != "" {
		d.Parameters = []parameter{{"codeBucket", s.CodeBucket}}
	}
	return struct {
		Stack description `xml:"Stacks>member"`
	}{d}
}

func listResources(s *stack) any {
	type summary struct {
		Type     string `xml:"ResourceType"`
		Logical  string `xml:"LogicalResourceId"`
		Physical string `xml:"PhysicalResourceId"`
	}
	var list struct {
		Resources []summary `xml:"StackResourceSummaries>member"`
	}
	for logicalID, r := range s.Resources {
		list.Resources = append(list.Resources, summary{r.Type, logicalID, r.id})
	}
	return list
}

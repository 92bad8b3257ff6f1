package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/deploy"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/tests/support/fakestores"
)

// fakeStore adds the table t, the bucket b and the region's other deployments to a fakeAWS.
type fakeStore struct {
	mu      sync.Mutex
	account *fakeAWS
	// left lists what has not been deleted or turned off.
	left                              []string
	construct, otherStacks, functions string
	// importers lists the importing stacks by the name of the export.
	importers map[string][]string
	// broken is the number of the call, from 1, that returns an error; done means that the call still takes effect.
	calls, broken int
	done          bool
	confirm       func() error
	// stores, if not nil, serves the tables, and the buckets that it has.
	stores *fakestores.Account
}

func newFakeStore() *fakeStore {
	w := newFakeAWS()
	w.stack = &fakeStack{id: "arn:stack", status: "CREATE_COMPLETE", outputs: map[string]string{"TableName": "t", "BucketName": "b", "Settings": "{}", "ProviderArn": "p"}}
	return &fakeStore{
		account: w, construct: "Spillway", confirm: func() error { return nil },
		left: []string{"protection", "recovery", "table", "Upload", "Version", "DeleteMarker", "bucket", "logs"},
	}
}

func (f *fakeStore) has(what string) bool { return slices.Contains(f.left, what) }

func (f *fakeStore) remove(what string) {
	f.left = slices.DeleteFunc(f.left, func(s string) bool { return s == what })
}

func (f *fakeStore) ServeHTTP(rw http.ResponseWriter, r *http.Request) {
	if f.stores != nil && f.stores.Handles(r) {
		f.stores.ServeHTTP(rw, r)
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	body, _ := io.ReadAll(r.Body)
	f.calls++
	if f.calls == f.broken {
		rw.WriteHeader(http.StatusBadRequest)
		rw = httptest.NewRecorder()
		if !f.done {
			return
		}
	}
	form, _ := url.ParseQuery(string(body))
	_, target, _ := strings.Cut(r.Header.Get("X-Amz-Target"), ".")
	switch action := form.Get("Action"); {
	case target == "DeleteLogGroup":
		name := strings.Split(string(body), `"`)[3]
		if !f.has(name) {
			http.Error(rw, `{"__type":"ResourceNotFoundException"}`, http.StatusBadRequest)
			return
		}
		f.remove(name)
	case target != "":
		f.table(rw, target)
	case strings.Contains(r.URL.Path, "/functions"):
		_, _ = fmt.Fprintf(rw, `{"Functions":[%s]}`, f.functions)
	case action == "":
		f.bucket(rw, r, string(body))
	case action == "DescribeStacks" && !form.Has("StackName"):
		respond(rw, r, action, "<Stacks>"+f.otherStacks+"</Stacks>", nil)
	case action == "ListImports":
		f.listImports(rw, r, form)
	case action == "ListStackResources":
		const member = "<member><ResourceType>%s</ResourceType><LogicalResourceId>%s</LogicalResourceId><PhysicalResourceId>%s</PhysicalResourceId></member>"
		respond(rw, r, action, fmt.Sprintf("<StackResourceSummaries>"+member+member+member+member+"</StackResourceSummaries>",
			"AWS::DynamoDB::Table", f.construct+"Table0A1B2C3D", "t", "AWS::S3::Bucket", f.construct+"Bucket0A1B2C3D", "b",
			"AWS::IAM::Role", f.construct+"ConsumeRole0A1B2C3D", "r",
			"AWS::Logs::LogGroup", f.construct+"LeaderLogs0A1B2C3D", "logs"), nil)
	default:
		r.Body = io.NopCloser(strings.NewReader(string(body)))
		f.account.ServeHTTP(rw, r)
	}
}

// listImports returns one stack on each page.
func (f *fakeStore) listImports(rw http.ResponseWriter, r *http.Request, form url.Values) {
	export := form.Get("ExportName")
	stacks := f.importers[export]
	if len(stacks) == 0 {
		respond(rw, r, "ListImports", "", &apiError{"ValidationError", "Export '" + export + "' is not imported by any stack."})
		return
	}
	i := max(0, slices.Index(stacks, form.Get("NextToken")))
	page := "<Imports><member>" + stacks[i] + "</member></Imports>"
	if i+1 < len(stacks) {
		page += "<NextToken>" + stacks[i+1] + "</NextToken>"
	}
	respond(rw, r, "ListImports", page, nil)
}

func (f *fakeStore) table(rw http.ResponseWriter, call string) {
	switch {
	case !f.has("table"):
		http.Error(rw, `{"__type":"ResourceNotFoundException"}`, http.StatusBadRequest)
	case call == "DeleteTable" && f.has("protection"):
		http.Error(rw, `{"__type":"ValidationException"}`, http.StatusBadRequest)
	default:
		f.remove(map[string]string{"UpdateTable": "protection", "UpdateContinuousBackups": "recovery", "DeleteTable": "table"}[call])
		_, _ = fmt.Fprintf(rw, `{"Table":{"TableStatus":"ACTIVE","DeletionProtectionEnabled":%t}}`, f.has("protection"))
	}
}

func (f *fakeStore) bucket(rw http.ResponseWriter, r *http.Request, body string) {
	list := func(kinds ...string) { // one entry on each page
		page := ""
		if i := slices.IndexFunc(kinds, f.has); i >= 0 {
			page = fmt.Sprintf("<IsTruncated>true</IsTruncated><%s><Key>k</Key><VersionId>%[1]s</VersionId><UploadId>u</UploadId></%[1]s>", kinds[i])
		}
		_, _ = io.WriteString(rw, "<Result>"+page+"</Result>")
	}
	switch query := r.URL.Query(); {
	case !f.has("bucket"):
		respond(rw, r, "a bucket", "", &apiError{"NoSuchBucket", ""})
	case query.Has("list-type"): // for the deletion gate
		list()
	case strings.HasSuffix(r.URL.Path, blob.OwnerMarkerKey):
		http.Error(rw, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
	case query.Has("uploads"):
		list("Upload")
	case query.Has("versions"):
		list("Version", "DeleteMarker")
	case query.Has("uploadId"):
		f.remove("Upload")
	case query.Has("delete") && f.has("SlowDown"):
		f.remove("SlowDown")
		_, _ = io.WriteString(rw, "<Result><Error><Key>k</Key><Code>SlowDown</Code></Error></Result>")
	case query.Has("delete"):
		_, version, _ := strings.Cut(body, "<VersionId>")
		version, _, _ = strings.Cut(version, "<")
		f.remove(version)
		list()
	default:
		f.remove("bucket")
	}
}

func (f *fakeStore) destroy(t *testing.T) (progress string, err error) {
	server := httptest.NewServer(f)
	defer server.Close()
	cfg := aws.Config{
		Region: "eu-west-1", BaseEndpoint: &server.URL, RetryMaxAttempts: 1, Credentials: credentials.NewStaticCredentialsProvider("A", "s", ""),
	}
	d := deploy.New(cfg, true, func(line string) { progress = line }, time.Millisecond)
	_, err = d.Destroy(t.Context(), "Spillway", func(context.Context, string) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.confirm()
	})
	return progress, err
}

// Whichever call fails, before or after it took effect, the output names what is left and a second run deletes it.
func TestDestroyResumes(t *testing.T) {
	t.Parallel()
	withOldLogs := func() *fakeStore {
		f := newFakeStore()
		f.account.stack.logEvent("SpillwayOldLogs1", "old-logs", "DELETE_SKIPPED")
		f.left = append(f.left, "old-logs")
		return f
	}
	whole := withOldLogs()
	if _, err := whole.destroy(t); err != nil {
		t.Fatal(err)
	}
	for n := range 2 * whole.calls {
		f := withOldLogs()
		f.broken, f.done = n/2+1, n%2 == 1
		last, err := f.destroy(t)
		if err == nil {
			t.Errorf("the failure of call %d was not reported", f.broken)
		}
		if !f.has("protection") && f.has("bucket") && !strings.Contains(last, "bucket b, log group logs, log group old-logs, stack Spillway. To finish") {
			t.Errorf("call %d: %v is left, but the output ends with %q", f.broken, f.left, last)
		}
		if _, err := f.destroy(t); len(f.left) > 0 || f.account.stack != nil {
			t.Errorf("call %d: the second run left %v and the stack %v: %v", f.broken, f.left, f.account.stack, err)
		}
	}
}

func TestDestroyRefusals(t *testing.T) {
	t.Parallel()
	other := func(xml string) func(*fakeStore) {
		return func(f *fakeStore) {
			f.otherStacks = "<member><StackId>arn:other</StackId><StackName>Other</StackName>" + xml + "</member>"
		}
	}
	for name, c := range map[string]struct {
		want    string
		prepare func(*fakeStore)
	}{
		"a service's stack": {"these stacks import from it: Billing", func(f *fakeStore) {
			f.importers = map[string][]string{"Spillway-ProviderArn": {"Billing"}}
		}},
		"importers of several exports": {"import from it: Audit, Billing, Orders; remove", func(f *fakeStore) {
			f.account.stack.outputs["ApiId"] = "a"
			f.importers = map[string][]string{"Spillway-ProviderArn": {"Orders", "Billing"}, "Spillway-ApiId": {"Orders", "Audit"}}
		}},
		"not confirmed":   {"declined", func(f *fakeStore) { f.confirm = func() error { return errors.New("declined") } }},
		"adopted":         {"did not create", func(f *fakeStore) { f.account.stack.outputs["Settings"] = `{"table":"t","bucket":"b"}` }},
		"another program": {"did not create", func(f *fakeStore) { f.construct = "Shop" }},
		"in an output":    {"stack Other", other("<Outputs><member><OutputValue>t</OutputValue></member></Outputs>")},
		"in a parameter":  {"stack Other", other("<Parameters><member><ParameterValue>b</ParameterValue></member></Parameters>")},
		"rolled back":     {"without --delete-data", func(f *fakeStore) { f.account.stack.status, f.account.stack.outputs = "ROLLBACK_COMPLETE", nil }},
		"protected": {"--no-enable-termination-protection --stack-name Spillway", func(f *fakeStore) {
			f.account.stack.protected, f.confirm = true, func() error { return errors.New("asked for confirmation") }
		}},
		"protected during the confirmation": {"termination protection", func(f *fakeStore) {
			f.confirm = func() error { f.account.stack.protected = true; return nil }
		}},
		"in a function": {"function shop", func(f *fakeStore) {
			f.functions = `{"FunctionName":"shop","Environment":{"Variables":{"SPILLWAY_TABLE":"t"}}}`
		}},
	} {
		f := newFakeStore()
		c.prepare(f)
		_, err := f.destroy(t)
		if err == nil || !strings.Contains(err.Error(), c.want) || !slices.Equal(f.left, newFakeStore().left) || f.account.stack == nil {
			t.Errorf("%s: got the error %v with %v left, want %q and no change", name, err, f.left, c.want)
		}
	}
}

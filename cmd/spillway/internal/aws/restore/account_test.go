package restore_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
)

const (
	stackName = "Shop"
	oldTable  = "Shop-Table"
	bucket    = fakes3.BucketName
	region    = "eu-west-1"
)

// account simulates an AWS account with one stack, without a network. Like AWS, it takes a few polls for each operation, and
// rejects updates that change nothing.
type account struct {
	t       *testing.T
	items   *dynamotest.Server
	objects *fakes3.Versioned
	// millis is the time, which only Sleep and the tests advance.
	millis atomic.Int64

	mu     sync.Mutex // guards what follows, and makes each request atomic
	tables map[string]*fakeTable
	// backups has the items of each table by Unix time.
	backups map[string]map[int64][]json.RawMessage
	stack   fakeStack
	// keepDays is the bucket's window, or 0 if it has no versioning.
	keepDays int
	// kmsKey is the stack's key, which the bucket demands of every write.
	kmsKey string
}

type fakeTable struct {
	// busy is the number of descriptions until the table is active.
	busy         int
	status       string
	protected    bool
	ttl, key     string
	recoveryDays int
	warmWrites   int
	tags         map[string]string
}

const codeBucket = "spillway-releases-111122223333-" + region

type fakeStack struct {
	status   string
	table    string
	settings string // empty for a user's own app, which has no outputs
	// parameters is nil unless the stack is from a release. planned has those of the change set.
	parameters, planned map[string]string
	busy, events        int
	honorsGate          bool
	// deletionPolicy is that of the table. fails makes the next update roll back.
	deletionPolicy string
	fails          bool
}

func newAccount(t *testing.T) *account {
	a := &account{
		t: t, items: dynamotest.New(), keepDays: 3, backups: map[string]map[int64][]json.RawMessage{},
		tables: map[string]*fakeTable{oldTable: {
			protected: true, ttl: "ttl", key: "arn:key", recoveryDays: 3, warmWrites: 9000,
			tags: map[string]string{"team": "shop", "aws:cloudformation:stack-name": stackName},
		}},
		stack: fakeStack{
			status: "CREATE_COMPLETE", table: oldTable, settings: "{}", honorsGate: true, deletionPolicy: "Retain",
			parameters: map[string]string{"codeBucket": codeBucket, "rateLimit": "500", "table": "", "bucket": ""},
		},
	}
	a.millis.Store(time.Date(2026, time.January, 31, 12, 0, 0, 0, time.UTC).UnixMilli())
	clock := bucketClock(a.now)
	backend := s3mem.New(s3mem.WithTimeSource(clock))
	must(t, backend.CreateBucket(bucket))
	store := gofakes3.New(backend, gofakes3.WithTimeSource(clock), gofakes3.WithTimeSkewLimit(0), gofakes3.WithLogger(gofakes3.DiscardLog()))
	a.objects = fakes3.NewVersioned(store.Server(), a.now)
	a.createTable(oldTable)
	return a
}

// bucketClock dates the objects, by which the deletion gate measures its waits.
type bucketClock func() time.Time

func (c bucketClock) Now() time.Time                  { return c() }
func (c bucketClock) Since(t time.Time) time.Duration { return c().Sub(t) }

func (a *account) now() time.Time { return time.UnixMilli(a.millis.Load()).UTC() }

func (a *account) sleep(ctx context.Context, d time.Duration) error {
	a.millis.Add(d.Milliseconds())
	return context.Cause(ctx)
}

// call is one request to AWS.
type call struct {
	// name is the operation, or for S3 the method and the key.
	name string
	// apply lets the request take effect.
	apply func() *httptest.ResponseRecorder
	// fail returns an error response.
	fail func(status int, code string) *httptest.ResponseRecorder
}

func (c call) writes() bool {
	return !slices.ContainsFunc([]string{"Describe", "List", "Get", "BatchGet", "Query", "Scan", "GET", "HEAD"}, func(verb string) bool {
		return strings.HasPrefix(c.name, verb)
	})
}

// config returns the configuration of a process. Its requests pass through intercept, one at a time, unless that is nil.
func (a *account) config(intercept func(call) *httptest.ResponseRecorder) aws.Config {
	return aws.Config{
		Region: region, BaseEndpoint: aws.String("http://127.0.0.1"), RetryMaxAttempts: 1,
		Credentials: credentials.NewStaticCredentialsProvider("dummy", "dummy", ""),
		HTTPClient: smithyhttp.ClientDoFunc(func(r *http.Request) (*http.Response, error) {
			c := a.parse(r)
			a.mu.Lock()
			defer a.mu.Unlock()
			if err := r.Context().Err(); err != nil {
				return nil, err
			}
			if intercept == nil {
				return c.apply().Result(), nil
			}
			return intercept(c).Result(), nil
		}),
	}
}

// apiError is the code of an error response.
type apiError string

func (a *account) parse(r *http.Request) call {
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body)
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	r.Header.Set("Content-Length", fmt.Sprint(len(body)))
	_, operation, isDynamoDB := strings.Cut(r.Header.Get("X-Amz-Target"), ".")
	form, _ := url.ParseQuery(string(body))
	errorFormat, handle := `<Error><Code>%s</Code><Message>%s</Message></Error>`, func() any { return a.s3(r) }
	c := call{name: r.Method + " " + strings.TrimPrefix(r.URL.Path, "/"+bucket+"/")}
	switch {
	case isDynamoDB:
		c.name, errorFormat, handle = operation, `{"__type":%q,"message":%q}`, func() any { return a.dynamodb(operation, body) }
	case strings.HasSuffix(r.URL.Path, "/configuration"):
		c.name, errorFormat, handle = "GetFunctionConfiguration", `{"__type":%q,"message":%q}`, a.function
	case r.URL.Path == "/":
		c.name, errorFormat, handle = form.Get("Action"), "<ErrorResponse>"+errorFormat+"</ErrorResponse>", func() any { return a.cloudformation(form) }
	}
	c.fail = func(status int, code string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		w.WriteHeader(status)
		_, _ = fmt.Fprintf(w, errorFormat, code, "the request failed")
		return w
	}
	c.apply = func() *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		switch response := handle().(type) {
		case *httptest.ResponseRecorder:
			return response
		case apiError:
			return c.fail(http.StatusBadRequest, string(response))
		case string:
			_, _ = w.WriteString(response)
		default:
			_ = json.NewEncoder(w).Encode(response)
		}
		return w
	}
	return c
}

func (a *account) s3(r *http.Request) any {
	switch query := r.URL.Query(); {
	case query.Has("versioning") && a.keepDays == 0:
		return "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>"
	case query.Has("lifecycle"):
		return fmt.Sprintf("<LifecycleConfiguration><Rule><ID>expire</ID><Status>Enabled</Status><NoncurrentVersionExpiration>"+
			"<NoncurrentDays>%d</NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>", a.keepDays)
	}
	w := httptest.NewRecorder()
	fakes3.DemandKey(a.objects, a.kmsKey).ServeHTTP(w, r)
	return w
}

type object = map[string]any

func (a *account) function() any {
	env := object{"SPILLWAY_TABLE": a.stack.table, "SPILLWAY_BUCKET": bucket}
	if a.kmsKey != "" {
		env["SPILLWAY_KMS_KEY"] = a.kmsKey
	}
	if a.stack.honorsGate {
		env["SPILLWAY_HONORS_DELETION_GATE"] = "true"
	}
	return object{"Environment": object{"Variables": env}}
}

// tableRequest has the fields of all requests to DynamoDB's control plane.
type tableRequest struct {
	TableName, ResourceArn, SourceTableName, TargetTableName string
	RestoreDateTime                                          float64
	DeletionProtectionEnabled                                *bool
	SSESpecification                                         *struct{ KMSMasterKeyID string }
	WarmThroughput                                           *struct{ WriteUnitsPerSecond int }
	TimeToLiveSpecification                                  struct{ AttributeName string }
	PointInTimeRecoverySpecification                         struct{ RecoveryPeriodInDays int }
	Tags                                                     []struct{ Key, Value string }
}

func (a *account) dynamodb(operation string, body []byte) any {
	var in tableRequest
	if err := json.Unmarshal(body, &in); err != nil {
		a.t.Error(err)
	}
	name := in.TableName + in.SourceTableName + strings.TrimPrefix(in.ResourceArn, "arn:")
	table := a.tables[name]
	switch {
	case name == "": // a transaction or a batch
	case table == nil:
		return apiError("ResourceNotFoundException")
	case operation == "DescribeTable":
		return table.describe(name)
	case table.status == "CREATING":
		return apiError("ResourceNotFoundException")
	case operation == "RestoreTableToPointInTime":
		return a.restoreTable(in)
	default:
		if response := a.configure(table, operation, in); response != nil {
			return response
		}
	}
	return a.callItems(operation, body)
}

func (t *fakeTable) describe(name string) object {
	if t.busy == 0 {
		t.status = "ACTIVE"
	}
	t.busy = max(t.busy-1, 0)
	description := object{
		"TableName": name, "TableArn": "arn:" + name, "TableStatus": t.status, "TableSizeBytes": 10 << 30, "DeletionProtectionEnabled": t.protected,
		"BillingModeSummary": object{"BillingMode": "PAY_PER_REQUEST"}, "WarmThroughput": object{"WriteUnitsPerSecond": t.warmWrites},
	}
	if t.key != "" {
		description["SSEDescription"] = object{"KMSMasterKeyArn": t.key}
	}
	return object{"Table": description}
}

// configure reads or changes a table's settings. It returns nil for any other operation.
func (a *account) configure(t *fakeTable, operation string, in tableRequest) any {
	enabled := map[bool]string{true: "ENABLED", false: "DISABLED"}
	switch operation {
	case "DescribeContinuousBackups":
		return object{"ContinuousBackupsDescription": object{"PointInTimeRecoveryDescription": object{
			"PointInTimeRecoveryStatus": enabled[t.recoveryDays > 0], "RecoveryPeriodInDays": t.recoveryDays,
			"EarliestRestorableDateTime": a.now().AddDate(0, 0, -t.recoveryDays).Unix(), "LatestRestorableDateTime": a.now().Add(-backupLag).Unix(),
		}}}
	case "DescribeTimeToLive":
		return object{"TimeToLiveDescription": object{"TimeToLiveStatus": enabled[t.ttl != ""], "AttributeName": t.ttl}}
	case "ListTagsOfResource":
		var tags []object
		for key, value := range t.tags {
			tags = append(tags, object{"Key": key, "Value": value})
		}
		return object{"Tags": tags}
	case "UpdateContinuousBackups":
		t.recoveryDays = in.PointInTimeRecoverySpecification.RecoveryPeriodInDays
	case "UpdateTimeToLive":
		if t.ttl != "" {
			return apiError("ValidationException")
		}
		t.ttl = in.TimeToLiveSpecification.AttributeName
	case "TagResource":
		for _, tag := range in.Tags {
			if strings.HasPrefix(tag.Key, "aws:") {
				return apiError("ValidationException")
			}
			t.tags[tag.Key] = tag.Value
		}
	case "UpdateTable":
		return t.update(in)
	case "DeleteTable":
		a.t.Error("a table is deleted")
	default:
		return nil
	}
	return object{}
}

func (t *fakeTable) update(in tableRequest) any {
	switch {
	case t.status == "UPDATING":
		return apiError("ResourceInUseException")
	case in.DeletionProtectionEnabled != nil && *in.DeletionProtectionEnabled != t.protected:
		t.protected = !t.protected
	case in.SSESpecification != nil && in.SSESpecification.KMSMasterKeyID != t.key:
		t.key = in.SSESpecification.KMSMasterKeyID
	case in.WarmThroughput != nil && in.WarmThroughput.WriteUnitsPerSecond > t.warmWrites:
		t.warmWrites = in.WarmThroughput.WriteUnitsPerSecond
	default:
		return apiError("ValidationException")
	}
	t.status, t.busy = "UPDATING", 1
	return object{}
}

// backupLag is how far the latest restorable time is behind.
const backupLag = 5 * time.Minute

// backUp makes the current state of the stack's table restorable, and returns its time.
func (a *account) backUp() time.Time {
	at := a.now().Add(time.Second).Truncate(time.Second)
	a.millis.Store(at.UnixMilli())
	var page struct{ Items []json.RawMessage }
	if err := json.NewDecoder(a.callItems("Scan", fmt.Appendf(nil, `{"TableName":%q}`, a.stack.table)).Body).Decode(&page); err != nil {
		a.t.Fatal(err)
	}
	a.backups[a.stack.table] = map[int64][]json.RawMessage{at.Unix(): page.Items}
	return at
}

func (a *account) restoreTable(in tableRequest) any {
	items, ok := a.backups[in.SourceTableName][int64(in.RestoreDateTime)]
	switch {
	case a.tables[in.TargetTableName] != nil:
		return apiError("TableAlreadyExistsException")
	case !ok || a.now().Add(-backupLag).Unix() < int64(in.RestoreDateTime):
		return apiError("InvalidRestoreTimeException")
	}
	a.createTable(in.TargetTableName)
	for _, item := range items {
		a.callItems("PutItem", fmt.Appendf(nil, `{"TableName":%q,"Item":%s}`, in.TargetTableName, item))
	}
	a.tables[in.TargetTableName] = &fakeTable{status: "CREATING", busy: 2, warmWrites: 4000, tags: map[string]string{}}
	return object{}
}

func (a *account) createTable(name string) {
	cfg := a.config(nil)
	cfg.HTTPClient = smithyhttp.ClientDoFunc(func(r *http.Request) (*http.Response, error) {
		w := httptest.NewRecorder()
		a.items.ServeHTTP(w, r)
		return w.Result(), nil
	})
	if err := dynamometa.CreateTable(a.t.Context(), dynamodb.NewFromConfig(cfg), name); err != nil {
		a.t.Error(err)
	}
}

func (a *account) callItems(operation string, body []byte) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(a.t.Context(), http.MethodPost, "/", bytes.NewReader(body))
	r.Header.Set("X-Amz-Target", "DynamoDB_20120810."+operation)
	w := httptest.NewRecorder()
	a.items.ServeHTTP(w, r)
	return w
}

func (a *account) cloudformation(form url.Values) any {
	s, action, result := &a.stack, form.Get("Action"), ""
	switch action {
	case "DescribeStacks":
		result = s.describe()
	case "ListStackResources":
		for _, name := range []string{"Produce", "Consume", "Leader", "Compactor"} {
			result += "<member><ResourceType>AWS::Lambda::Function</ResourceType><PhysicalResourceId>" + name + "</PhysicalResourceId>" +
				"<LogicalResourceId>Spillway" + name + "0A1B2C3D</LogicalResourceId></member>"
		}
		result = "<StackResourceSummaries>" + result + "</StackResourceSummaries>"
	case "CreateChangeSet":
		if form.Get("UsePreviousTemplate") != "true" || s.busy > 0 {
			return apiError("ValidationError")
		}
		s.plan(form)
		result = "<Id>plan</Id><StackId>" + stackName + "</StackId>"
	case "DescribeChangeSet":
		result = "<Status>CREATE_COMPLETE</Status><Changes><member><ResourceChange><Action>Remove</Action><LogicalResourceId>Table</LogicalResourceId>" +
			"<ResourceType>AWS::DynamoDB::Table</ResourceType><PolicyAction>" + s.deletionPolicy + "</PolicyAction></ResourceChange></member></Changes>"
	case "ExecuteChangeSet": // a repeated request has the same token
		if s.busy == 0 {
			s.status, s.busy = "UPDATE_IN_PROGRESS", 2
			s.events++
		}
	case "DescribeStackEvents":
		result = fmt.Sprintf("<StackEvents><member><EventId>%d</EventId></member></StackEvents>", s.events)
	case "DeleteChangeSet":
	default:
		return apiError("InvalidAction")
	}
	return fmt.Sprintf("<%[1]sResponse><%[1]sResult>%s</%[1]sResult></%[1]sResponse>", action, result)
}

// plan gives a parameter that the request omits its default, which is empty.
func (s *fakeStack) plan(form url.Values) {
	s.planned = map[string]string{}
	for i := range len(s.parameters) {
		member := fmt.Sprintf("Parameters.member.%d.", i+1)
		key := form.Get(member + "ParameterKey")
		s.planned[key] = form.Get(member + "ParameterValue")
		if form.Get(member+"UsePreviousValue") == "true" {
			s.planned[key] = s.parameters[key]
		}
	}
}

func (s *fakeStack) describe() string {
	switch {
	case s.busy == 1 && s.fails:
		s.status, s.fails = "UPDATE_ROLLBACK_COMPLETE", false
	case s.busy == 1:
		s.status, s.parameters, s.table = "UPDATE_COMPLETE", s.planned, s.planned["table"]
	}
	s.busy = max(s.busy-1, 0)
	members := func(kind string, values map[string]string) (text string) {
		for _, key := range slices.Sorted(maps.Keys(values)) {
			text += fmt.Sprintf("<member><%[1]sKey>%s</%[1]sKey><%[1]sValue>%[3]s</%[1]sValue></member>", kind, key, values[key])
		}
		return fmt.Sprintf("<%[1]ss>%s</%[1]ss>", kind, text)
	}
	var outputs map[string]string
	if s.settings != "" {
		outputs = map[string]string{"TableName": s.table, "BucketName": bucket, "Settings": s.settings}
	}
	return fmt.Sprintf("<Stacks><member><StackName>%[1]s</StackName><StackId>%[1]s</StackId><StackStatus>%s</StackStatus>%s%s</member></Stacks>",
		stackName, s.status, members("Output", outputs), members("Parameter", s.parameters))
}

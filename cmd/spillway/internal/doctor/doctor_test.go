package doctor_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

var now = time.Date(2026, 11, 30, 12, 0, 0, 0, time.UTC)

const policy = `{"Version":"2012-10-17","Statement":[{"Action":"s3:*","Condition":{"Bool":{"aws:SecureTransport":"false"}},"Effect":"Deny",` +
	`"Principal":{"AWS":"*"},"Resource":["arn:aws:s3:::bucket","arn:aws:s3:::bucket/*"]}]}`

func fact[T any](v T) doctor.Fact[T] { return doctor.Fact[T]{Value: v} }

func trouble[T any](kind doctor.TroubleKind, text string) doctor.Fact[T] {
	return doctor.Fact[T]{Failure: &doctor.LookupError{Kind: kind, Text: text}}
}

// healthy returns the facts of a correct deployment.
func healthy() *doctor.Facts {
	f := &doctor.Facts{
		Now: now, Program: "v0.0.0-20261130101112-0123456789ab", Region: "eu-west-1",
		Caller: fact(doctor.Caller{Account: "1", ARN: "arn:aws:iam::1:user/u"}),
		Skew:   fact(2 * time.Second),
		Stack: fact(doctor.Stack{
			Name: "Spillway", Status: "UPDATE_COMPLETE", Version: "v1.2-3-g0123456", Changed: now.Add(-time.Hour), NeedsRestore: true, NeedsOnDemand: true,
		}),
		API: doctor.API{URL: "https://x.example", Same: fact(true), Probes: map[doctor.Function]doctor.Fact[string]{}},

		TableName: "table", Table: fact(doctor.Table{Keys: "pk:S HASH, sk:S RANGE", Status: "ACTIVE", OnDemand: true, DeletionProtection: true}),
		TTL: fact("ttl"), RecoveryDays: fact(7), Format: fact(storeformat.Writes),
		BucketName: "bucket", Bucket: fact(struct{}{}), Blocked: fact(true), Encryption: fact("AES256"), Policy: fact(policy), Versions: fact(true),
		Lifecycle: fact([]doctor.Rule{{ID: "abort", Enabled: true, AbortDays: 1}}),
		Gate:      fact(doctor.Gate{State: bucketowner.StateOpen}), Kept: kept(7, 7),
		LeaderRan: fact(now.Add(-time.Minute)), Invoke: fact(true), Concurrency: fact(1000),
		Functions: map[doctor.Function]doctor.Fact[doctor.Lambda]{}, Schedules: map[doctor.Function]doctor.Fact[doctor.Schedule]{},
		Refused: map[doctor.Function]doctor.Fact[[]doctor.Permission]{},
	}
	for _, fn := range doctor.All() {
		want := doctor.ExpectedOf(fn)
		f.Functions[fn] = fact(doctor.Lambda{
			Name: string(fn), ARN: "arn:" + string(fn), Role: "role-" + string(fn), State: "Active", LastUpdate: "Successful",
			Runtime: "provided.al2023", Arch: "arm64", Timeout: want.Timeout, Table: "table", Bucket: "bucket",
		})
		f.Refused[fn] = fact([]doctor.Permission(nil))
		if want.Rate != "" {
			f.Schedules[fn] = fact(doctor.Schedule{
				Name: string(fn), State: "ENABLED", Rate: want.Rate, Target: "arn:" + string(fn), Input: `{"source":"aws.scheduler"}`,
			})
		} else {
			f.API.Probes[fn] = fact("")
		}
	}
	f.API.Probes[doctor.Leader] = fact("")
	f.API.Setup = fact(wire.Setup{DefaultRetention: true, DefaultBacklogLimit: true})
	alarms := map[string]doctor.Alarm{}
	for _, id := range doctor.Alarms() {
		alarms[id] = doctor.Alarm{Name: id, State: "OK", ActionsOn: true}
	}
	f.Alarms = fact(alarms)
	return f
}

// lean returns a function that turns the facts into those of a healthy lean stack, seen by a caller who may use only its
// function URL, and then applies change.
func lean(change func(*doctor.Facts)) func(*doctor.Facts) {
	return func(f *doctor.Facts) {
		f.Stack.Value.NeedsRestore, f.Stack.Value.EssentialAlarms = false, true
		f.RecoveryDays, f.Versions, f.Invoke = fact(0), fact(false), fact(false)
		f.API.URL = "https://abc.lambda-url.eu-west-1.on.aws"
		f.URLs = &doctor.FunctionURLs{AuthTypes: map[doctor.Function]doctor.Fact[string]{doctor.Consume: fact("AWS_IAM"), doctor.SQS: fact("NONE")}}
		for _, fn := range doctor.All() {
			edit(fn, func(l *doctor.Lambda) { l.BulkMetrics, l.ServesURL = true, fn == doctor.Consume || fn == doctor.SQS })(f)
		}
		ok := doctor.Alarm{State: "OK", ActionsOn: true}
		f.Alarms = fact(map[string]doctor.Alarm{"LeaderNotRun": ok, "Problems": ok, "ApiErrors": ok})
		change(f)
	}
}

func TestLeanStackHasOneLineAboutRestore(t *testing.T) {
	t.Parallel()
	f := healthy()
	lean(func(*doctor.Facts) {})(f)
	lines := slices.DeleteFunc(doctor.Examine(f), func(f doctor.Finding) bool { return f.Check != "table.recovery" && f.Check != "bucket.versions" })
	if len(lines) != 1 || !strings.Contains(lines[0].Message, "there is no restore window") {
		t.Errorf("findings = %+v, want one that says that there is no restore window", lines)
	}
}

// At its URL, consume does the work of produce and the leader.
func TestRightsOfConsumeCoverEveryRoute(t *testing.T) {
	t.Parallel()
	flatten := func(rights ...[]doctor.Right) (out []string) {
		for _, r := range slices.Concat(rights...) {
			for _, action := range r.Actions {
				out = append(out, r.On+" "+action)
			}
		}
		return slices.Compact(slices.Sorted(slices.Values(out)))
	}
	consume := doctor.ExpectedOf(doctor.Consume).Rights
	want := flatten(consume, doctor.ExpectedOf(doctor.Produce).Rights, doctor.ExpectedOf(doctor.Leader).Rights)
	if got := flatten(consume); !slices.Equal(got, want) {
		t.Errorf("rights = %q, want %q", got, want)
	}
}

func TestHealthyDeploymentPassesAllChecks(t *testing.T) {
	t.Parallel()
	list := doctor.Examine(healthy())
	for _, f := range list {
		if f.Status != doctor.OK || f.Fix != "" || f.Message == "" {
			t.Errorf("finding = %+v, want OK with a message and no fix", f)
		}
	}
	if len(list) < 30 {
		t.Errorf("got %d findings, want at least 30", len(list))
	}
}

// edit changes one function's facts.
func edit(fn doctor.Function, change func(*doctor.Lambda)) func(*doctor.Facts) {
	return func(f *doctor.Facts) {
		l := f.Functions[fn]
		change(&l.Value)
		f.Functions[fn] = l
	}
}

// reschedule changes one schedule's facts.
func reschedule(fn doctor.Function, change func(*doctor.Schedule)) func(*doctor.Facts) {
	return func(f *doctor.Facts) {
		s := f.Schedules[fn]
		change(&s.Value)
		f.Schedules[fn] = s
	}
}

// withSource adds an SQS source with one alarm.
func withSource(state, alarmState string) func(*doctor.Facts) {
	return func(f *doctor.Facts) {
		f.Sources = append(f.Sources, fact(doctor.Source{UUID: "1234", State: state}))
		f.SourceAlarms = append(f.SourceAlarms, doctor.Alarm{State: alarmState})
	}
}

// Each misconfiguration must produce exactly the listed findings, apart from those that are OK.
func TestMisconfigurationsAreReported(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		breaks   func(*doctor.Facts)
		want     string // comma-separated "status check" pairs, in order
		wantText string // in a message or fix
	}{
		"no credentials":      {func(f *doctor.Facts) { f.Caller = trouble[doctor.Caller](doctor.NotLookedUp, "set AWS_PROFILE") }, "fail caller", "set AWS_PROFILE"},
		"expired credentials": {func(f *doctor.Facts) { f.Caller = trouble[doctor.Caller](doctor.Denied, "ExpiredToken") }, "fail caller", "ExpiredToken"},
		"clock a bit behind":  {func(f *doctor.Facts) { f.Skew = fact(40 * time.Second) }, "warn clock", "40s behind"},
		"clock ahead":         {func(f *doctor.Facts) { f.Skew = fact(-time.Hour) }, "fail clock", "1h0m0s ahead"},
		"no clock":            {func(f *doctor.Facts) { f.Skew = trouble[time.Duration](doctor.Failed, "no date") }, "unknown clock", "no date"},

		"no stack":            {func(f *doctor.Facts) { f.Stack = trouble[doctor.Stack](doctor.Absent, "") }, "fail stack, unknown version", "--stack"},
		"no stack named":      {func(f *doctor.Facts) { f.Stack = trouble[doctor.Stack](doctor.NotLookedUp, "give --stack") }, "unknown stack, unknown version", "give --stack"},
		"stack changing":      {func(f *doctor.Facts) { f.Stack.Value.Status = "UPDATE_IN_PROGRESS" }, "warn stack", "wait"},
		"stack failed":        {func(f *doctor.Facts) { f.Stack.Value.Status = "UPDATE_ROLLBACK_COMPLETE" }, "fail stack", "describe-stack-events"},
		"stack undeletable":   {func(f *doctor.Facts) { f.Stack.Value.Status = "DELETE_FAILED" }, "fail stack", "DELETE_FAILED"},
		"another stack's URL": {func(f *doctor.Facts) { f.Stack.Value.OtherEndpoint = true }, "warn stack", "https://x.example is not one of its URLs"},
		"other version":       {func(f *doctor.Facts) { f.Stack.Value.Version = "v1.1" }, "warn version", "v1.1"},
		"unknown version":     {func(f *doctor.Facts) { f.Stack.Value.Version = "devel" }, "unknown version", "devel"},
		"topics without retention": {func(f *doctor.Facts) {
			f.API.Topics.Value.NoRetention = wire.MissingSetting{Count: 3, Examples: []string{"a", "b"}}
		}, "warn topics.retention", "3 topics have no retention, so messages are kept forever: a, b and 1 more"},
		"no defaults": {func(f *doctor.Facts) { f.API.Setup = fact(wire.Setup{}) }, "warn defaults.retention, warn defaults.backlog", "defaultMaxBacklogBytes"},
		"topics not read": {
			func(f *doctor.Facts) { f.API.Topics.Failure = &doctor.LookupError{Kind: doctor.Denied} },
			"unknown topics.retention, unknown topics.backlog, unknown subscriptions.failures", "execute-api:Invoke",
		},
		"no alarm topic": {func(f *doctor.Facts) {
			f.Alarms.Value["ApiErrors"] = doctor.Alarm{State: "OK", ActionsOn: true, NoActions: true}
		}, "warn alarms.topic", "alarmTopic"},
		"other API":          {func(f *doctor.Facts) { f.API.Same = fact(false) }, "warn api.document", ""},
		"function unhealthy": {func(f *doctor.Facts) { f.API.Probes[doctor.Consume] = fact("corrupt") }, "fail api.consume", "corrupt"},
		"API rejects requests": {func(f *doctor.Facts) {
			f.API.Probes[doctor.Produce] = trouble[string](doctor.Denied, "Forbidden")
			f.Invoke = fact(false)
		}, "fail api.produce, fail rights.caller", "execute-api:Invoke"},
		"API is not there": {func(f *doctor.Facts) { f.API.Probes[doctor.Leader] = trouble[string](doctor.Failed, "no such host") }, "fail api.leader", "no such host"},
		"no URL": {func(f *doctor.Facts) {
			for fn := range f.API.Probes {
				f.API.Probes[fn] = trouble[string](doctor.NotLookedUp, "give --endpoint")
			}
			f.API.Same = trouble[bool](doctor.NotLookedUp, "give --endpoint")
		}, "unknown api.produce, unknown api.consume, unknown api.leader, unknown api.document", "give --endpoint"},

		"no table":          {func(f *doctor.Facts) { f.Table = trouble[doctor.Table](doctor.Absent, "") }, "fail table", "does not exist"},
		"table in secret":   {func(f *doctor.Facts) { f.Table = trouble[doctor.Table](doctor.Denied, "") }, "unknown table", "dynamodb:DescribeTable"},
		"table archived":    {func(f *doctor.Facts) { f.Table.Value.Status = "ARCHIVING" }, "fail table", "ARCHIVING"},
		"other table":       {func(f *doctor.Facts) { f.Table.Value.Keys = "id:S HASH" }, "fail table.keys", "id:S HASH"},
		"provisioned":       {func(f *doctor.Facts) { f.Table.Value.OnDemand = false }, "warn table.billing", "PAY_PER_REQUEST"},
		"not protected":     {func(f *doctor.Facts) { f.Table.Value.DeletionProtection = false }, "warn table.protection", "--deletion-protection-enabled"},
		"newer format":      {func(f *doctor.Facts) { f.Format.Value++ }, "fail format", "upgrade Spillway"},
		"TTL off":           {func(f *doctor.Facts) { f.TTL = fact("") }, "fail table.ttl", "update-time-to-live --table-name table"},
		"TTL elsewhere":     {func(f *doctor.Facts) { f.TTL = fact("expires") }, "fail table.ttl", `"expires"`},
		"TTL in secret":     {func(f *doctor.Facts) { f.TTL = trouble[string](doctor.Denied, "") }, "unknown table.ttl", "dynamodb:DescribeTimeToLive"},
		"no recovery":       {func(f *doctor.Facts) { f.RecoveryDays = fact(0) }, "warn table.recovery", "PointInTimeRecoveryEnabled=true"},
		"no restore window": {func(f *doctor.Facts) { f.RecoveryDays, f.Versions = fact(0), fact(false) }, "warn table.recovery, warn bucket.versions", ""},
		"no bucket":         {func(f *doctor.Facts) { f.Bucket = trouble[struct{}](doctor.Absent, "") }, "fail bucket", "does not exist"},
		"bucket in secret":  {func(f *doctor.Facts) { f.Bucket = trouble[struct{}](doctor.Denied, "") }, "unknown bucket", "s3:ListBucket"},
		"another table's":   {func(f *doctor.Facts) { f.Pair = fact("it is another table's") }, "fail bucket.table", "of one deployment"},
		"pair in secret":    {func(f *doctor.Facts) { f.Pair = trouble[string](doctor.Denied, "") }, "unknown bucket.table", "s3:GetObject"},
		"public":            {func(f *doctor.Facts) { f.Blocked = fact(false) }, "fail bucket.public", "put-public-access-block"},
		"no block":          {func(f *doctor.Facts) { f.Blocked = trouble[bool](doctor.Absent, "") }, "fail bucket.public", "put-public-access-block"},
		"no encryption":     {func(f *doctor.Facts) { f.Encryption = trouble[string](doctor.Absent, "") }, "warn bucket.encryption", ""},
		"a key of KMS": {func(f *doctor.Facts) {
			f.Stack.Value.HasSettings, f.Encryption, f.BucketKey = true, fact("aws:kms"), "k"
		}, "warn bucket.encryption", "KMS"},
		"no policy":        {func(f *doctor.Facts) { f.Policy = trouble[string](doctor.Absent, "") }, "warn bucket.tls", `put-bucket-policy --bucket bucket --policy '{"Version":"2012-10-17","Statement":[{"Effect":"Deny"`},
		"another policy":   {func(f *doctor.Facts) { f.Policy = fact(`{"Statement":[]}`) }, "warn bucket.tls", "add this statement"},
		"no versions":      {func(f *doctor.Facts) { f.Versions = fact(false) }, "warn bucket.versions", "put-bucket-versioning"},
		"policy in secret": {func(f *doctor.Facts) { f.Policy = trouble[string](doctor.Denied, "") }, "unknown bucket.tls", "s3:GetBucketPolicy"},
		"no rules":         {func(f *doctor.Facts) { f.Lifecycle = trouble[[]doctor.Rule](doctor.Absent, "") }, "warn bucket.lifecycle", "incomplete"},
		"rule is off":      {func(f *doctor.Facts) { f.Lifecycle.Value[0].Enabled = false }, "warn bucket.lifecycle", "incomplete"},
		"a rule that deletes messages": {func(f *doctor.Facts) {
			f.Lifecycle.Value = append(f.Lifecycle.Value, doctor.Rule{ID: "tidy", Enabled: true, ExpireDays: 7})
		}, "fail bucket.lifecycle", `"tidy"`},
		"a rule that deletes uploads": {func(f *doctor.Facts) {
			f.Lifecycle.Value = append(f.Lifecycle.Value, doctor.Rule{ID: "u", Prefix: "uploads/", Enabled: true, ExpireDays: 400})
		}, "warn bucket.lifecycle", "400 days"},

		"no fanout function":          {func(f *doctor.Facts) { f.Functions[doctor.FanOut] = trouble[doctor.Lambda](doctor.Absent, "") }, "fail function.fanout", "make deploy"},
		"no function":                 {func(f *doctor.Facts) { f.Functions[doctor.Produce] = trouble[doctor.Lambda](doctor.Absent, "") }, "fail function.produce", "make deploy"},
		"function in secret":          {func(f *doctor.Facts) { f.Functions[doctor.Leader] = trouble[doctor.Lambda](doctor.Denied, "") }, "unknown function.leader, unknown functions.architecture, unknown schedule.leader", "lambda:GetFunctionConfiguration"},
		"function inactive":           {edit(doctor.Consume, func(l *doctor.Lambda) { l.State, l.StateReason = "Failed", "KMS" }), "fail function.consume", "KMS"},
		"update failed":               {edit(doctor.Consume, func(l *doctor.Lambda) { l.LastUpdate = "Failed" }), "fail function.consume", "update"},
		"update in progress":          {edit(doctor.Consume, func(l *doctor.Lambda) { l.LastUpdate = "InProgress" }), "warn function.consume", "wait"},
		"being made":                  {edit(doctor.Consume, func(l *doctor.Lambda) { l.State = "Pending" }), "warn function.consume", "wait"},
		"other table's":               {edit(doctor.Leader, func(l *doctor.Lambda) { l.Table = "old" }), "fail function.leader", `"old"`},
		"other bucket's":              {edit(doctor.Compactor, func(l *doctor.Lambda) { l.Bucket = "old" }), "fail function.compactor", `"old"`},
		"other runtime":               {edit(doctor.Compactor, func(l *doctor.Lambda) { l.Runtime = "nodejs22.x" }), "fail function.compactor", "nodejs22.x"},
		"too little time":             {edit(doctor.Compactor, func(l *doctor.Lambda) { l.Timeout = 3 * time.Second }), "warn function.compactor", "3s"},
		"more time than callers wait": {edit(doctor.Produce, func(l *doctor.Lambda) { l.Timeout = time.Minute }), "warn function.produce", "30s"},
		"more time for the leader":    {edit(doctor.Leader, func(l *doctor.Lambda) { l.Timeout = time.Minute }), "", ""},
		"a new account":               {func(f *doctor.Facts) { f.Concurrency = fact(10) }, "warn functions.concurrency", "Service Quotas"},
		"the rate of a new account":   {func(f *doctor.Facts) { f.Concurrency = fact(10) }, "warn functions.concurrency", "only 100 requests a second"},
		"an account in secret":        {func(f *doctor.Facts) { f.Concurrency = trouble[int](doctor.Denied, "") }, "unknown functions.concurrency", "lambda:GetAccountSettings"},
		"a limit":                     {func(f *doctor.Facts) { f.Reserved = fact(map[doctor.Function]int{doctor.Consume: 20}) }, "", ""},
		"a limit of 0":                {func(f *doctor.Facts) { f.Reserved = fact(map[doctor.Function]int{doctor.SQS: 0}) }, "fail functions.reserved", "--function-name sqs"},
		"architectures mixed":         {edit(doctor.Leader, func(l *doctor.Lambda) { l.Arch = "x86_64" }), "warn functions.architecture", ""},

		"no schedule":          {func(f *doctor.Facts) { f.Schedules[doctor.Leader] = trouble[doctor.Schedule](doctor.Absent, "") }, "fail schedule.leader", "make deploy"},
		"schedule disabled":    {reschedule(doctor.Leader, func(s *doctor.Schedule) { s.State = "DISABLED" }), "fail schedule.leader", "disabled"},
		"schedule too rare":    {reschedule(doctor.Compactor, func(s *doctor.Schedule) { s.Rate = "rate(1 day)" }), "warn schedule.compactor", "rate(5 minutes)"},
		"schedule misrouted":   {reschedule(doctor.Compactor, func(s *doctor.Schedule) { s.Target = "arn:other" }), "fail schedule.compactor", "arn:other"},
		"schedule lacks input": {reschedule(doctor.Leader, func(s *doctor.Schedule) { s.Input = "{}" }), "fail schedule.leader", "input"},
		"leader never ran":     {func(f *doctor.Facts) { f.LeaderRan = fact(time.Time{}) }, "fail leader.ran", "15m0s"},
		"leader is new": {func(f *doctor.Facts) {
			f.LeaderRan, f.Stack.Value.Changed = fact(time.Time{}), now.Add(-time.Minute)
		}, "warn leader.ran", "again"},
		"leader stopped":    {func(f *doctor.Facts) { f.LeaderRan = fact(now.Add(-8 * time.Minute)) }, "fail leader.ran", "8m0s ago"},
		"leader has no log": {func(f *doctor.Facts) { f.LeaderRan = trouble[time.Time](doctor.Absent, "") }, "fail leader.ran", "never"},
		"log in secret":     {func(f *doctor.Facts) { f.LeaderRan = trouble[time.Time](doctor.Denied, "") }, "unknown leader.ran", "logs:FilterLogEvents"},
		"no alarms":         {func(f *doctor.Facts) { f.Alarms = fact(map[string]doctor.Alarm{}) }, "warn alarms", "LeaderNotRun"},
		"an alarm is on":    {func(f *doctor.Facts) { f.Alarms.Value["ApiErrors"] = doctor.Alarm{State: "ALARM", ActionsOn: true} }, "warn alarms.on", "ApiErrors"},
		"an alarm is mute":  {func(f *doctor.Facts) { f.Alarms.Value["ApiErrors"] = doctor.Alarm{State: "OK"} }, "warn alarms.actions", "ApiErrors"},
		"alarms in secret":  {func(f *doctor.Facts) { f.Alarms = trouble[map[string]doctor.Alarm](doctor.Denied, "") }, "unknown alarms", "cloudwatch:DescribeAlarms"},

		"source healthy":  {withSource("Enabled", "OK"), "", ""},
		"source disabled": {withSource("Disabled", "OK"), "fail source", "--enabled --uuid 1234"},
		"source updating": {withSource("Updating", "OK"), "warn source", "wait"},
		"source failing":  {withSource("Enabled", "ALARM"), "warn source.alarm", "topic exists"},
		"source deleted":  {func(f *doctor.Facts) { f.Sources = append(f.Sources, trouble[doctor.Source](doctor.Absent, "")) }, "fail source", "deploy"},
		"source denied":   {func(f *doctor.Facts) { f.Sources = append(f.Sources, trouble[doctor.Source](doctor.Denied, "")) }, "unknown source", "lambda:GetEventSourceMapping"},

		"rights in secret": {func(f *doctor.Facts) { f.Refused[doctor.Leader] = trouble[[]doctor.Permission](doctor.Denied, "") }, "unknown rights.leader", "iam:SimulatePrincipalPolicy"},
		"rights missing": {func(f *doctor.Facts) {
			f.Refused[doctor.Compactor] = fact([]doctor.Permission{{"s3:DeleteObject", "arn:x"}, {"s3:GetObject", "arn:x"}})
		}, "fail rights.compactor", "lacks s3:DeleteObject on arn:x, and 1 more"},
		"an outage": {func(f *doctor.Facts) { f.RecoveryDays = trouble[int](doctor.Failed, "timeout") }, "unknown table.recovery", "timeout"},

		"lean":                           {lean(func(*doctor.Facts) {}), "", ""},
		"lean with provisioned capacity": {lean(func(f *doctor.Facts) { f.Table.Value.OnDemand, f.Stack.Value.NeedsOnDemand = false, false }), "", ""},
		"lean with only versions":        {lean(func(f *doctor.Facts) { f.Versions = fact(true) }), "warn table.recovery", ""},
		"lean with only recovery":        {lean(func(f *doctor.Facts) { f.RecoveryDays = fact(7) }), "warn bucket.versions", ""},
		"lean without an alarm":          {lean(func(f *doctor.Facts) { delete(f.Alarms.Value, "Problems") }), "warn alarms", "missing: Problems "},
		"lean with unreadable metrics":   {lean(func(f *doctor.Facts) { f.LeaderRan = trouble[time.Time](doctor.Denied, "") }), "unknown leader.ran", "GetMetricStatistics"},
		"a public native URL":            {lean(func(f *doctor.Facts) { f.URLs.AuthTypes[doctor.Consume] = fact("NONE") }), "fail url.consume", "--auth-type AWS_IAM"},
		"an SQS URL with IAM":            {lean(func(f *doctor.Facts) { f.URLs.AuthTypes[doctor.SQS] = fact("AWS_IAM") }), "fail url.sqs", "--auth-type NONE"},
		"a deleted URL":                  {lean(func(f *doctor.Facts) { f.URLs.AuthTypes[doctor.Consume] = trouble[string](doctor.Absent, "") }), "fail url.consume", "does not exist"},
		"a URL that is not served":       {lean(edit(doctor.Consume, func(l *doctor.Lambda) { l.ServesURL = false })), "fail url.consume", "SPILLWAY_FUNCTION_URL"},
		"no right to the URL":            {lean(func(f *doctor.Facts) { f.URLs.Refused = fact([]string{"lambda:InvokeFunction"}) }), "fail url.caller", "lambda:InvokeFunction on"},
		"no right to an unused URL": {lean(func(f *doctor.Facts) {
			f.API.URL, f.Invoke, f.URLs.Refused = "https://x.example", fact(true), fact([]string{"lambda:InvokeFunction"})
		}), "warn url.caller", ""},
		"the URL rejects requests": {lean(func(f *doctor.Facts) { f.API.Probes[doctor.Leader] = trouble[string](doctor.Denied, "") }), "fail api.leader", "FunctionURLAdmins"},
		"the URL returns errors":   {lean(func(f *doctor.Facts) { f.API.Probes[doctor.Produce] = fact("corrupt") }), "fail api.produce", "the function consume"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := healthy()
			c.breaks(f)
			var got []string
			text := ""
			for _, found := range doctor.Examine(f) {
				if strings.ContainsAny(found.Message+found.Fix, "\n\r") {
					t.Errorf("finding spans several lines: %+v", found)
				}
				if found.Status == doctor.OK {
					continue
				}
				if found.Fix == "" {
					t.Errorf("finding has no fix: %+v", found)
				}
				got = append(got, string(found.Status)+" "+found.Check)
				text += found.Message + " " + found.Fix + "\n"
			}
			if strings.Join(got, ", ") != c.want {
				t.Errorf("findings %v, want %s", got, c.want)
			}
			if !strings.Contains(text, c.wantText) {
				t.Errorf("findings do not contain %q:\n%s", c.wantText, text)
			}
		})
	}
}

func TestNoCheckPassesWhenAllLookupsFail(t *testing.T) {
	t.Parallel()
	f := &doctor.Facts{Now: now}
	none := &doctor.LookupError{Kind: doctor.Failed, Text: "unplugged"}
	f.Caller.Failure, f.Skew.Failure, f.Stack.Failure, f.API.Same.Failure, f.Table.Failure, f.Bucket.Failure = none, none, none, none, none, none
	f.API.Setup.Failure, f.API.Topics.Failure = none, none
	f.LeaderRan.Failure, f.Alarms.Failure, f.Invoke.Failure, f.Reserved.Failure = none, none, none, none
	f.API.Probes, f.Functions = map[doctor.Function]doctor.Fact[string]{}, map[doctor.Function]doctor.Fact[doctor.Lambda]{}
	f.Schedules, f.Refused = map[doctor.Function]doctor.Fact[doctor.Schedule]{}, map[doctor.Function]doctor.Fact[[]doctor.Permission]{}
	for _, fn := range doctor.All() {
		f.API.Probes[fn], f.Functions[fn] = doctor.Fact[string]{Failure: none}, doctor.Fact[doctor.Lambda]{Failure: none}
		f.Schedules[fn], f.Refused[fn] = doctor.Fact[doctor.Schedule]{Failure: none}, doctor.Fact[[]doctor.Permission]{Failure: none}
	}
	if list := doctor.Examine(f); slices.ContainsFunc(list, func(f doctor.Finding) bool { return f.Status == doctor.OK }) {
		t.Errorf("findings = %+v, want none that is OK", list)
	}
}

func TestBucketPolicyMustDenyPlainHTTP(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		policy string
		ok     bool
	}{
		"the CDK's":                    {policy, true},
		"one string each":              {`{"Statement":[{"Effect":"Deny","Principal":"*","Action":"s3:*","Resource":"arn:aws:s3:::bucket/*","Condition":{"Bool":{"aws:SecureTransport":false}}}]}`, true},
		"another bucket's":             {strings.ReplaceAll(policy, ":::bucket", ":::other"), false},
		"allows":                       {strings.ReplaceAll(policy, "Deny", "Allow"), false},
		"for someone":                  {strings.ReplaceAll(policy, `{"AWS":"*"}`, `{"AWS":"arn:aws:iam::1:root"}`), false},
		"for one action":               {strings.ReplaceAll(policy, "s3:*", "s3:GetObject"), false},
		"the other way round":          {strings.ReplaceAll(policy, `"false"`, `"true"`), false},
		"under one more condition":     {strings.ReplaceAll(policy, `"Bool":{`, `"Bool":{"aws:ViaAWSService":"true",`), false},
		"under a condition of its own": {strings.ReplaceAll(policy, `"Condition":{`, `"Condition":{"StringEquals":{"a":"b"},`), false},
		"no JSON":                      {"{", false},
		"odd JSON":                     {`{"Statement":[{"Action":{"a":1}}]}`, false},
	} {
		f := healthy()
		f.Policy = fact(c.policy)
		for _, found := range doctor.Examine(f) {
			if found.Check == "bucket.tls" && (found.Status == doctor.OK) != c.ok {
				t.Errorf("%s: finding = %+v, want OK to be %t", name, found, c.ok)
			}
		}
	}
}

func TestSameVersion(t *testing.T) {
	t.Parallel()
	const pseudo = "v0.0.0-20261130101112-0123456789ab"
	for _, c := range []struct {
		deployed, program string
		same              bool
	}{
		{"v1.2.3", "v1.2.3", true},
		{"0123456", pseudo, true},
		{"v1.2-14-g0123456", pseudo, true},
		{"0123456789abcdef0123456789abcdef01234567", pseudo, true},
		{"0123457", pseudo, false},
		{"012", pseudo, false},
		{"v1.2.3", "v1.2.4", false},
		{"v1.2.3", pseudo, false},
		{"0123456-dirty", pseudo, false},
		{"0123456", pseudo + "+dirty", false},
		{"", pseudo, false},
		{"0123456", "", false},
	} {
		if got := doctor.SameVersion(c.deployed, c.program); got != c.same {
			t.Errorf("SameVersion(%q, %q) = %v, want %v", c.deployed, c.program, got, c.same)
		}
	}
}

func TestLifecycleRulesMatterOnlyForSpillwaysPrefixes(t *testing.T) {
	for prefix, want := range map[string]doctor.Status{
		"": doctor.Fail, "b": doctor.Fail, "batches/": doctor.Fail, "segments/0": doctor.Fail, "files/": doctor.Fail,
		"uploads": doctor.Warn, "uploads/topic/": doctor.Warn,
		"logs/": doctor.OK, "batches-old/": doctor.OK,
	} {
		f := healthy()
		f.Lifecycle.Value = append(f.Lifecycle.Value, doctor.Rule{ID: "expire", Prefix: prefix, Enabled: true, ExpireDays: 7})
		findings := doctor.Examine(f)
		got := findings[slices.IndexFunc(findings, func(found doctor.Finding) bool { return found.Check == "bucket.lifecycle" })]
		if got.Status != want {
			t.Errorf("prefix %q: got %+v, want status %v", prefix, got, want)
		}
	}
}
